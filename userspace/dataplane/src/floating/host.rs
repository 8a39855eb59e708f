//! What the host has of floating IPs, and the links on which it could announce them.
//!
//! The holder has the IP on its interface, so that its kernel answers ARP, NDP and ping while no
//! daemon runs. A node that announces by routes has it on no link, and a route to it in a
//! table that no rule uses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use aya::maps::{HashMap, MapData};
use futures::{StreamExt as _, TryStreamExt as _};
use ipnetwork::IpNetwork;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressMessage, AddressScope, CacheInfo,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use shoal_datapath::abi::{Address, CEDED, Mac};
use shoal_routing::floating::ROUTE_TABLE;
use shoal_routing::floating::frames::Sender;
use shoal_routing::keys::address_bytes;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::host::interfaces::HostNetwork;
use crate::host::loopback::LOOPBACK_INDEX;
use crate::host::net::{FLOATING_METRIC, Interface, Net, errno, failed};
use crate::host::routes::lookup;

/// The longest wait for a new address's local route. After it, the next standby would take the IP.
const LOCAL_ROUTE_TIMEOUT: Duration = Duration::from_millis(100);

/// The host's network, as far as floating IPs depend on it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct HostView {
    links: Vec<Link>,
    vxlan: Option<u32>,
    /// Any interface of the host may answer its own probe.
    pub(super) macs: BTreeSet<Mac>,
    /// Addresses that others have given the host.
    pub(super) own: BTreeSet<IpAddr>,
    /// The floating IPs that it has, with the index of their interface.
    pub(super) floating: BTreeSet<(u32, IpAddr)>,
}

/// An Ethernet uplink with carrier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    mac: Mac,
    subnets: Vec<IpNetwork>,
}

impl HostView {
    pub(crate) fn of<'a>(
        seen: &HostNetwork,
        vxlan: Option<&Interface>,
        uplinks: impl Iterator<Item = &'a Interface>,
    ) -> Self {
        let link = |it: &Interface| {
            let subnets = seen.subnets.iter().filter(|(index, _)| *index == it.index);
            let subnets = subnets.map(|(_, subnet)| *subnet).collect();
            Some(Link { index: it.index, name: it.name.clone(), mac: it.mac?, subnets })
        };
        let uplinks =
            uplinks.filter(|it| it.has_carrier && !it.is_l3 && it.index != LOOPBACK_INDEX);
        Self {
            links: uplinks.filter_map(link).collect(),
            vxlan: vxlan.map(|it| it.index),
            macs: seen.interfaces.iter().filter_map(|it| it.mac).collect(),
            own: seen.own().collect(),
            floating: seen.floating.iter().copied().collect(),
        }
    }

    /// The interface for an IP that is announced by a route. Linux puts IPv6 blackhole routes on
    /// the loopback, and FRR 10 never withdraws a route on the interface that has its address.
    pub(super) fn home_of(&self, ip: IpAddr) -> u32 {
        self.vxlan.filter(|_| ip.is_ipv6()).unwrap_or(LOOPBACK_INDEX)
    }

    /// The link of an IP.
    ///
    /// * `name` - of the interface; empty for the one whose subnet contains the IP.
    pub(super) fn link_of(&self, ip: IpAddr, name: &str) -> Option<&Link> {
        let fits = |link: &&Link| match name {
            "" => link.subnets.iter().any(|subnet| is_host_of(*subnet, ip)),
            name => {
                link.name == name && (ip.is_ipv4() || link.subnets.iter().any(IpNetwork::is_ipv6))
            }
        };
        self.links.iter().find(fits)
    }
}

impl Link {
    /// NDP's answers come to the link-local address if there is one: it needs no route.
    pub(super) fn sender(&self) -> Sender {
        let own = self.subnets.iter().filter_map(|subnet| match subnet.ip() {
            IpAddr::V6(ip) => Some(ip),
            IpAddr::V4(_) => None,
        });
        let ipv6 = own.max_by_key(Ipv6Addr::is_unicast_link_local);
        Sender { mac: self.mac, ipv6: ipv6.unwrap_or(Ipv6Addr::UNSPECIFIED) }
    }
}

/// Gives an interface a floating IP, which the host never chooses as its own source address.
pub(super) async fn add_ip(net: &Net, (index, ip): (u32, IpAddr)) -> Result<(), Error> {
    let mut request = net.handle.address().add(index, ip, IpNetwork::from(ip).prefix()).replace();
    let message = request.message_mut();
    let mut flags = AddressFlags::Noprefixroute;
    if ip.is_ipv6() {
        // The election has done what duplicate address detection would.
        flags |= AddressFlags::Nodad;
        let mut deprecated = CacheInfo::default();
        deprecated.ifa_valid = u32::MAX;
        message.attributes.push(AddressAttribute::CacheInfo(deprecated));
    } else if index == LOOPBACK_INDEX {
        message.header.scope = AddressScope::Host;
    }
    message.attributes.retain(|it| !matches!(it, AddressAttribute::Broadcast(_)));
    message
        .attributes
        .extend([AddressAttribute::Flags(flags), AddressAttribute::RoutePriority(FLOATING_METRIC)]);
    request.execute().await.map_err(failed(&index.to_string(), "add a floating IP"))
}

