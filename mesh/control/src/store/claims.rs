//! Claims: names, numbers, ports and addresses that only one object may have at a time.
//!
//! The allocator reads them to find what is free. [`Store::apply`](super::Store::apply) refuses a
//! batch that would give anything to two objects, so a fault in a role cannot lead to two tasks
//! with one address.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use shoal_api::{FileKind, Network, Node, Service, Task, VolumeLocation};

use super::Stored;
use crate::id::Id;

/// Something that only one object may have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A service's name, until the service is being removed.
    ServiceName(String),
    /// Number of a ring in the data plane. A service has one, and one for each virtual IP.
    ServiceNumber(u32),
    /// A port published in ingress mode: protocol, by its protobuf number, port, and the only
    /// address that has it.
    Port(i32, u32, Option<IpAddr>),
    /// A node's number in the data plane.
    NodeNumber(u32),
    /// A manager's id in Raft.
    RaftId(u64),
    /// A backend's number in the data plane. A task has one for each of its networks.
    Backend(u32),
    /// Address of a task or a service on the network with that id.
    Address(Id, Ipv4Addr),
    /// A network's name.
    NetworkName(String),
    /// VNI of an overlay network.
    Vni(u32),
    /// Name of a secret or config. A secret and a config may have the same name.
    FileName(FileKind, String),
    /// A copy of a volume: its name and node.
    Volume(String, Id),
    /// The same, ordered by node.
    VolumeOnNode(Id, String),
    /// The same, if a service is bound to it.
    BoundVolume(String, Id),
    /// The move of the volume with that name.
    VolumeMove(String),
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServiceName(name) => write!(f, "service name {name}"),
            Self::ServiceNumber(number) => write!(f, "service number {number}"),
            Self::Port(protocol, port, _) => write!(f, "port {port} of protocol {protocol}"),
            Self::NodeNumber(number) => write!(f, "node number {number}"),
            Self::RaftId(id) => write!(f, "raft id {id}"),
            Self::Backend(number) => write!(f, "backend number {number}"),
            Self::Address(network, address) => write!(f, "address {address} on network {network}"),
            Self::NetworkName(name) => write!(f, "network name {name}"),
            Self::Vni(vni) => write!(f, "VNI {vni}"),
            Self::FileName(kind, name) => write!(f, "{} name {name}", kind.word()),
            Self::Volume(name, node)
            | Self::VolumeOnNode(node, name)
            | Self::BoundVolume(name, node) => {
                write!(f, "volume {name} on node {node}")
            }
            Self::VolumeMove(name) => write!(f, "the move of volume {name}"),
        }
    }
}

/// All claims of an object.
pub(super) fn of(object: &Stored) -> Vec<Claim> {
    match object {
        Stored::Node(node) => of_node(node),
        Stored::Service(service) => of_service(service),
        Stored::Task(task) => of_task(task),
        Stored::Network(network) => of_network(network),
        Stored::Secret(secret) => vec![Claim::FileName(FileKind::Secret, secret.name().to_owned())],
        Stored::Config(config) => vec![Claim::FileName(FileKind::Config, config.name().to_owned())],
        Stored::VolumeLocation(location) => of_volume(location),
        Stored::Cluster(_) | Stored::Address(_) | Stored::DenyList(_) => Vec::new(),
    }
}

/// Whether two versions of an object have the same claims, as most do.
pub(super) fn are_same(old: Option<&Stored>, new: Option<&Stored>) -> bool {
    match (old, new) {
        (Some(Stored::Task(old)), Some(Stored::Task(new))) => old.attachments == new.attachments,
        (None, Some(Stored::Task(task))) | (Some(Stored::Task(task)), None) => {
            task.attachments.is_empty()
        }
        (old, new) => old.map(of).unwrap_or_default() == new.map(of).unwrap_or_default(),
    }
}

fn of_node(node: &Node) -> Vec<Claim> {
    let number = (node.number != 0).then_some(Claim::NodeNumber(node.number));
    let raft_id = node.manager.as_ref().map(|manager| manager.raft_id).filter(|id| *id != 0);
    number.into_iter().chain(raft_id.map(Claim::RaftId)).collect()
}

/// A service that is being removed loses its name at once, so that a new one can have it. It keeps
/// its number, which its tasks still carry, and its ports until another service wants them.
fn of_service(service: &Service) -> Vec<Claim> {
    let name = (!service.pending_delete).then(|| Claim::ServiceName(service.name().to_owned()));
    let number = (service.number != 0).then_some(Claim::ServiceNumber(service.number));
    let ports = service.ports.iter().filter(|port| port.published_port != 0 && !port.is_host());
    name.into_iter()
        .chain(number)
        .chain(
            ports
                .flat_map(|port| port.each())
                .map(|it| Claim::Port(it.protocol, it.published_port, it.ip())),
        )
        .chain(service.virtual_ips.iter().flat_map(|virtual_ip| {
            let number = (virtual_ip.number != 0).then_some(virtual_ip.number);
            let address = address(&virtual_ip.address)
                .map(|address| Claim::Address(Id::of(&virtual_ip.network_id), address));
            number.map(Claim::ServiceNumber).into_iter().chain(address)
        }))
        .collect()
}

fn of_network(network: &Network) -> Vec<Claim> {
    let vni = (network.vni != 0).then_some(Claim::Vni(network.vni));
    std::iter::once(Claim::NetworkName(network.name().to_owned())).chain(vni).collect()
}

fn of_volume(location: &VolumeLocation) -> Vec<Claim> {
    let (name, node) = (|| location.name.clone(), Id::of(&location.node_id));
    let moving = location.moving.as_ref().map(|_| Claim::VolumeMove(name()));
    [Claim::Volume(name(), node), Claim::VolumeOnNode(node, name())]
        .into_iter()
        .chain((!location.bindings.is_empty()).then(|| Claim::BoundVolume(name(), node)))
        .chain(moving)
        .collect()
}

fn of_task(task: &Task) -> Vec<Claim> {
    let claims = task.attachments.iter().flat_map(|attachment| {
        let backend = (attachment.backend != 0).then_some(Claim::Backend(attachment.backend));
        let address = address(&attachment.address)
            .map(|address| Claim::Address(Id::of(&attachment.network_id), address));
        backend.into_iter().chain(address)
    });
    claims.collect()
}

/// The address in `10.0.0.5/24` or `10.0.0.5`.
pub(crate) fn address(with_prefix: &str) -> Option<Ipv4Addr> {
    let address = with_prefix.split('/').next()?.parse().ok()?;
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}
