//! The host's routes, in all its routing tables, and `OTHER_ROUTES`, which spares most
//! replies a look-up in them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aya::maps::{Array, MapData};
use futures::{StreamExt, TryStreamExt};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use rtnetlink::packet_route::rule::RuleAttribute;
use rtnetlink::{IpVersion, RouteMessageBuilder};
use shoal_datapath::abi::{OTHER_ROUTES_ENTRIES, maps, other_routes_bit};

use crate::bpf_maps::maps::failed as map_failed;
use crate::error::Error;
use crate::host::net::{Net, errno, failed};

/// A route, as far as the first 16 bits of its destination tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    /// Index of its interface; 0 where it names none.
    pub(crate) interface: u32,
    pub(crate) is_ipv6: bool,
    pub(crate) prefix: u16,
    /// At most 16.
    pub(crate) length: u8,
}

impl Route {
    /// Every interface with IPv6 has such a route.
    pub(crate) const fn is_link_local(self) -> bool {
        self.is_ipv6 && self.prefix == 0xfe80
    }
}

/// What a route of any type or a rule matches, as far as the first 16 bits tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub(crate) is_ipv6: bool,
    pub(crate) prefix: u16,
    /// At most 16.
    pub(crate) length: u8,
    /// Whether its addresses may have different next hops: its real prefix is longer, or its route
    /// does not have exactly one gateway.
    pub(crate) is_uneven: bool,
}

impl Destination {
    pub(crate) fn new(address: IpAddr, length: u8, has_many_hops: bool) -> Self {
        let prefix = match address {
            IpAddr::V4(address) => (address.to_bits() >> 16) as u16,
            IpAddr::V6(address) => address.segments()[0],
        };
        // A rule may have bits set behind its prefix.
        let prefix = prefix & !u16::MAX.checked_shr(length.into()).unwrap_or(0);
        let is_uneven = has_many_hops || length > 16;
        Self { is_ipv6: address.is_ipv6(), prefix, length: length.min(16), is_uneven }
    }
}

/// All unicast routes, and the destinations of all routes and rules.
pub(crate) async fn read(net: &Net) -> Result<(BTreeSet<Route>, BTreeSet<Destination>), Error> {
    let (mut found, mut destinations) = (BTreeSet::new(), BTreeSet::new());
    let families: [(IpAddr, _, _); 2] = [
        (
            Ipv4Addr::UNSPECIFIED.into(),
            IpVersion::V4,
            RouteMessageBuilder::<Ipv4Addr>::new().build(),
        ),
        (
            Ipv6Addr::UNSPECIFIED.into(),
            IpVersion::V6,
            RouteMessageBuilder::<Ipv6Addr>::new().build(),
        ),
    ];
    for (everywhere, version, question) in families {
        let mut routes = net.handle.route().get(question).execute().boxed();
        while let Some(route) = routes.try_next().await.map_err(failed("*", "list routes"))? {
            let (mut to, mut interfaces, mut has_gateway) = (everywhere, Vec::new(), false);
            for attribute in route.attributes {
                match attribute {
                    RouteAttribute::Destination(RouteAddress::Inet(address)) => to = address.into(),
                    RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                        to = address.into();
                    }
                    RouteAttribute::Gateway(_) | RouteAttribute::Via(_) => has_gateway = true,
                    RouteAttribute::Oif(index) => interfaces.push(index),
                    RouteAttribute::MultiPath(hops) => {
                        interfaces.extend(hops.iter().map(|hop| hop.interface_index));
                    }
                    _ => {}
                }
            }
            // A route without a gateway leads to each address on its link, or has several paths.
            let is_unicast = route.header.kind == RouteType::Unicast;
            let length = route.header.destination_prefix_length;
            let destination = Destination::new(to, length, is_unicast && !has_gateway);
            destinations.insert(destination);
            if interfaces.is_empty() {
                interfaces.push(0);
            }
            let Destination { is_ipv6, prefix, length, .. } = destination;
            let by = |interface| Route { interface, is_ipv6, prefix, length };
            found.extend(interfaces.into_iter().filter(|_| is_unicast).map(by));
        }
        let mut rules = net.handle.rule().get(version).execute().boxed();
        while let Some(rule) = rules.next().await {
            let rule = match rule {
                // A kernel without policy routing has no rules to list.
                Err(error)
                    if matches!(errno(&error), Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT)) =>
                {
                    break;
                }
                rule => rule.map_err(failed("*", "list routing rules"))?,
            };
            destinations.extend(rule.attributes.iter().filter_map(|attribute| match attribute {
                RuleAttribute::Destination(to) => {
                    Some(Destination::new(*to, rule.header.dst_len, false))
                }
                _ => None,
            }));
        }
    }
    Ok((found, destinations))
}

