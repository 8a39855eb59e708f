//! The address that `host-gateway` stands for in a task's /etc/hosts.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// An address that only a default route leads to (RFC 5737).
const FAR: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);

/// An address of this host that its tasks reach.
///
/// * `is_on_host` - whether the task shares the host's network, and so its loopback.
pub(super) fn address(is_on_host: bool) -> IpAddr {
    let all = getifaddrs().into_iter().flatten();
    let all = all.filter(|it| it.flags.contains(InterfaceFlags::IFF_UP)).filter_map(|it| {
        let address = it.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        Some((it.interface_name, v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?))
    });
    choose(&all.collect::<Vec<_>>(), default_source()).unwrap_or_else(|| {
        if !is_on_host {
            tracing::warn!("cannot resolve host-gateway: this host has only loopback addresses");
        }
        Ipv4Addr::LOCALHOST.into()
    })
}

/// No packet is sent to find it out.
fn default_source() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(FAR).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Docker's bridge first: servers that are meant for containers alone listen there.
fn choose(all: &[(String, IpAddr)], default_source: Option<IpAddr>) -> Option<IpAddr> {
    let is_global = |address: &IpAddr| match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    };
    let rank = |(interface, address): &&(String, IpAddr)| {
        (address.is_ipv6(), interface != "docker0", Some(*address) != default_source)
    };
    all.iter().filter(|(_, address)| is_global(address)).min_by_key(rank).map(|it| it.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_bridge_goes_first_then_the_default_routes_source_then_any() {
        let all = [
            ("lo", "127.0.0.1"),
            ("eth0", "fd88::1"),
            ("eth1", "10.1.0.1"),
            ("eth0", "10.0.0.1"),
            ("docker0", "172.17.0.1"),
        ];
        let all = all.map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
        let among = |count: usize| choose(&all[..count], Some(all[3].1));
        assert_eq!(among(1), None);
        assert!((2..=all.len()).all(|count| among(count) == Some(all[count - 1].1)));
    }
}
