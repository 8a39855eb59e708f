//! The first steps of a connection: name, network and filter. They end at a service's port.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use ipnetwork::IpNetwork;
use shoal_api::external::target_ports;
use shoal_api::policy::Ports;
use shoal_api::{
    ExternalBackend, Network, NetworkAttachmentConfig, PortConfig, Protocol, Service, address,
    labels, single_ports, suggest,
};

use crate::finding::{Area, Finding};
use crate::policy;
use crate::snapshot::{Snapshot, is_called};

/// `NAME:PORT`, `IP:PORT` or `[IPv6]:PORT`, with an optional `/udp`.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name or IP address.
    pub host: String,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "use NAME:PORT or IP:PORT, with /udp for UDP";
        let (text, protocol) = match text.strip_suffix("/udp") {
            Some(text) => (text, Protocol::Udp),
            None => (text.trim_end_matches("/tcp"), Protocol::Tcp),
        };
        let (host, port) = text.rsplit_once(':').ok_or(FORM)?;
        Ok(Self {
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().ok().filter(|it| *it != 0).ok_or(FORM)?,
            protocol,
        })
    }
}

/// Where the connection arrives.
pub(crate) struct Route<'s> {
    pub(crate) service: &'s Service,
    pub(crate) port: u32,
    /// Only the nodes of its tasks serve it.
    pub(crate) is_host_mode: bool,
    pub(crate) steps: Vec<Finding>,
}

fn attachments(service: &Service) -> impl Iterator<Item = &NetworkAttachmentConfig> {
    service.spec.iter().flat_map(shoal_api::ServiceSpec::networks).filter(|it| !it.is_bridge())
}

/// From a service's tasks, over an overlay network.
pub(crate) fn internal<'s>(
    from: &Service,
    to: &Target,
    state: &'s Snapshot,
    networks: &[Network],
) -> Result<Route<'s>, Finding> {
    let name = to.host.strip_prefix("tasks.").unwrap_or(&to.host);
    let bare = networks.iter().find_map(|it| name.strip_suffix(it.name())?.strip_suffix('.'));
    let (name, services) = (bare.unwrap_or(name), &state.services);
    let has_name = |it: &Service| {
        it.name().eq_ignore_ascii_case(name)
            || state.tasks(it).any(|task| is_called(task, name))
            || it.virtual_ips.iter().any(|it| it.address.split('/').next() == Some(name))
    };
    let has_alias =
        |on: &NetworkAttachmentConfig| on.aliases.iter().any(|it| it.eq_ignore_ascii_case(name));
    let shared = |service: &Service| {
        let mut named = attachments(service).filter(|on| has_name(service) || has_alias(on));
        let on = named.find(|on| attachments(from).any(|it| it.target == on.target))?;
        networks.iter().find(|it| it.id == on.target && it.predefined().is_none())
    };
    let stack =
        |it: &Service| it.spec.as_ref().and_then(|it| it.labels.get(labels::STACK).cloned());
    let named = services.iter().filter(|it| has_name(it) || attachments(it).any(has_alias));
    let service = named
        .max_by_key(|it| (shared(it).is_some(), stack(it) == stack(from)))
        .ok_or_else(|| {
            if name.contains(['.', ':']) {
                return Area::Name.warning(name, "not checked: it is outside the overlay networks");
            }
            let hint = suggest::hint(name, services.iter().map(Service::name));
            Area::Name.error(name, format!("no service has this name, alias or virtual IP{hint}"))
        })?;
    let (client, server) = (from.name(), service.name());
    let network = shared(service).ok_or_else(|| {
        let message =
            format!("{client} and {server} share no overlay network on which {name} resolves");
        Area::Network
            .error("", message)
            .fix("Attach both to one with `shoal service update --network-add NETWORK SERVICE`.")
    })?;
    if is_closed_at_backends(service, to.port) {
        let message = format!("its external backends are not reached on port {}", to.port);
        return Err(Area::Filter
            .error(server, message)
            .fix("Use a target port of the service, or write its backends as IP:PORT."));
    }
    let steps = vec![
        Area::Name.ok(name, format!("it resolves to service {server}")),
        Area::Network.ok(network.name(), format!("{client} and {server} are attached to it")),
        policy::incoming(services, [from, service], Ports::single(to.protocol, to.port))?,
    ];
    Ok(Route { service, port: to.port.into(), is_host_mode: false, steps })
}

/// Whether a service has only external backends, and a task that chooses this port reaches none.
fn is_closed_at_backends(service: &Service, port: u16) -> bool {
    let has_own_port = |it: &ExternalBackend| it.port().is_some();
    let only_backends = service.spec.iter().filter(|it| it.image().is_empty());
    let backends = Vec::from_iter(only_backends.flat_map(shoal_api::ServiceSpec::backends));
    !backends.is_empty()
        && !backends.into_iter().any(has_own_port)
        && !target_ports(&service.ports).contains(&port.into())
}

