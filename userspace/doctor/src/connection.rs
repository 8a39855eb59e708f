//! `shoal doctor FROM TO:PORT`: follows one connection, without opening it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use shoal_api::policy::Ports;
use shoal_api::{
    ListSocketsRequest, Node, Predefined, Protocol, Service, ServiceSpec, Task, address,
};
use shoal_client::Client;
use shoal_client::error::describe;
use shoal_client::node::{NodeRuntime, concurrently};
use shoal_docker_model::resolve::resolve;
use tokio::time::timeout;

use crate::finding::{Area, Finding, Severity};
use crate::network;
use crate::policy;
use crate::route::{self, Route, Source, Target};
use crate::services;
use crate::snapshot::{Snapshot, is_called};

/// Tasks whose sockets are read.
const SAMPLE_SIZE: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn examine(
    client: &Client,
    state: &Snapshot,
    (from, to): (&str, &Target),
) -> anyhow::Result<Vec<Finding>> {
    let of_task = state.services.iter().find(|it| state.tasks(it).any(|it| is_called(it, from)));
    let is_floating = is_floating_ip(state, &to.host);
    let to_node = node_at(state, &to.host);
    let mut egress = Vec::new();
    let (source, route) = if let (Ok(ip), None) = (address::parse(from), of_task) {
        let source = match to_node.filter(|it| it.is_at(ip) && !is_floating) {
            Some(node) => Source::Host { node: node.hostname().to_owned() },
            None => Source::Address(ip),
        };
        (None, route::filtered(&[source].into(), to, &state.services, &client.denied().await?))
    } else {
        let named = resolve(from, &state.services);
        let is_service = named.is_ok();
        let is_meant = |task: &Task| state.runs(task) && (is_service || is_called(task, from));
        let source = named.or_else(|error| of_task.ok_or(error))?;
        let is_on_overlay = |ip: &IpAddr| {
            let overlays = state.networks.iter().filter(|it| it.vni != 0);
            let mut own = overlays.filter(|it| {
                source.spec.iter().flat_map(ServiceSpec::networks).any(|on| on.target == it.id)
            });
            own.any(|it| {
                [&it.subnet, &it.subnet6]
                    .iter()
                    .any(|it| it.parse::<IpNetwork>().is_ok_and(|it| it.contains(*ip)))
            })
        };
        if let Some(ip) = address::parse(&to.host).ok().filter(|ip| !is_on_overlay(ip)) {
            match policy::outgoing(state, source, (ip, Ports::single(to.protocol, to.port))) {
                Ok(passed) => egress = passed,
                Err(refusal) => return Ok(vec![refusal]),
            }
        }
        let route = match address::parse(&to.host).ok().filter(|_| is_floating || to_node.is_some())
        {
            Some(ip) => {
                let tasks = state.tasks(source).filter(|it| is_meant(it) && !it.is_forwarder());
                let nodes = tasks.filter_map(|task| Some((task, state.node(&task.node_id)?)));
                let sources: BTreeSet<Source> =
                    nodes.map(|(task, node)| source_of(task, node, ip, to_node)).collect();
                let is_own = |node: &&Node| {
                    let is_there = |it: &Source| matches!(it, Source::Tasks { node: name, .. } if name == node.hostname());
                    sources.iter().any(is_there)
                };
                if let Some(node) = to_node.filter(is_own)
                    && route::published(to, &state.services).is_err()
                {
                    return Ok([egress, vec![server_of_host(node, to)]].concat());
                }
                route::filtered(&sources, to, &state.services, &client.denied().await?)
            }
            None => route::internal(source, to, state, &state.networks),
        };
        (Some(source), route)
    };
    let Route { service, port, is_host_mode, mut steps } = match route {
        Ok(route) => route,
        Err(finding) => return Ok([egress, vec![finding]].concat()),
    };
    steps.splice(..0, egress);
    if source.is_none() && to.host != service.name() && to_node.is_none() && !is_floating {
        let message = "it is not a known node or floating IP; assuming that it routes to one";
        steps.push(Area::Name.warning(&to.host, message));
    }
    if let Some(node) = to_node.filter(|_| is_host_mode)
        && !state.tasks(service).any(|it| it.node_id == node.id && state.runs(it))
    {
        let finding = Area::Network
            .error(node.hostname(), "the port is in host mode, and no task runs on this node");
        steps.push(finding.fix("Connect to a task's node, or publish the port in ingress mode."));
    }
    // A client outside may use any node.
    let is_involved =
        |node: &Node| source.is_none_or(|it| hosts(state, node, it) || hosts(state, node, service));
    steps.extend(network_faults(state, is_involved));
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
    let is_published = source.is_none() || is_floating || to_node.is_some();
    let listeners = sample.take(SAMPLE_SIZE).map(|(task, node, pid)| async move {
        let request = ListSocketsRequest { pid, protocol: to.protocol.into() };
        let sockets =
            timeout(TIMEOUT, NodeRuntime::of(client, node, &state.own_id).sockets(request)).await;
        match sockets.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(sockets) => listener(&state.name(task), &sockets, (port, to.protocol), is_published),
            Err(error) => Area::Listener
                .warning(&state.name(task), format!("not checked: {}", describe(&error))),
        }
    });
    steps.extend(concurrently(listeners.collect()).await);
    Ok(steps)
}

