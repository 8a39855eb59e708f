//! Service status: the running and desired task counts that `service ls` shows.
//!
//! A running task counts unless its node is down or has been missing since a forced recovery,
//! whatever its desired state is. So an update that starts the new task first shows one more for a
//! moment.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go, `ListServiceStatuses`.

use std::collections::BTreeSet;

use shoal_api::{NodeState, Service, ServiceMode, ServiceStatus, Task, TaskState};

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
    let mut nodes = BTreeSet::new();
    for task in store.tasks_of_service(&service.id) {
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
    status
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
