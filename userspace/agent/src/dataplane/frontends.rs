//! Which service an address belongs to, for connections that reach no task.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use shoal_api::{PortConfig, Protocol};
use shoal_routing::State;

/// Service names by virtual IP and by published TCP port.
#[derive(Debug, Default)]
pub(crate) struct Frontends {
    virtual_ips: BTreeMap<Ipv4Addr, String>,
    /// By bound address and first port.
    ports: BTreeMap<(Option<IpAddr>, u32), (PortConfig, String)>,
}

impl Frontends {
    pub(super) fn of(state: &State) -> Self {
        let virtual_ips =
            state.virtual_ips().filter_map(|it| Some((it.address.parse().ok()?, it.name.clone())));
        let ports = state.services().flat_map(|service| {
            let all = service.ports.iter().chain(&service.bound_ports);
            let tcp = all.filter(|it| it.protocol() == Protocol::Tcp);
            tcp.map(|it| ((it.ip(), it.published_port), (*it, service.name.clone())))
        });
        Self { virtual_ips: virtual_ips.collect(), ports: ports.collect() }
    }

    pub(crate) fn at_published_port(&self, destination: SocketAddr) -> Option<&str> {
        let port = u32::from(destination.port());
        let published = |ip| {
            let (first, name) = self.ports.range((ip, 0)..=(ip, port)).next_back()?.1;
            (port < first.published_port + first.ports()).then_some(name)
        };
        Some(published(Some(destination.ip())).or_else(|| published(None))?)
    }

    pub(crate) fn at_virtual_ip(&self, ip: IpAddr) -> Option<&str> {
        // A virtual IPv6 address ends in the IPv4 one.
        let ipv4 = match ip {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(ip) => (*ip.octets().last_chunk::<4>()?).into(),
        };
        Some(self.virtual_ips.get(&ipv4)?)
    }
}