/// For tasks that connect to their own host, at a port that no service publishes.
fn server_of_host(node: &Node, to: &Target) -> Finding {
    let (port, protocol) = (to.port, to.protocol.word());
    let message = format!(
        "port {port}/{protocol} is not published, so the host's firewall judges its tasks' \
         connections, which was not checked"
    );
    Area::Filter.warning(node.hostname(), message).fix(format!(
        "If the firewall drops by default, add a rule such as `nft add rule inet filter input \
         iifname shoal0 {protocol} dport {port} accept`."
    ))
}

pub(crate) fn hosts(state: &Snapshot, node: &Node, service: &Service) -> bool {
    state.tasks(service).any(|it| it.node_id == node.id && shoal_client::runs(it))
}

/// The faults in the networks of the nodes that a service or connection depends on.
pub(crate) fn network_faults(
    state: &Snapshot,
    is_involved: impl Fn(&Node) -> bool,
) -> Vec<Finding> {
    let mut faults = network::findings(state);
    faults.retain(|it| {
        let node = it.node.as_deref().and_then(|(id, _)| state.node(id));
        it.severity == Severity::Error && it.is_problem() && node.is_some_and(&is_involved)
    });
    faults
}

fn node_at<'s>(state: &'s Snapshot, host: &str) -> Option<&'s Node> {
    let ip = address::parse(host).ok();
    state.listed.nodes.iter().find(|it| it.hostname() == host || ip.is_some_and(|ip| it.is_at(ip)))
}

fn is_floating_ip(state: &Snapshot, host: &str) -> bool {
    let mut ips = state.addresses.iter().flat_map(shoal_api::Address::ips);
    address::parse(host).is_ok_and(|ip| ips.any(|it| it == ip))
}

/// How a task on a node appears to the filters at the address `to`.
///
/// * `to_node` - the node that has this address, unless it is a floating IP.
fn source_of(task: &Task, node: &Node, to: IpAddr, to_node: Option<&Node>) -> Source {
    let name = node.hostname().to_owned();
    let is_on_host = task.spec.iter().any(|it| it.predefined_network() == Some(Predefined::Host));
    if is_on_host && node.is_at(to) {
        return Source::Host { node: name };
    }
    let data_path = |node: &Node| node.data_path_addr.parse::<IpAddr>().ok();
    let mut own = [node.addr.parse().ok().map(|it: SocketAddr| it.ip()), data_path(node)];
    // A node with two addresses uses the one on the network of the destination.
    if to_node.and_then(data_path) == Some(to) {
        own.reverse();
    }
    match own.into_iter().flatten().find(|it| it.is_ipv4() == to.is_ipv4()) {
        Some(address) => Source::Tasks { node: name, address },
        None => Source::Unknown { node: name },
    }
}

fn listener(
    task: &str,
    sockets: &[SocketAddr],
    (port, protocol): (u32, Protocol),
    is_published: bool,
) -> Finding {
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
                .fix(if is_published {
                    "Publish the port on which the program listens, as the target port."
                } else {
                    "Use the program's own port; a published port does not apply between services."
                })
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{EndpointSpec, NetworkAttachmentConfig, PortConfig, ServiceSpec, TaskSpec};

    use super::*;

    #[test]
    fn the_remedy_for_a_closed_port_fits_the_way_of_the_client() {
        let sockets = ["0.0.0.0:80".parse().unwrap()];
        let finding = |is_published| {
            format!("{:?}", listener("web.1", &sockets, (8080, Protocol::Tcp), is_published))
        };
        assert!(finding(true).contains("as the target port"));
        assert!(finding(false).contains("does not apply between services"));
    }

    /// What `doctor` says of the filters, for a task on the node 10.0.0.1.
    fn verdict(network: &str, to: &str, allowed: &str) -> String {
        let ports = vec![PortConfig { published_port: 80, target_port: 80, ..<_>::default() }];
        let allow_from = vec![allowed.to_owned()];
        let endpoint = Some(EndpointSpec { ports: ports.clone(), allow_from, ..<_>::default() });
        let spec = Some(ServiceSpec { endpoint, ..ServiceSpec::default() });
        let services = [Service { spec, ports, ..Service::default() }];
        let networks = vec![NetworkAttachmentConfig { target: network.into(), ..<_>::default() }];
        let spec = Some(TaskSpec { networks, ..TaskSpec::default() }.into());
        let node = Node { id: "n1".into(), addr: "10.0.0.1:2377".into(), ..Node::default() };
        let source = source_of(&Task { spec, ..<_>::default() }, &node, to.parse().unwrap(), None);
        let target = format!("[{to}]:80").parse().unwrap();
        let route = route::filtered(&[source].into(), &target, &services, &BTreeSet::new());
        route.map_or_else(|it| it, |mut it| it.steps.pop().unwrap()).to_string()
    }

    #[test]
    fn a_task_is_filtered_by_its_nodes_address_and_only_the_host_is_exempt() {
        let lacks = "allow list lacks 10.0.0.1 (the address of the tasks on n1)";
        for (network, to, allowed, expected) in [
            ("back", "10.0.0.2", "192.0.2.0/24", lacks),
            ("back", "10.0.0.1", "192.0.2.0/24", lacks),
            ("back", "10.0.0.1", "10.0.0.1/32", "it allows 10.0.0.1"),
            ("back", "fd00::2", "192.0.2.0/24", "not checked"),
            ("host", "10.0.0.2", "192.0.2.0/24", lacks),
            ("host", "10.0.0.1", "192.0.2.0/24", "none applies to the host's own processes"),
        ] {
            let said = verdict(network, to, allowed);
            assert!(said.contains(expected), "{network} to {to}: {said}");
        }
    }
}
