//! Waits until the nodes have checked a service's external backends.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use shoal_api::{Node, NodeState, Service, ServiceSpec, Task, TaskState, constraint};
use tokio::time::Instant;

use super::monitor::{NO_NODE_TIMEOUT, STUCK_TIMEOUT};
use super::poll_interval::PollInterval;
use crate::client::Client;
use crate::error::is_transient;
use crate::propagation::unconfirmed;

/// Waits for the checks, and passes a warning to `warn` for each backend that is not ready on some
/// node.
///
/// # Errors
/// The write has changed the backends, and none is ready.
pub async fn wait_for_backends(
    client: &Client,
    service: &Service,
    warn: fn(Vec<String>),
) -> anyhow::Result<()> {
    let Some(spec) = service.spec.as_ref().filter(|it| !it.backends().is_empty()) else {
        return Ok(());
    };
    let specs = |of: &ServiceSpec| Vec::from_iter(of.backends().iter().map(|it| of.forwarder(it)));
    let is_unchanged = service.previous_spec.as_ref().map(specs) == Some(specs(spec));
    let service = &with_names_looked_up(client, service).await?;
    let servers = service.servers();
    let desired = Vec::from_iter(servers.iter().map(|it| service.forwarder(it)));
    let (began, mut interval) = (Instant::now(), PollInterval::default());
    let (tasks, nodes) = loop {
        interval.tick().await;
        let (mut tasks, nodes) = match forwarders(client, service).await {
            Err(error) if is_transient(&error) && began.elapsed() < STUCK_TIMEOUT => continue,
            result => result?,
        };
        tasks.retain(|task| task.spec.as_deref().is_some_and(|it| desired.contains(it)));
        let covered: BTreeSet<_> = tasks.iter().map(Task::external_backend).collect();
        let limit = if covered.is_empty() { NO_NODE_TIMEOUT } else { STUCK_TIMEOUT };
        if covered.len() == desired.len() && tasks.iter().all(Task::is_up)
            || began.elapsed() >= limit
        {
            break (tasks, nodes);
        }
    };
    let of_names = service.name_problems().map(|it| format!("backend {it}"));
    let of_servers = servers.iter().filter_map(|it| problem(&it.address, &tasks, &nodes));
    warn(of_names.chain(of_servers).collect());
    let name = service.name();
    if service.previous_spec.is_none() && desired.iter().any(|it| it.readiness.is_none()) {
        warn(vec![format!(
            "service {name} publishes no TCP port, so a failed backend is noticed only by the \
             errors that clients cause: add --ready udp:PORT or dns:PORT"
        )]);
    }
    ensure!(
        tasks.iter().any(|it| is_ready(it) && !it.drained)
            || spec.backends().iter().all(|it| it.weight == 0)
            || is_unchanged
            || service.stable_version().is_some(),
        "service {name}: no external backend is ready\n`shoal service ps {name}` shows more; the \
         service was not removed"
    );
    unconfirmed(client, &nodes).await.map(drop)
}

/// The service once the leader has looked up all names of its backends, or the wait has timed out.
async fn with_names_looked_up(client: &Client, service: &Service) -> anyhow::Result<Service> {
    let (began, mut interval) = (Instant::now(), PollInterval::default());
    let mut service = service.clone();
    while began.elapsed() < STUCK_TIMEOUT
        && service.backend_names().iter().any(|name| !service.resolved_names.contains_key(name))
    {
        interval.tick().await;
        match client.services_of(&[&service.id]).await {
            Err(error) if is_transient(&error) => {}
            result => service = result?.pop().context("the service was removed")?,
        }
    }
    Ok(service)
}

/// The service's desired forwarders on ready nodes, and those nodes.
async fn forwarders(client: &Client, service: &Service) -> anyhow::Result<(Vec<Task>, Vec<Node>)> {
    let mut tasks = client.tasks_and_forwarders(&[&service.id], &[]).await?;
    let mut nodes = client.nodes().await?;
    let constraints = service.spec.as_ref().map(ServiceSpec::constraints).unwrap_or_default();
    let constraints = constraint::parse(constraints).unwrap_or_default();
    nodes
        .retain(|node| node.state() == NodeState::Ready && constraint::matches(&constraints, node));
    tasks.retain(|task| {
        task.is_forwarder()
            && task.desired_state() == TaskState::Running
            && nodes.iter().any(|node| node.id == task.node_id)
    });
    Ok((tasks, nodes))
}

fn is_ready(forwarder: &Task) -> bool {
    forwarder.state() == TaskState::Running && !forwarder.is_not_ready()
}

fn problem(address: &str, tasks: &[Task], nodes: &[Node]) -> Option<String> {
    let own = Vec::from_iter(tasks.iter().filter(|it| it.external_backend() == Some(address)));
    if own.is_empty() {
        return Some(format!("backend {address}: no active node meets the service's constraints"));
    }
    let failing = Vec::from_iter(own.into_iter().filter(|it| !is_ready(it)));
    let why = Some(&*failing.first()?.status.as_ref()?.err).filter(|it| !it.is_empty());
    let nodes = nodes.iter().filter(|node| failing.iter().any(|it| it.node_id == node.id));
    let names = shoal_api::access::hostnames(nodes)?;
    Some(format!("backend {address}, from {names}: {}", why.unwrap_or("not checked yet")))
}
