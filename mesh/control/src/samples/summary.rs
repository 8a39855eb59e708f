//! What managers tell Prometheus of the store.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    Node, NodeState, ScrapeTarget, Service, ServiceSummary, SummaryResponse, Task, TaskState,
    Words as _,
};

use crate::service_status::service_statuses;
use crate::store::Store;

/// For how long a task's failure counts.
const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// The nodes that serve metrics to other hosts. One that is down stays in the list: its failing
/// scrape is what alerts look for.
#[must_use]
pub fn scrape_targets(store: &Store) -> Vec<ScrapeTarget> {
    let target = |node: &Node| {
        let mut addr: SocketAddr = node.description.as_ref()?.metrics_addr.parse().ok()?;
        if addr.ip().is_unspecified() {
            let advertised = node.addr.parse::<SocketAddr>().map(|addr| addr.ip());
            addr.set_ip(advertised.or_else(|_| node.data_path_addr.parse::<IpAddr>()).ok()?);
        }
        // A node on the loopback can be scraped only from its own host.
        let is_reachable = !addr.ip().to_canonical().is_loopback() || store.node_count() == 1;
        is_reachable
            .then(|| ScrapeTarget { addr: addr.to_string(), node_name: node.hostname().into() })
    };
    store.nodes().filter_map(|node| target(node)).collect()
}

/// The counts of nodes, tasks and services.
#[must_use]
pub fn summarize(store: &Store, now: Timestamp) -> SummaryResponse {
    let mut summary = SummaryResponse::default();
    for (word, state) in NodeState::WORDS {
        let count = store.nodes().filter(|node| node.state() == *state).count();
        summary.nodes.insert((*word).to_owned(), count as u64);
    }
    let (mut pending, mut starting, mut running) = (0, 0, 0);
    for task in store
        .tasks()
        .filter(|task| task.desired_state() <= TaskState::Complete && !task.is_forwarder())
    {
        match task.state() {
            TaskState::New | TaskState::Pending => pending += 1,
            TaskState::Running => running += 1,
            state => starting += u64::from(!state.is_terminal()),
        }
    }
    let tasks = [("pending", pending), ("starting", starting), ("running", running)];
    summary.tasks = tasks.map(|(word, count)| (word.to_owned(), count)).into();

    let has_failed = |task: &Task| {
        task.failed_at_ns().is_some_and(|at| now.since(Timestamp(at)) < FAILURE_WINDOW)
    };
    let is_pending =
        |it: &Task| it.state() <= TaskState::Pending && it.desired_state() <= TaskState::Complete;
    let services: Vec<&Service> =
        store.services().filter(|it| !it.pending_delete).map(|it| &**it).collect();
    for (service, status) in services.iter().zip(service_statuses(store, services.iter().copied()))
    {
        summary.services.push(ServiceSummary {
            name: service.name().to_owned(),
            mode: service.mode().into(),
            running_tasks: status.running_tasks,
            pending_tasks: store.tasks_of_service(&service.id).filter(|it| is_pending(it)).count()
                as u64,
            job: service.schedule().and(service.job_status),
            backends: status.backends,
            desired_tasks: status.desired_tasks,
            failed_tasks: store.tasks_of_service(&service.id).filter(|it| has_failed(it)).count()
                as u64,
            update: service.update_status.as_ref().map_or(0, |status| status.state),
            autoscale: service.spec.as_ref().and_then(|spec| spec.autoscale.clone()),
        });
    }
    summary
}
