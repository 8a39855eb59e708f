//! Network attachments of a task: an interface for each network, and a DNS server where they have
//! names.
//!
//! A task reaches external networks unless it is on internal networks alone. It does so by its
//! interface on the ingress network, if it has one. Else it gets one more, which the managers know
//! nothing of: what leaves there has the node's address, so every task may have the same one, and
//! none is used up.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

use ipnetwork::{IpNetwork, Ipv6Network};
use shoal_api::external::{Server, target_ports};
use shoal_api::{Attachment, EngineNetworks, Protocol, Task, single_ports};
use shoal_dns::name_server::{NameServer, Registration};
use shoal_routing::TaskLink;
use shoal_routing::driver::{EGRESS_ADDRESS, ForwardTo};
use shoal_routing::keys::{own_mac, parse_mac};

use crate::dataplane::{DataplaneClient, DataplaneError};

/// The gateway beside [`EGRESS_ADDRESS`].
const EGRESS_GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 1);
/// Their prefix.
const EGRESS_PREFIX: u8 = 29;
/// Interface numbers that are left to the engine, if a container has networks of its.
const ENGINE_INTERFACES: u8 = 10;

/// Why a task does not have its networks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NetworkError {
    /// An attachment has no usable address or MAC.
    #[error("attachment {address:?} with MAC {mac:?} is invalid")]
    Attachment {
        /// The address as given.
        address: String,
        /// The MAC as given.
        mac: String,
    },
    /// An interface could not be made.
    #[error(transparent)]
    Dataplane(#[from] DataplaneError),
    /// The task's namespace cannot be handed on.
    #[error("the task's network namespace: {0}")]
    Namespace(io::Error),
    /// Nothing can answer its questions for names.
    #[error("the task's DNS server: {0}")]
    Resolver(io::Error),
}

/// Gives the task its networks. What is there already stays as it is.
///
/// * `name_server` - if the task is to be registered there; with the task's first process.
pub(crate) async fn attach(
    dataplane: &DataplaneClient,
    task: &Task,
    netns: &OwnedFd,
    name_server: Option<(&NameServer, u32)>,
) -> Result<Option<Registration>, NetworkError> {
    let links = task_links(task)?;
    if task.attached_container().is_some() {
        // It may have been disconnected from a network.
        dataplane
            .detach(task.id.clone(), links.iter().map(|link| link.interface).collect())
            .await?;
    }
    for link in links {
        let netns = netns.try_clone().map_err(NetworkError::Namespace)?;
        dataplane.attach(link, netns).await?;
    }
    let Some((name_server, pid)) = name_server else { return Ok(None) };
    let registered = name_server.register(task, netns, pid).await;
    registered.map(Some).map_err(NetworkError::Resolver)
}

/// Gives a forwarder its networks.
pub(crate) async fn forward(
    dataplane: &DataplaneClient,
    task: &Task,
    server: Server,
) -> Result<(), NetworkError> {
    let targets = target_ports(&task.ports).into_iter().filter_map(|it| u16::try_from(it).ok());
    let published = Vec::from_iter(targets.map(|port| (port, port, None)));
    let spec = task.spec.as_deref();
    let to = ForwardTo {
        server,
        sends_proxy_header: spec.is_some_and(|it| it.proxy_protocol),
        has_access_log: spec.is_some_and(|it| it.log_driver.is_some()),
    };
    for attachment in &task.attachments {
        let link = TaskLink { published: published.clone(), ..task_link(task, attachment, 0)? };
        dataplane.forward(link, to).await?;
    }
    Ok(())
}

/// The numbers of a task's interfaces: one for each attachment, and that of its own way out.
fn interfaces(task: &Task) -> (Vec<u8>, u8) {
    if task.attached_container().is_none() {
        let count = u8::try_from(task.attachments.len()).unwrap_or(u8::MAX);
        return ((0..count).collect(), count);
    }
    // Networks come and go, and no interface may change its name by that.
    let number = |of: &Attachment| match of.ordinal {
        0 => 0,
        ordinal => u8::try_from(ordinal + 1).unwrap_or(u8::MAX),
    };
    let first = if task.engine_networks() == EngineNetworks::None { 0 } else { ENGINE_INTERFACES };
    (task.attachments.iter().map(|it| first.saturating_add(number(it))).collect(), first + 1)
}

