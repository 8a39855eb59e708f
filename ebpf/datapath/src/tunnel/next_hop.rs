//! A cache of the next hops towards clients, for responses.
//!
//! Without it the kernel looks up route and neighbour for each packet. Entries are kept by
//! [`Route`], so all clients behind a gateway share one. They live for [`LIFETIME_MS`].
//!
//! The kernel checks a neighbour only while its own stack sends to it. So in TC, the packets that
//! claim and fill an entry take the kernel's way, and XDP leaves one SYN-ACK of each entry to TC.

use core::hint::cold_path;

use crate::{
    abi::{Address, Config, NEXT_HOPS_MAX, NextHop},
    hash::{halves, last},
    tunnel::TunnelTables,
    tunnel::tables::Macs,
    wire::bytes::put,
    wire::ip::{Family, V6, mapped},
    wire::layout::eth,
    wire::packet::{Packet, RouteQuery, macs_in_words},
};

/// How long a next hop that has changed may still be used.
pub const LIFETIME_MS: u32 = 200;
/// How long `ROUTE_CLASSES` is trusted after the second before [`Config::managed_at`]. Only the
/// daemon learns of new routes.
pub const CLASSES_LEASE_MS: u32 = 10_000;

/// What a next hop depends on.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// In words: the source, and the client or the address that stands in for its
    /// [class](crate::abi::RouteClasses).
    addresses: [u64; 4],
    /// The one that the packet leaves by.
    interface: u32,
}

impl Route {
    /// * `now` - in milliseconds, which wrap.
    #[inline(always)]
    pub(crate) fn of<F: Family, T: TunnelTables>(
        [source, client]: [&Address; 2],
        interface: u32,
        (config, now): (&Config, u32),
        tables: &T,
    ) -> Self {
        let words = |address| {
            let bits = V6::narrow(address);
            [(bits & 0xffff_ffff_ffff_ffff) as u64, (bits >> u64::BITS) as u64]
        };
        let ([a, b], own) = (words(source), words(client));
        let prefix = (if F::IS_IPV6 { own[0] } else { own[1] >> 32 } & 0xffff) as u16;
        // The daemon's clock may be a tick ahead, so its second counts from the one before.
        let age = now.wrapping_sub(config.managed_at.wrapping_sub(1).wrapping_mul(1_000));
        let class = tables.route_class(F::IS_IPV6, prefix);
        let [c, d] = match u64::from(class) {
            class if class == 0 || age >= CLASSES_LEASE_MS => own,
            class if F::IS_IPV6 => [class, 1 << 56],
            class => [0, halves(&mapped([0, 0, 0, 1]))[1] | class << 32],
        };
        Self { addresses: [a, b, c, d], interface }
    }

    /// Its entry in `NEXT_HOPS`.
    #[inline(always)]
    pub(crate) fn index(&self) -> u32 {
        let [a, b, c, d] = self.addresses;
        let all = (a ^ b).wrapping_add((c ^ d).rotate_left(32)) ^ u64::from(self.interface);
        last(all ^ all >> 32, 0) >> (u32::BITS - NEXT_HOPS_MAX.ilog2())
    }

    #[inline(always)]
    pub(crate) fn query<F: Family>(&self) -> RouteQuery {
        let [a, b, c, d] = self.addresses;
        let address = |low, high| (u128::from(high) << 64 | u128::from(low)).to_le_bytes();
        RouteQuery { source: address(a, b), destination: address(c, d), ethertype: F::ETHERTYPE }
    }

    /// Whether the entry is this route's. If not, this route claims it where it may.
    #[inline(always)]
    fn holds(&self, entry: &mut NextHop, now: u32) -> bool {
        let ([a, b, c, d], [e, f, g, h]) = (self.addresses, entry.addresses);
        let differences =
            a ^ e | b ^ f | c ^ g | d ^ h | u64::from(self.interface ^ entry.interface);
        let is_live = now.wrapping_sub(entry.since) < LIFETIME_MS;
        if is_live && differences == 0 {
            return true;
        }
        cold_path();
        // A live next hop stays: two routes would else take the entry from each other for ever.
        if !is_live || entry.state == NextHop::CLAIMED {
            (entry.addresses, entry.interface) = (self.addresses, self.interface);
            (entry.since, entry.state) = (now, NextHop::CLAIMED);
        }
        false
    }
}

/// The MACs for a packet in TC; `None` where the kernel must find them. A route's first packet only
/// claims the entry, so that clients which seldom come pay for no lookup of ours.
///
/// * `look_up` - asks the kernel for the MACs on the route's interface.
#[inline(always)]
pub fn in_tc(
    entry: &mut NextHop,
    route: &Route,
    now: u32,
    look_up: impl FnOnce() -> Option<Macs>,
) -> Option<Macs> {
    route.holds(entry, now).then_some(())?;
    match entry.state {
        NextHop::CHECKED => return Some(entry.macs),
        NextHop::UNKNOWN => return None,
        NextHop::CLAIMED => fill(entry, look_up())?,
        _ => {}
    }
    entry.state = NextHop::CHECKED;
    None
}

