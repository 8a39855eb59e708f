//! Refuses external backends that are the cluster itself.

use std::net::IpAddr;

use shoal_api::balancing::InvalidBalancing;
use shoal_api::external::Server;
use shoal_api::validate::Invalid;
use shoal_api::{ExternalBackend, Node, PortConfig, Protocol, ServiceSpec};

use crate::encryption::reserved_ports;
use crate::ipam::ports::health_port;
use crate::store::{Claim, Store};

/// The id of a service, and the ports that it is about to publish.
type Own<'a> = (&'a str, &'a [PortConfig]);

/// A server on a node's host is a backend like any other, unless its port is the cluster's.
pub(super) fn check(store: &Store, spec: &ServiceSpec, own: Own<'_>) -> Result<(), Invalid> {
    let mut servers = spec.backends().iter().filter_map(|it| it.address.parse().ok());
    let is_portless = |it: &&ExternalBackend| it.port().is_none() && own.1.is_empty();
    let portless =
        spec.backends().iter().find(is_portless).map(|ExternalBackend { address, .. }| {
            format!(
                "no port of {address} would be reachable: write it as IP:PORT or NAME:PORT, or \
                 publish its ports"
            )
        });
    let why = servers.find_map(|server| conflict(store, server, own)).or(portless);
    why.map_or(Ok(()), |why| Err(InvalidBalancing::Value("--backend", why).into()))
}

pub(super) fn conflict(store: &Store, server: Server, own: Own<'_>) -> Option<String> {
    let ip = server.ip;
    if store.addresses().any(|address| address.ips().any(|it| it == ip)) {
        return Some(format!(
            "{ip} is a floating IP of this cluster: use the server's own address"
        ));
    }
    let mut targets = server.targets(own.1);
    if targets.is_empty() {
        targets.extend(server.port.map(|port| (Protocol::Tcp, port.into())));
    }
    let vxlan = store.nodes().next()?.data_path_port();
    if targets.contains(&(Protocol::Udp, vxlan)) {
        return Some(format!("{vxlan}/udp is the cluster's data path port: use another one"));
    }
    let node = store.nodes().find(|node| has_address(node, ip))?;
    targets.into_iter().find_map(|(protocol, port)| {
        let what = user_of(store, (node, ip), (protocol, port), own)?;
        Some(format!(
            "{ip} is node {}, where {port}/{} is {what}: use another port",
            node.hostname(),
            protocol.word()
        ))
    })
}

fn has_address(node: &Node, ip: IpAddr) -> bool {
    let advertised = node.status.as_ref().map_or("", |status| &status.addr);
    [&node.data_path_addr, advertised].iter().any(|it| it.parse() == Ok(ip))
}

fn user_of(
    store: &Store,
    (node, ip): (&Node, IpAddr),
    (protocol, port): (Protocol, u32),
    (id, ports): Own<'_>,
) -> Option<&'static str> {
    let is_published_on = |ip: Option<IpAddr>| {
        store.holder(&Claim::Port(protocol.into(), port, ip)).is_some_and(|holder| holder != id)
            || ports
                .iter()
                .any(|it| (it.protocol(), it.ip()) == (protocol, ip) && it.is_published_as(port))
    };
    match protocol {
        _ if port == node.data_path_port() => Some("the data path port"),
        Protocol::Tcp if node.manager_port() == Some(port) => Some("the manager port"),
        Protocol::Tcp if port == health_port(store) => Some("the health port"),
        Protocol::Udp if reserved_ports(store).is_some_and(|it| it.contains(&port)) => {
            Some("a WireGuard port")
        }
        _ => (is_published_on(None) || is_published_on(Some(ip))).then_some("a published port"),
    }
}
