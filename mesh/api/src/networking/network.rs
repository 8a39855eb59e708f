//! Reads networks, and the networks of a service.
//!
//! The IPv6 address of a task or service ends in its IPv4 address, after the network's 96 bits. So
//! the allocator only gives out IPv4 addresses, and no IPv6 address can be given twice.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnetwork::{Ipv4Network, Ipv6Network};

use crate::{
    EndpointMode, EndpointSpec, Network, NetworkAttachmentConfig, NetworkSpec, Service,
    ServiceSpec, Task, TaskSpec,
};

/// Stands for an address of the task's own host in its lines of /etc/hosts.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Docker's default network of a node. A task on it reaches the outside and no task by name, like
/// one on no network. Unlike the [`Predefined`] ones, it goes with other networks and with ports.
pub const BRIDGE: &str = "bridge";

/// First number (VNI) of an overlay network in the data plane, as in Docker.
pub const VNI_MIN: u32 = 4_096;
/// Last one. The data plane uses higher numbers itself.
pub const VNI_MAX: u32 = 0xef_ffff;

/// Docker's option for the MTU of the path between nodes. Tasks' packets must be smaller, by the
/// tunnel's headers.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// A network that every node has by itself, and that no store holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predefined {
    /// The node's own network.
    Host,
    /// No network but a loopback of the task's own.
    None,
}

impl Predefined {
    /// All of them.
    pub const ALL: [Self; 2] = [Self::Host, Self::None];

    /// The one with that name, which is also its id.
    #[must_use]
    pub fn of(target: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|network| network.name() == target)
    }

    /// Name and id, as in Docker's `--network host`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::None => "none",
        }
    }

    /// The network as lists have it.
    #[must_use]
    pub fn network(self) -> Network {
        let spec = NetworkSpec { name: self.name().into(), ..NetworkSpec::default() };
        Network { id: self.name().into(), spec: Some(spec), ..Network::default() }
    }
}

impl Network {
    /// What the name [`BRIDGE`] stands for, unless an overlay network has it. No list shows it.
    #[must_use]
    pub fn bridge() -> Self {
        let spec = NetworkSpec { name: BRIDGE.into(), ..NetworkSpec::default() };
        Self { id: BRIDGE.into(), spec: Some(spec), ..Self::default() }
    }

    /// Which predefined network it is, if it is one.
    #[must_use]
    pub fn predefined(&self) -> Option<Predefined> {
        Predefined::of(&self.id)
    }

    /// Docker's name for its kind.
    #[must_use]
    pub fn driver(&self) -> &'static str {
        match self.predefined() {
            Some(Predefined::Host) => "host",
            Some(Predefined::None) => "null",
            None if self.id == BRIDGE => BRIDGE,
            None => "overlay",
        }
    }

    /// `swarm`, or `local` if each node has its own.
    #[must_use]
    pub fn scope(&self) -> &'static str {
        if self.predefined().is_some() || self.id == BRIDGE { "local" } else { "swarm" }
    }

    /// The spec's name; empty while there is no spec.
    #[must_use]
    pub fn name(&self) -> &str {
        self.spec.as_ref().map_or("", |spec| &spec.name)
    }

    /// Whether it is a user's network, and none of these services is on it.
    #[must_use]
    pub fn is_dangling(&self, services: &[Service]) -> bool {
        let specs = services.iter().filter_map(|service| service.spec.as_ref());
        let mut used = specs.flat_map(ServiceSpec::networks);
        !self.is_ingress()
            && self.predefined().is_none()
            && !used.any(|it| it.target == self.id || it.target == self.name())
    }

    /// Whether it is the ingress network.
    #[must_use]
    pub fn is_ingress(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.ingress)
    }

    /// The IPv4 subnet; `None` if it cannot be read.
    #[must_use]
    pub fn cidr(&self) -> Option<Ipv4Network> {
        // Networks of the first releases have the subnet in their spec only.
        let text = if self.subnet.is_empty() { &self.spec.as_ref()?.subnet } else { &self.subnet };
        text.parse().ok()
    }

    /// That subnet, and those by which the network has grown.
    pub fn cidrs(&self) -> impl Iterator<Item = Ipv4Network> {
        self.cidr().into_iter().chain(self.extension_cidrs())
    }

    /// The latter alone. The first address of each is its gateway.
    pub fn extension_cidrs(&self) -> impl Iterator<Item = Ipv4Network> {
        self.extensions.iter().filter_map(|subnet| subnet.parse().ok())
    }

    /// The IPv6 subnet; `None` if the network has none.
    #[must_use]
    pub fn cidr6(&self) -> Option<Ipv6Network> {
        self.subnet6.parse().ok()
    }

    /// The gateway's IPv6 address; `None` if the network has no IPv6.
    #[must_use]
    pub fn gateway6(&self) -> Option<Ipv6Addr> {
        let gateway = self.gateway.split('/').next()?.parse().ok()?;
        Some(ipv6_of(self.cidr6()?, gateway))
    }
}