/// The same in XDP; `None` where TC must send the packet. A SYN-ACK is the first packet of its
/// flow, so it can take that way without being overtaken.
#[inline(always)]
pub fn in_xdp(
    entry: &mut NextHop,
    route: &Route,
    (now, is_syn_ack): (u32, bool),
    look_up: impl FnOnce() -> Option<Macs>,
) -> Option<Macs> {
    let is_held = route.holds(entry, now);
    if is_held && entry.state >= NextHop::CHECKING {
        return Some(entry.macs);
    }
    cold_path();
    // If it was not this route's and is claimed now, this route has claimed it.
    let is_claimed = entry.state == NextHop::CLAIMED;
    if !is_held || is_claimed {
        let found = look_up();
        if !is_claimed {
            return found.filter(|_| !is_syn_ack);
        }
        fill(entry, found)?;
    }
    (entry.state == NextHop::FOUND).then_some(())?;
    if is_syn_ack {
        entry.state = NextHop::CHECKING;
        return None;
    }
    Some(entry.macs)
}

#[inline(always)]
fn fill(entry: &mut NextHop, found: Option<Macs>) -> Option<()> {
    entry.state = NextHop::UNKNOWN;
    (entry.macs, entry.state) = (found?, NextHop::FOUND);
    Some(())
}

/// Whether a frame was addressed to the interface that has these MACs. A flooded or mirrored frame
/// is another host's.
#[inline(always)]
pub(crate) fn is_addressed<P: Packet>(packet: &P, [_, middle, last]: Macs) -> bool {
    let own = (middle >> 16 | last << 16, (last >> 16) as u16);
    macs_in_words(packet).is_some_and(|[to, _]| to == own)
}

/// Puts the MACs into a frame's header.
#[inline(always)]
pub(crate) fn write(head: &mut [u8; eth::LEN], [a, b, c]: Macs) {
    put(head, eth::DESTINATION, (u64::from(a) | u64::from(b) << 32).to_le_bytes());
    put(head, size_of::<u64>(), c.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Macs = [1, 2, 3];
    const NEW: Macs = [4, 2, 3];
    const ONE: &Route = &Route { addresses: [0, 1, 0, 2], interface: 7 };
    const OTHER: &Route = &Route { addresses: [0, 1, 0, 3], interface: 7 };

    fn never() -> Option<Macs> {
        panic!("no lookup is due")
    }

    fn filled(now: u32) -> NextHop {
        let mut entry = NextHop::default();
        assert_eq!(in_tc(&mut entry, ONE, now, never), None);
        assert_eq!(in_tc(&mut entry, ONE, now, || Some(OLD)), None);
        entry
    }

    #[test]
    fn a_next_hop_is_used_from_the_third_packet_on_until_it_is_too_old() {
        for start in [0, 1_000, u32::MAX - 5] {
            let (mut entry, end) = (filled(start), start.wrapping_add(LIFETIME_MS));
            assert_eq!(in_tc(&mut entry, ONE, end - 1, never), Some(OLD));
            assert_eq!(in_tc(&mut entry, ONE, end, never), None);
            assert_eq!(in_tc(&mut entry, ONE, end, || Some(NEW)), None);
            assert_eq!(in_tc(&mut entry, ONE, end, never), Some(NEW));
        }
    }

    #[test]
    fn another_client_or_interface_neither_uses_a_next_hop_nor_evicts_it() {
        let mut entry = filled(0);
        assert_eq!(in_tc(&mut entry, OTHER, 1, never), None);
        assert_eq!(in_tc(&mut entry, &Route { interface: 8, ..*ONE }, 1, never), None);
        assert_eq!(in_xdp(&mut entry, OTHER, (1, false), || Some(NEW)), Some(NEW));
        assert_eq!(in_xdp(&mut entry, OTHER, (1, true), || Some(NEW)), None);
        assert_eq!(in_tc(&mut entry, ONE, 1, never), Some(OLD));
    }

    #[test]
    fn a_lookup_that_failed_is_not_repeated_and_leaves_no_old_next_hop() {
        let mut entry = filled(0);
        assert_eq!(in_tc(&mut entry, OTHER, LIFETIME_MS, never), None);
        assert_eq!(in_tc(&mut entry, OTHER, LIFETIME_MS, || None), None);
        assert_eq!(in_tc(&mut entry, OTHER, LIFETIME_MS, never), None);
        assert_eq!(in_xdp(&mut entry, OTHER, (LIFETIME_MS, false), never), None);
    }

    #[test]
    fn xdp_makes_one_syn_ack_of_each_lifetime_take_the_kernels_way() {
        let mut entry = NextHop::default();
        for (now, macs) in [(1_000, OLD), (1_000 + LIFETIME_MS, NEW)] {
            assert_eq!(in_xdp(&mut entry, ONE, (now, false), || Some(macs)), Some(macs));
            assert_eq!(in_xdp(&mut entry, ONE, (now, true), never), None);
            // The next one comes before TC has seen the first.
            assert_eq!(in_xdp(&mut entry, ONE, (now, true), never), Some(macs));
            assert_eq!(in_tc(&mut entry, ONE, now, never), None);
            assert_eq!(in_tc(&mut entry, ONE, now, never), Some(macs));
        }
    }
}