/// Returns the number of the task's interface on the ingress network.
pub(crate) fn ingress_interface(task: &Task) -> Option<u8> {
    task.attachments.iter().zip(interfaces(task).0).find(|(it, _)| it.vni == 0).map(|it| it.1)
}

/// The links that a task needs, `eth0` first. On a predefined network it has all already.
fn task_links(task: &Task) -> Result<Vec<TaskLink>, NetworkError> {
    if task.predefined_network().is_some() {
        return Ok(Vec::new());
    }
    let (numbers, outside) = interfaces(task);
    let links = task.attachments.iter().zip(numbers);
    let links = links.map(|(of, interface)| task_link(task, of, interface));
    let mut links = links.collect::<Result<Vec<_>, _>>()?;
    if !has_egress(task) || task.engine_networks() == EngineNetworks::Routed {
        return Ok(links);
    }
    match links.iter_mut().find(|link| link.vni == 0) {
        Some(ingress) => (ingress.egress, ingress.published) = (true, published_udp(task)),
        None => links.push(way_out(task, outside)),
    }
    Ok(links)
}

/// A task's own UDP ports, each with where other hosts reach it.
fn published_udp(task: &Task) -> Vec<(u16, u16, Option<IpAddr>)> {
    let udp = single_ports(&task.ports).filter(|port| {
        port.protocol() == Protocol::Udp && !port.ip().is_some_and(|ip| ip.is_loopback())
    });
    let number = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
    udp.filter_map(|port| {
        Some((number(port.target_port)?, number(port.published_port)?, port.ip()))
    })
    .collect()
}

/// Whether a task may begin egress flows: it is on no network, or on one that lets it.
fn has_egress(task: &Task) -> bool {
    let mut networks = task.attachments.iter().filter(|of| of.vni != 0).peekable();
    let on_bridge = task
        .spec
        .iter()
        .flat_map(|spec| &spec.networks)
        .any(shoal_api::NetworkAttachmentConfig::is_bridge);
    on_bridge || networks.peek().is_none() || networks.any(|of| of.outside)
}

/// The link of a task that reaches external networks and has no clients there.
fn way_out(task: &Task, interface: u8) -> TaskLink {
    TaskLink {
        task_id: task.id.clone(),
        interface,
        vni: 0,
        address: EGRESS_ADDRESS.into(),
        prefix: EGRESS_PREFIX,
        gateway: EGRESS_GATEWAY.into(),
        mac: own_mac(&task.id),
        backend: 0,
        address6: None,
        mtu: None,
        egress: true,
        routes_by_source: false,
        published: Vec::new(),
    }
}

fn task_link(task: &Task, of: &Attachment, interface: u8) -> Result<TaskLink, NetworkError> {
    let network = of.address.parse::<IpNetwork>().ok();
    let link = network.zip(parse_mac(&of.mac)).and_then(|(network, mac)| {
        let gateway = match of.gateway.as_str() {
            "" => first_address(network)?,
            gateway => gateway.parse().ok()?,
        };
        Some(TaskLink {
            task_id: task.id.clone(),
            interface,
            vni: of.vni,
            address: network.ip(),
            prefix: network.prefix(),
            gateway,
            mac,
            backend: of.backend,
            address6: of.address6.parse::<Ipv6Network>().ok().map(|network| network.ip()),
            mtu: Some(of.mtu).filter(|mtu| *mtu != 0),
            egress: false,
            routes_by_source: of.vni == 0 && task.attachments.len() > 1,
            published: Vec::new(),
        })
    });
    link.ok_or_else(|| NetworkError::Attachment {
        address: of.address.clone(),
        mac: of.mac.clone(),
    })
}