/// For IPv4 and IPv6: the interface of the default route that the host takes, then those of `named`
/// that have a default route. The kernel is asked the way to an address that nobody has.
pub(crate) async fn defaults(net: &Net, named: &[u32]) -> [Vec<u32>; 2] {
    let nowhere: [IpAddr; 2] = [
        Ipv4Addr::new(192, 88, 99, 254).into(),
        Ipv6Addr::new(0x2001, 0x10, 0, 0, 0, 0, 0, 1).into(),
    ];
    let mut found = [Vec::new(), Vec::new()];
    if named.is_empty() {
        return found;
    }
    for (to, found) in nowhere.into_iter().zip(&mut found) {
        let Some((first, _)) = route_to(net, to, None).await else { continue };
        found.push(first);
        for index in named {
            // Without a route, IPv4 takes any destination for a neighbour on that interface.
            if route_to(net, to, Some(*index)).await == Some((*index, true)) {
                found.push(*index);
            }
        }
    }
    found
}

/// The route that the kernel chooses for an address, optionally through a given interface.
pub(crate) async fn lookup(net: &Net, to: IpAddr, by: Option<u32>) -> Option<RouteMessage> {
    let length = if to.is_ipv4() { 32 } else { 128 };
    let question = RouteMessageBuilder::<IpAddr>::new().destination_prefix(to, length).ok()?;
    let mut question = question.build();
    question.attributes.extend(by.map(RouteAttribute::Oif));
    net.handle.route().get(question).execute().boxed().try_next().await.ok()?
}

/// The interface that leads to an address, and whether there is a gateway.
async fn route_to(net: &Net, to: IpAddr, by: Option<u32>) -> Option<(u32, bool)> {
    let route = lookup(net, to, by).await?;
    let is_gateway = |it: &_| matches!(it, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some((*index, route.attributes.iter().any(is_gateway))),
        _ => None,
    })
}

/// See [`Config::overruled`](shoal_datapath::abi::Config::overruled).
///
/// * `defaults` - of one family, see [`defaults`].
pub(crate) fn overruled(defaults: &[u32], uplink: u32, uplinks: &[u32]) -> u32 {
    match defaults {
        [first, named @ ..] if !uplinks.contains(first) && named.contains(&uplink) => *first,
        _ => 0,
    }
}

/// The map, and what it was last given.
pub(crate) struct OtherRoutes {
    map: Array<MapData, u64>,
    held: Vec<u64>,
}

impl OtherRoutes {
    pub(crate) fn new(map: Array<MapData, u64>) -> Self {
        Self { map, held: Vec::new() }
    }

    /// * `routes` - `None` where they were not read, so that any may be there.
    /// * `uplink` - index of the default uplink.
    pub(crate) fn refresh(
        &mut self,
        routes: Option<&BTreeSet<Route>>,
        uplink: u32,
    ) -> Result<(), Error> {
        let all = || vec![u64::MAX; OTHER_ROUTES_ENTRIES as usize];
        let wanted = routes.map_or_else(all, |routes| bits(routes, uplink));
        // Unknown after a failure.
        let held = std::mem::take(&mut self.held);
        for (entry, bits) in (0..).zip(&wanted) {
            if held.get(entry as usize) != Some(bits) {
                self.map.set(entry, bits, 0).map_err(map_failed(maps::OTHER_ROUTES))?;
            }
        }
        self.held = wanted;
        Ok(())
    }
}

fn bits(routes: &BTreeSet<Route>, uplink: u32) -> Vec<u64> {
    let mut bits = vec![0; OTHER_ROUTES_ENTRIES as usize];
    for route in routes.iter().filter(|route| route.interface != uplink) {
        let last = route.prefix | u16::MAX.checked_shr(route.length.into()).unwrap_or(0);
        // Ten bits or fewer cover whole entries.
        let step = if route.length <= 10 { 64 } else { 1 };
        for prefix in (route.prefix..=last).step_by(step) {
            let (entry, bit) = other_routes_bit(route.is_ipv6, prefix);
            bits[entry as usize] |= if step == 1 { bit } else { u64::MAX };
        }
    }
    bits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_other_interfaces_lead_to_needs_a_look_up() {
        let route = |interface, prefix, length| Route { interface, is_ipv6: false, prefix, length };
        let routes =
            [route(2, 0, 0), route(3, 0xac11, 16), route(4, 0x6440, 10), route(5, 0x0a10, 12)];
        let bits = bits(&routes.into(), 2);
        let is_set = |is_ipv6, prefix| {
            let (entry, bit) = other_routes_bit(is_ipv6, prefix);
            bits[entry as usize] & bit != 0
        };
        let set: Vec<u16> = (0..=u16::MAX).filter(|prefix| is_set(false, *prefix)).collect();
        assert!(set.into_iter().eq((0x0a10..=0x0a1f).chain(0x6440..=0x647f).chain([0xac11])));
        assert!((0..=u16::MAX).all(|prefix| !is_set(true, prefix)));
    }
}
