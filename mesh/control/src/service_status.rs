//! Service status: the running and desired task counts that `service ls` shows.
//!
//! A running task counts unless its node is down or has been missing since a forced recovery,
//! whatever its desired state is. So an update that starts the new task first shows one more for a
//! moment.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go, `ListServiceStatuses`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::{BackendCounts, NodeState, Service, ServiceMode, ServiceStatus, Task, TaskState};

use crate::store::Store;

/// The counts of each service, in the given order.
#[must_use]
pub fn service_statuses<'s>(
    store: &Store,
    services: impl IntoIterator<Item = &'s Service>,
) -> Vec<ServiceStatus> {
    let down = store
        .nodes()
        .filter(|node| node.state() == NodeState::Down || node.is_missing_since_recovery());
    let down: BTreeSet<&str> = down.map(|node| node.id.as_str()).collect();
    services.into_iter().map(|service| of(store, service, &down)).collect()
}

fn of(store: &Store, service: &Service, down: &BTreeSet<&str>) -> ServiceStatus {
    let mode = service.mode();
    let mut status = ServiceStatus { service_id: service.id.clone(), ..ServiceStatus::default() };
    let (mut nodes, mut failed) = (BTreeSet::new(), Vec::new());
    for task in store.tasks_of_service(&service.id) {
        if task.failed_at_ns().is_some() {
            failed.push(&**task);
        }
        if mode.is_job() && task.job_iteration != service.job_iteration() {
            continue;
        }
        let is_running = task.state() == TaskState::Running;
        status.running_tasks += u64::from(is_running && !down.contains(task.node_id.as_str()));
        status.completed_tasks += u64::from(mode.is_job() && task.state() == TaskState::Complete);
        if is_due(task, mode) && !down.contains(task.node_id.as_str()) {
            nodes.insert(task.node_id.as_str());
        }
    }
    status.desired_tasks = match mode {
        ServiceMode::Replicated => service.replicas(),
        ServiceMode::ReplicatedJob => {
            let spec = service.spec.as_ref();
            spec.map_or(0, |spec| spec.tasks_at_once().min(spec.replicas))
        }
        // One task for each node that should have one.
        ServiceMode::Global | ServiceMode::GlobalJob => {
            u64::try_from(nodes.len()).expect("a length fits in 64 bits")
        }
    };
    status.crash_loop_at_ns = shoal_api::failures::crash_loop_at_ns(service, failed.into_iter());
    status.backends = backends(store, service, down);
    status
}

fn backends(store: &Store, service: &Service, down: &BTreeSet<&str>) -> Option<BackendCounts> {
    if service.balancing().backends.is_empty() {
        return None;
    }
    let servers = service.servers();
    let total = u32::try_from(servers.len() + service.unresolved_names().count()).ok()?;
    let checks = BTreeMap::from_iter(
        servers.iter().map(|it| (Some(&*it.address), service.forwarder(it).readiness)),
    );
    let ready = store.forwarders(&service.id).filter(|it| {
        (it.state(), it.desired_state()) == (TaskState::Running, TaskState::Running)
            && !it.is_not_ready()
            && checks
                .get(&it.external_backend())
                .is_some_and(|check| check.as_ref() == it.readiness())
            && !down.contains(it.node_id.as_str())
            && store.node(&it.node_id).is_some_and(|node| node.silent_since().is_none())
    });
    let ready: BTreeSet<_> = ready.map(|it| it.external_backend()).collect();
    Some(BackendCounts { total, ready: u32::try_from(ready.len()).ok()? })
}

/// Whether the task shows that its node should have one.
fn is_due(task: &Task, mode: ServiceMode) -> bool {
    match mode {
        ServiceMode::Global => task.desired_state() <= TaskState::Running,
        ServiceMode::GlobalJob => {
            task.desired_state() <= TaskState::Complete && task.state() != TaskState::Complete
        }
        ServiceMode::Replicated | ServiceMode::ReplicatedJob => false,
    }
}