/// The IPv6 address that belongs to an IPv4 address in this subnet.
#[must_use]
pub fn ipv6_of(subnet: Ipv6Network, address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(first_96_bits(subnet.network()) | u128::from(address.to_bits()))
}

/// The IPv4 address that an IPv6 address belongs to; `None` if it is no task's or service's in the
/// subnet.
#[must_use]
pub fn ipv4_of(subnet: Ipv6Network, address: Ipv6Addr) -> Option<Ipv4Addr> {
    let [.., a, b, c, d] = address.octets();
    (first_96_bits(address) == first_96_bits(subnet.network())).then_some([a, b, c, d].into())
}

fn first_96_bits(address: Ipv6Addr) -> u128 {
    address.to_bits() & !u128::from(u32::MAX)
}

impl NetworkSpec {
    /// The MTU of the path between nodes; `None` if the user did not set it.
    #[must_use]
    pub fn mtu(&self) -> Option<u32> {
        self.options.get(MTU_OPTION)?.parse().ok()
    }
}

impl NetworkAttachmentConfig {
    /// Whether it names [`BRIDGE`], on which a task needs no address.
    #[must_use]
    pub fn is_bridge(&self) -> bool {
        self.target == BRIDGE
    }
}

impl TaskSpec {
    /// The predefined network that the task has instead of others.
    #[must_use]
    pub fn predefined_network(&self) -> Option<Predefined> {
        self.networks.iter().find_map(|network| Predefined::of(&network.target))
    }
}

impl crate::Node {
    /// The subnets that the host reaches without the cluster, and that overlap a network.
    pub fn subnets_overlapping(&self, network: &Network) -> impl Iterator<Item = Ipv4Network> {
        let subnets = self.description.iter().flat_map(|it| &it.subnets);
        let subnets = subnets.filter_map(|subnet| subnet.parse().ok());
        subnets.filter(|subnet| network.cidrs().any(|cidr| cidr.overlaps(*subnet)))
    }
}

impl Task {
    /// Whether it may listen on published ports of the host network, now or later.
    #[must_use]
    pub fn holds_host_network_ports(&self) -> bool {
        !self.ports.is_empty()
            && !self.state().is_terminal()
            && self.predefined_network() == Some(Predefined::Host)
    }

    /// The predefined network that the task has instead of others.
    #[must_use]
    pub fn predefined_network(&self) -> Option<Predefined> {
        self.spec.as_ref()?.predefined_network()
    }
}

impl ServiceSpec {
    /// The predefined network that its tasks have instead of others.
    #[must_use]
    pub fn predefined_network(&self) -> Option<Predefined> {
        self.task.as_ref()?.predefined_network()
    }

    /// The networks of its tasks, besides the ingress network.
    #[must_use]
    pub fn networks(&self) -> &[NetworkAttachmentConfig] {
        self.task.as_ref().map_or(&[], |task| &task.networks)
    }

    /// Whether the service has a virtual IP on each of its networks.
    #[must_use]
    pub fn has_virtual_ips(&self) -> bool {
        self.endpoint.as_ref().map_or(EndpointMode::Vip, EndpointSpec::mode) == EndpointMode::Vip
    }

    /// Whether its tasks need an address on some network.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        !self.ports().is_empty() || !self.networks().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_ends_in_the_ipv4_address_that_it_goes_with() {
        let subnet = "fd00:0:0:7::/64".parse().unwrap();
        let address = Ipv4Addr::new(10, 1, 0, 5);
        let beside: Ipv6Addr = "fd00:0:0:7::10.1.0.5".parse().unwrap();
        assert_eq!(ipv6_of(subnet, address), beside);
        assert_eq!(ipv4_of(subnet, beside), Some(address));
        assert_eq!(ipv4_of(subnet, "fd00:0:0:7:1::10.1.0.5".parse().unwrap()), None);
    }
}