/// A network's gateway is its first usable address.
fn first_address(network: IpNetwork) -> Option<IpAddr> {
    match network.network() {
        IpAddr::V4(base) => {
            Some(u32::from(base).checked_add(1)?).map(|next| IpAddr::V4(next.into()))
        }
        IpAddr::V6(base) => {
            Some(u128::from(base).checked_add(1)?).map(|next| IpAddr::V6(next.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::TaskSpec;

    use super::*;

    fn links(attachments: &[(&str, &str, u32)]) -> Result<Vec<TaskLink>, NetworkError> {
        let attachments = attachments.iter().map(|(address, mac, vni)| Attachment {
            address: (*address).into(),
            mac: (*mac).into(),
            vni: *vni,
            ..Attachment::default()
        });
        task_links(&Task { id: "t".into(), attachments: attachments.collect(), ..Task::default() })
    }

    #[test]
    fn an_attachment_becomes_a_link_whose_gateway_is_the_first_address() {
        let ingress = ("10.0.0.5/24", "02:42:0a:00:00:05", 0);
        let links = links(&[ingress, ("10.1.0.7/16", "06:00:10:00:00:07", 4096)]).unwrap();
        let [first, second] = links.as_slice() else { panic!("{links:?}") };
        assert_eq!((first.interface, first.vni, first.address), (0, 0, [10, 0, 0, 5].into()));
        assert_eq!((first.prefix, first.gateway), (24, IpAddr::from([10, 0, 0, 1])));
        assert_eq!(first.mac, [2, 0x42, 10, 0, 0, 5]);
        assert_eq!((second.interface, second.vni), (1, 4096));
        assert_eq!((second.prefix, second.gateway), (16, IpAddr::from([10, 1, 0, 1])));
    }

    #[test]
    fn a_task_reaches_the_outside_unless_it_is_on_internal_networks_alone() {
        let attachment = |vni: u32, outside| Attachment {
            address: format!("10.{}.0.5/24", vni % 256),
            mac: "02:42:0a:00:00:05".into(),
            vni,
            outside,
            ..Attachment::default()
        };
        let check = |attachments: &[(u32, bool)], expected: &[(u32, bool)]| {
            let attachments = attachments.iter().map(|(vni, out)| attachment(*vni, *out));
            let attachments = attachments.collect();
            let task = Task { id: "t".into(), attachments, ..Task::default() };
            let links = task_links(&task).unwrap();
            let found: Vec<_> = links.iter().map(|link| (link.vni, link.egress)).collect();
            assert_eq!(found, expected);
            assert!(links.iter().zip(0..).all(|(link, number)| link.interface == number));
        };
        check(&[], &[(0, true)]);
        check(&[(0, false)], &[(0, true)]);
        check(&[(4096, true)], &[(4096, false), (0, true)]);
        check(&[(4096, false), (4097, true)], &[(4096, false), (4097, false), (0, true)]);
        check(&[(0, false), (4096, true)], &[(0, true), (4096, false)]);
        check(&[(4096, false)], &[(4096, false)]);
        check(&[(0, false), (4096, false)], &[(0, false), (4096, false)]);
    }

    #[test]
    fn nothing_is_added_to_the_nodes_own_network() {
        let networks = ["host", "none"].map(|target| shoal_api::NetworkAttachmentConfig {
            target: target.into(),
            ..Default::default()
        });
        for network in networks {
            let spec = TaskSpec { networks: vec![network], ..TaskSpec::default() };
            let task = Task { spec: Some(spec.into()), ..Task::default() };
            assert_eq!(task_links(&task).unwrap(), []);
        }
    }

    #[test]
    fn tasks_have_the_same_address_there_and_macs_of_their_own() {
        let link = |id: &str| way_out(&Task { id: id.into(), ..Task::default() }, 1);
        let (one, two) = (link("abc"), link("abd"));
        assert_eq!((one.address, one.gateway), (two.address, two.gateway));
        assert_eq!(one.mac, [0x0a, 0xe7, 0x1f, 0xa2, 0x19, 0x05]);
        assert_ne!(one.mac, two.mac);
    }

    #[test]
    fn an_ipv6_address_and_a_limit_of_packets_are_the_links_too() {
        let attachment = Attachment {
            address: "10.1.0.7/16".into(),
            mac: "06:00:10:00:00:07".into(),
            address6: "fd00:1::a01:7/64".into(),
            mtu: 1400,
            ..Attachment::default()
        };
        let task = Task { attachments: vec![attachment], ..Task::default() };
        let links = task_links(&task).unwrap();
        assert_eq!(links[0].address6, "fd00:1::10.1.0.7".parse().ok());
        assert_eq!(links[0].mtu, Some(1400));
    }

    #[test]
    fn a_damaged_attachment_is_refused_with_its_words() {
        assert_eq!(
            links(&[("10.0.0/24", "02:42:0a:00:00:05", 0)]).unwrap_err().to_string(),
            "attachment \"10.0.0/24\" with MAC \"02:42:0a:00:00:05\" is invalid"
        );
        assert!(links(&[("10.0.0.5/24", "", 0)]).is_err());
    }
}