/// Waits until the host accepts packets for IPs that were just added.
///
/// Linux completes an IPv6 address in a work queue, even without DAD. It solicits neighbours from
/// the address before it has the local route, drops their responses, and retries after a second.
pub(super) async fn await_local(net: &Net, ips: &[IpAddr]) {
    let all = async {
        for ip in ips.iter().filter(|ip| ip.is_ipv6()) {
            while lookup(net, *ip, None).await.is_none_or(|it| it.header.kind != RouteType::Local) {
                sleep(Duration::from_millis(1)).await;
            }
        }
    };
    timeout(LOCAL_ROUTE_TIMEOUT, all).await.ok();
}

/// Removes a floating IP; that it is gone already is no error.
pub(super) async fn remove_ip(net: &Net, (index, ip): (u32, IpAddr)) -> Result<(), Error> {
    let mut message = AddressMessage::default();
    message.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    (message.header.index, message.header.prefix_len) = (index, IpNetwork::from(ip).prefix());
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    match net.handle.address().del(message).execute().await {
        Err(error) if matches!(errno(&error), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
        removed => removed.map_err(failed(&index.to_string(), "remove a floating IP")),
    }
}

/// Makes the table hold a route to each of these IPs, and to no other single one.
pub(super) async fn put_routes(wanted: &BTreeSet<IpAddr>) -> Result<(), Error> {
    // The kernel picks the table: a router may have a million other routes.
    let net = Net::open_strict().map_err(Error::io("open a netlink socket for routes"))?;
    let mut held = BTreeSet::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut question = RouteMessage::default();
        (question.header.address_family, question.header.kind) = (family, RouteType::BlackHole);
        question.attributes.push(RouteAttribute::Table(ROUTE_TABLE));
        let mut routes = net.handle.route().get(question).execute().boxed();
        // A table that has never had a route does not exist.
        while let Ok(Some(route)) = routes.try_next().await {
            held.extend(destination(&route));
        }
    }
    for ip in wanted.difference(&held) {
        let added = net.handle.route().add(route_to(*ip)).replace().execute().await;
        added.map_err(failed("*", "add a floating IP's route"))?;
    }
    for ip in held.difference(wanted) {
        let removed = net.handle.route().del(route_to(*ip)).execute().await;
        removed.map_err(failed("*", "remove a floating IP's route"))?;
    }
    Ok(())
}

/// Removes the IPs that the programs have ceded while no daemon ran.
pub(crate) async fn remove_ceded(
    net: &Net,
    addresses: &HashMap<MapData, Address, u32>,
) -> Result<(), Error> {
    for (index, ip) in net.subnets().await?.floating {
        if addresses.get(&address_bytes(ip), 0).is_ok_and(|flags| flags & CEDED != 0) {
            remove_ip(net, (index, ip)).await?;
        }
    }
    Ok(())
}

/// Leaves the host no floating IP and no route to one.
pub(crate) async fn remove_all(net: &Net) -> Result<(), Error> {
    put_routes(&BTreeSet::new()).await?;
    for held in net.subnets().await?.floating {
        remove_ip(net, held).await?;
    }
    Ok(())
}

fn route_to(ip: IpAddr) -> RouteMessage {
    let route =
        RouteMessageBuilder::<IpAddr>::new().destination_prefix(ip, IpNetwork::from(ip).prefix());
    let route = route.expect("the prefix is its family's");
    route.table_id(ROUTE_TABLE).kind(RouteType::BlackHole).build()
}

/// The IP, if the route is like those of [`route_to`].
fn destination(route: &RouteMessage) -> Option<IpAddr> {
    let ip = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::from(*ip)),
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::from(*ip)),
        _ => None,
    })?;
    let like = route_to(ip).header;
    let is_ours = route.attributes.contains(&RouteAttribute::Table(ROUTE_TABLE))
        && (route.header.kind, route.header.protocol) == (like.kind, like.protocol)
        && route.header.destination_prefix_length == like.destination_prefix_length;
    is_ours.then_some(ip)
}

/// Whether a host may have this IP in the subnet. The first and last of IPv4's are no host's.
fn is_host_of(subnet: IpNetwork, ip: IpAddr) -> bool {
    let has_broadcast = subnet.is_ipv4() && subnet.prefix() < 31;
    subnet.contains(ip) && !(has_broadcast && [subnet.network(), subnet.broadcast()].contains(&ip))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[tokio::test]
    async fn an_ipv6_address_is_awaited_until_it_is_local_but_not_for_ever() {
        shoal_tests::needs_root!();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let (net, ip) = (Net::open().unwrap(), "fd88::80".parse().unwrap());
        net.set_up(LOOPBACK_INDEX).await.unwrap();
        let has_timed_out = async || {
            let began = Instant::now();
            await_local(&net, &[ip]).await;
            began.elapsed() >= LOCAL_ROUTE_TIMEOUT
        };
        assert!(has_timed_out().await);
        let mut in_time = 0;
        for _ in 0..100 {
            add_ip(&net, (LOOPBACK_INDEX, ip)).await.unwrap();
            if !has_timed_out().await {
                in_time += 1;
                let routes = std::fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap();
                assert!(routes.contains("fd880000000000000000000000000080"), "{routes}");
            }
            remove_ip(&net, (LOOPBACK_INDEX, ip)).await.unwrap();
        }
        assert!(in_time > 0);
    }

    #[test]
    fn the_ends_of_an_ipv4_subnet_are_no_hosts() {
        let is = |subnet: &str, ip: &str| is_host_of(subnet.parse().unwrap(), ip.parse().unwrap());
        assert!(!is("10.0.0.1/24", "10.0.0.255") && !is("10.0.0.1/24", "10.0.0.0"));
        assert!(is("10.0.0.1/23", "10.0.0.255") && is("10.0.0.0/31", "10.0.0.1"));
    }
}
