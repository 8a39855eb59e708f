//! `shoal doctor FROM TO:PORT`: follows one connection, without opening it.

use std::net::SocketAddr;
use std::time::Duration;

use shoal_api::{ListSocketsRequest, Node, Protocol, Service, Task, address};
use shoal_docker_model::resolve::resolve;
use tokio::time::timeout;

use super::finding::{Area, Finding};
use super::route::{self, Route, Target};
use super::services;
use super::snapshot::{Snapshot, if_supported, is_called};
use crate::client::Client;
use crate::node_runtime::{NodeRuntime, for_each};
use crate::{deny, network, sentence};

/// Tasks whose sockets are read.
const SAMPLE_SIZE: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(5);

/// * `own_id` - of this node.
pub(super) async fn examine(
    client: &Client,
    state: &Snapshot,
    own_id: &str,
    (from, to): (&str, &Target),
) -> anyhow::Result<Vec<Finding>> {
    let of_task = state.services.iter().find(|it| state.tasks(it).any(|it| is_called(it, from)));
    let (source, route) = if let (Ok(ip), None) = (address::parse(from), of_task) {
        (None, route::external(ip, to, &state.services, &deny::stored(client).await?))
    } else {
        let source = resolve(from, &state.services).or_else(|error| of_task.ok_or(error))?;
        match address::parse(&to.host).ok().filter(|_| node_at(state, &to.host).is_some()) {
            // The client's address depends on its node, so filters cannot be checked.
            Some(_) => (Some(source), route::published(to, &state.services)),
            None => (Some(source), route::internal(source, to, state, &client.networks().await?)),
        }
    };
    let Route { service, port, is_host_mode, mut steps } = match route {
        Ok(route) => route,
        Err(finding) => return Ok(vec![finding]),
    };
    if source.is_none() && to.host != service.name() {
        steps.extend(foreign(client, state, &to.host).await?);
    }
    if let Some(node) = node_at(state, &to.host).filter(|_| is_host_mode)
        && !state.tasks(service).any(|it| it.node_id == node.id && state.runs(it))
    {
        let finding = Area::Network
            .error(node.hostname(), "the port is in host mode, and no task runs on this node");
        steps.push(finding.fix("Connect to a task's node, or publish the port in ingress mode."));
    }
    // A client outside may use any node.
    let is_involved =
        |node: &Node| source.is_none_or(|it| hosts(state, node, it) || hosts(state, node, service));
    steps.extend(network_faults(client, is_involved).await?);
    if let Some(source) = source.filter(|it| !state.tasks(it).any(|it| state.runs(it))) {
        steps.push(Area::Tasks.warning(source.name(), "the client has no running task"));
    }
    steps.extend(services::examine(state, service));
    let running = state.tasks(service).filter(|it| state.runs(it) && !it.is_forwarder()).count();
    let backends = state.statuses.get(&service.id).and_then(|it| it.backends).unwrap_or_default();
    steps.push(match (running, backends.ready) {
        (0, 0) => Area::Tasks.error(service.name(), "none is running"),
        (_, 0) => Area::Tasks.ok(service.name(), format!("{running} running")),
        (_, ready) => Area::Tasks.ok(
            service.name(),
            format!("{running} running, and {ready} external backends pass their check"),
        ),
    });
    // Tasks that are starting need not listen yet, unless there are no others.
    let is_starting = |it: &Task| running == 0 && it.state() == shoal_api::TaskState::Starting;
    let started = state.tasks(service).filter(|it| state.runs(it) || is_starting(it));
    let sample = started.filter_map(|it| {
        Some((
            it,
            state.node(&it.node_id)?,
            it.status.as_ref().map(|it| it.pid).filter(|it| *it != 0)?,
        ))
    });
    let listeners = for_each(sample.take(SAMPLE_SIZE), async |(task, node, pid)| {
        let request = ListSocketsRequest { pid, protocol: to.protocol.into() };
        let sockets =
            timeout(TIMEOUT, NodeRuntime::of(client, node, own_id).sockets(request)).await;
        match sockets.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(sockets) => listener(&state.name(task), &sockets, (port, to.protocol)),
            Err(error) => Area::Listener
                .warning(&state.name(task), format!("not checked: {}", sentence(&error))),
        }
    });
    steps.extend(listeners.await);
    Ok(steps)
}

pub(super) fn hosts(state: &Snapshot, node: &Node, service: &Service) -> bool {
    state.tasks(service).any(|it| it.node_id == node.id && crate::task::runs(it))
}

pub(super) async fn network_faults(
    client: &Client,
    is_involved: impl Fn(&Node) -> bool,
) -> anyhow::Result<Vec<Finding>> {
    let all = network::doctor::problems(client).await?.into_iter();
    let faults = all.filter(|(node, is_fault, _)| *is_fault && is_involved(node));
    Ok(faults.map(|(node, _, message)| Area::Network.error(node.hostname(), message)).collect())
}

fn node_at<'s>(state: &'s Snapshot, host: &str) -> Option<&'s Node> {
    let ip = address::parse(host).ok();
    state.listed.nodes.iter().find(|it| it.hostname() == host || ip.is_some_and(|ip| it.is_at(ip)))
}

/// A warning if the host is neither a node nor a floating IP.
async fn foreign(client: &Client, state: &Snapshot, host: &str) -> anyhow::Result<Option<Finding>> {
    let (ip, addresses) = (address::parse(host).ok(), if_supported(client.addresses().await)?);
    let is_node = node_at(state, host).is_some();
    let is_floating = addresses.iter().any(|it| it.ips().any(|it| Some(it) == ip));
    Ok((!is_node && !is_floating).then(|| {
        Area::Name
            .warning(host, "it is not a known node or floating IP; assuming that it routes to one")
    }))
}

fn listener(task: &str, sockets: &[SocketAddr], (port, protocol): (u32, Protocol)) -> Finding {
    let on_port = sockets.iter().filter(|it| u32::from(it.port()) == port);
    match on_port.min_by_key(|it| it.ip().is_loopback()) {
        Some(it) if it.ip().is_loopback() => Area::Listener
            .error(task, format!("it listens only on {it}"))
            .fix("Bind the program to 0.0.0.0 or [::]."),
        Some(it) => Area::Listener.ok(task, format!("it listens on {it}")),
        None => {
            let others =
                Vec::from_iter(sockets.iter().take(5).map(SocketAddr::to_string)).join(", ");
            let others = if others.is_empty() { others } else { format!(", only on {others}") };
            Area::Listener
                .error(task, format!("nothing listens on port {port}/{}{others}", protocol.word()))
                .fix(
                    "Use the program's own port; a published port does not apply between services.",
                )
        }
    }
}
