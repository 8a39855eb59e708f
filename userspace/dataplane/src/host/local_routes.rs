//! Addresses that are this host's by a route alone: so cloud load balancers and anycast have them.
//!
//! The kernel's table of local routes says what is local. Most of it follows from the interfaces'
//! addresses, which are read elsewhere.

use std::net::IpAddr;

use futures::{StreamExt, TryStreamExt};
use ipnetwork::IpNetwork;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType,
};

use crate::error::Error;
use crate::host::net::{Net, failed};

/// A prefix with more host bits would crowd the table of addresses.
const HOST_BITS_MAX: u8 = 4;

pub(crate) fn is_served_whole(prefix: &IpNetwork) -> bool {
    IpNetwork::from(prefix.ip()).prefix() - prefix.prefix() <= HOST_BITS_MAX
}

/// The addresses of a prefix that serve. Google Cloud gives an IPv6 load balancer a /96, and uses
/// its first.
pub(crate) fn served(prefix: &IpNetwork) -> impl Iterator<Item = IpAddr> + use<> {
    prefix.iter().take(if is_served_whole(prefix) { 1 << HOST_BITS_MAX } else { 1 })
}

/// Each with the index of its route's interface.
pub(crate) async fn prefixes() -> Result<Vec<(u32, IpNetwork)>, Error> {
    // The kernel picks them: a router may have a million others.
    let net = Net::open_strict().map_err(Error::io("open a netlink socket for local routes"))?;
    let mut found = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut question = RouteMessage::default();
        question.header.address_family = family;
        question.header.table = libc::RT_TABLE_LOCAL;
        question.header.kind = RouteType::Local;
        let mut routes = net.handle.route().get(question).execute().boxed();
        while let Some(route) = routes.try_next().await.map_err(failed("*", "list local routes"))? {
            let interface = route.attributes.iter().find_map(|attribute| match attribute {
                RouteAttribute::Oif(index) => Some(*index),
                _ => None,
            });
            found.extend(prefix(&route).map(|prefix| (interface.unwrap_or(0), prefix)));
        }
    }
    Ok(found)
}

fn prefix(route: &RouteMessage) -> Option<IpNetwork> {
    if route.header.kind != RouteType::Local || route.header.protocol == RouteProtocol::Kernel {
        return None;
    }
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::from(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::from(*address)),
        _ => None,
    })?;
    let prefix = IpNetwork::new(address, route.header.destination_prefix_length).ok();
    prefix.filter(|_| !address.is_unspecified() && !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_prefix_is_served_whole_and_a_large_one_at_its_first_address() {
        let served = |prefix: &str| served(&prefix.parse().unwrap()).collect::<Vec<_>>();
        let counts = ["192.0.2.7/32", "192.0.2.16/28", "192.0.2.0/27"].map(|it| served(it).len());
        assert_eq!(counts, [1, 16, 1]);
        assert_eq!(served("2001:db8::/96"), ["2001:db8::".parse::<IpAddr>().unwrap()]);
    }
}