/// To a published port, whoever the client is.
pub(crate) fn published<'s>(to: &Target, services: &'s [Service]) -> Result<Route<'s>, Finding> {
    let (ip, shown) =
        (address::parse(&to.host).ok(), format!("{}/{}", to.port, to.protocol.word()));
    let fits = |it: &PortConfig| {
        (it.protocol(), it.published_port) == (to.protocol, to.port.into())
            && it.ip().zip(ip).is_none_or(|(bound, ip)| bound == ip)
    };
    let is_service = services.iter().any(|it| it.name() == to.host);
    let candidates = services.iter().filter(|it| !is_service || it.name() == to.host);
    let published = candidates.filter_map(|it| Some((it, single_ports(&it.ports).find(fits)?)));
    let (service, port) =
        published.max_by_key(|(_, port)| port.ip().is_some()).ok_or_else(|| {
            Area::Name
                .error(&to.host, format!("port {shown} is not published there"))
                .fix("`shoal service ls` shows the published ports.")
        })?;
    let nodes =
        if port.is_host() { "only the nodes of its tasks serve" } else { "every node serves" };
    let steps = vec![
        Area::Name.ok(&to.host, format!("service {} publishes port {shown}", service.name())),
        Area::Network.ok("ingress", format!("{nodes} it")),
    ];
    Ok(Route { service, port: port.target_port, is_host_mode: port.is_host(), steps })
}

/// A client as the filters of a published port see it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A client outside the cluster, or a node's process at another node or at a floating IP.
    Address(IpAddr),
    /// The tasks of one node, whose connections have that node's address.
    Tasks { node: String, address: IpAddr },
    /// The same, if the cluster knows no address of the destination's family for the node.
    Unknown { node: String },
    /// A process of the very node that it connects to, which includes a task on the host network.
    Host { node: String },
}

/// To a published port, from each of these sources. The first that a filter drops ends the route.
///
/// * `denied` - the cluster's deny list.
pub(crate) fn filtered<'s>(
    sources: &BTreeSet<Source>,
    to: &Target,
    services: &'s [Service],
    denied: &BTreeSet<IpNetwork>,
) -> Result<Route<'s>, Finding> {
    let mut route = published(to, services)?;
    let (service, name) = (route.service, route.service.name());
    let is_filtered = !denied.is_empty() || service.spec.iter().any(|it| it.access().is_filtered());
    for source in sources {
        route.steps.push(match source {
            Source::Address(client) => screen(service, denied, *client, "")?,
            Source::Tasks { .. } | Source::Unknown { .. } if !is_filtered => {
                Area::Filter.ok(name, "the port has none")
            }
            Source::Tasks { node, address } => screen(
                service,
                denied,
                *address,
                &format!(" (the address of the tasks on {node})"),
            )?,
            Source::Unknown { node } => Area::Filter.warning(
                name,
                format!("not checked: the cluster knows no address of this IP family for {node}"),
            ),
            Source::Host { node } => {
                Area::Filter.ok(name, format!("none applies to the host's own processes on {node}"))
            }
        });
    }
    route.steps.dedup();
    Ok(route)
}

/// What the lists say about one address.
///
/// * `whose` - follows the address in messages.
fn screen(
    service: &Service,
    denied: &BTreeSet<IpNetwork>,
    client: IpAddr,
    whose: &str,
) -> Result<Finding, Finding> {
    let name = service.name();
    let endpoint = service.spec.as_ref().and_then(|it| it.endpoint.clone()).unwrap_or_default();
    let has = |text: &&String| text.parse::<IpNetwork>().is_ok_and(|it| it.contains(client));
    let blocked = |message: String, command: String| {
        Err(Area::Filter.error(name, message).fix(format!("To allow it: `shoal {command}`.")))
    };
    let bans = denied.iter().filter(|it| it.contains(client)).map(IpNetwork::to_string);
    let bans = Vec::from_iter(bans).join(" ");
    if !bans.is_empty() {
        return blocked(
            format!("the cluster's deny list has {bans}{whose}"),
            format!("deny rm --all {bans}"),
        );
    }
    if let Some(entry) = endpoint.deny_from.iter().find(has) {
        return blocked(
            format!("its deny list has {entry}{whose}"),
            format!("service update --deny-from-rm {entry} {name}"),
        );
    }
    if !endpoint.allow_from.is_empty() && !endpoint.allow_from.iter().any(|it| has(&it)) {
        return blocked(
            format!("its allow list lacks {client}{whose}"),
            format!("service update --allow-from-add {client} {name}"),
        );
    }
    let limit = if endpoint.rate_limit | endpoint.client_rate_limit == 0 {
        ""
    } else {
        ", within its rate limits"
    };
    Ok(Area::Filter.ok(name, format!("it allows {client}{whose}{limit}")))
}
