//! The host link: the interface on which tasks' flows arrive at their own host.
//!
//! Firewalls accept whatever arrives on the loopback, and servers trust the host's own addresses.
//! So a task's flow gets a source address of the link, and the host's firewall judges it like a
//! container's behind `docker0`. Only flows to ports that the programs serve take the loopback.

use crate::{
    abi::{Address, HOST_LINK_NETWORK, Mark, SNAT_PORT_MIN, SnatKey},
    hash::{halves, hash},
    lb::select::served_at,
    nat::NatTables,
    wire::ip::{Family, WITHIN, mapped},
    wire::protocol::{Protocol, frontend_index},
};

/// The link's network: a /24, or a /120 of IPv6.
#[inline(always)]
#[must_use]
pub const fn network<F: Family>() -> Address {
    let [a, b, c, d, e, f, ..] = WITHIN;
    let prefix = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) as u128;
    let within = ((u32::from_le_bytes(HOST_LINK_NETWORK) as u128) << 96 | prefix).to_le_bytes();
    if F::IS_IPV6 { within } else { mapped(HOST_LINK_NETWORK) }
}

/// The source address of flows to one of the host's addresses. Each has its own, whose route names
/// it as the preferred source: a UDP server that is bound to no address responds from that.
#[inline(always)]
#[must_use]
pub fn source<F: Family>(destination: &Address) -> Address {
    let last = u128::from(hash(destination, 0, 0) >> 24);
    (u128::from_le_bytes(network::<F>()) | last << 120).to_le_bytes()
}

/// Whether an address is such a source.
#[inline(always)]
pub(crate) fn contains<F: Family>(address: &Address) -> bool {
    let ([a, b], [c, d]) = (halves(address), halves(&network::<F>()));
    a == c && b << 8 == d << 8
}

/// Whether a flow to an address of the node is for the programs, and not for the host's stack: it
/// is for a published port, or it is a datagram for the SNAT port of another task.
#[inline(always)]
pub(super) fn is_for_programs<T: NatTables>(key: &SnatKey, tables: &T) -> bool {
    let Some(protocol) = Protocol::of(key.protocol.to_le_bytes()[0]) else { return false };
    let (port, is_udp) = (u16::from_be(key.remote_port), protocol == Protocol::Udp);
    if is_udp && port >= SNAT_PORT_MIN && !tables.is_marked(Mark::HostUdp, port) {
        return true;
    }
    let index = frontend_index(protocol, port);
    tables.frontend(index).is_some_and(|frontend| {
        let bound = tables.on_address(*frontend, index, &key.remote);
        bound.service != 0
            && !bound.is_host_network()
            && served_at(frontend, &key.remote, tables).is_some()
    })
}
