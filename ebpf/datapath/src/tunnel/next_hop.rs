//! A cache of the next hops towards clients, for responses that leave by TC.
//!
//! Without it the kernel looks up route and neighbour for each packet. A client's first packet only
//! claims an entry, so that clients which seldom come pay for no lookup of ours. Entries live for
//! [`LIFETIME_MS`], and the packets that claim and fill one take the kernel's way, which thus goes
//! on checking the neighbour.

use crate::{
    abi::{NEXT_HOPS_MAX, NextHop},
    hash::{last, round},
};

/// How long a next hop that has changed may still be used.
pub const LIFETIME_MS: u32 = 200;

/// Source and destination of a packet, in words.
pub type Addresses = [u64; 4];

/// The first twelve bytes of a frame, in words.
pub type Macs = [u32; 3];

/// The entry of a pair of addresses.
#[inline(always)]
#[must_use]
pub fn index([a, b, c, d]: &Addresses) -> u32 {
    last(round(a ^ b.rotate_left(16), 0) ^ round(c ^ d.rotate_left(16), 1), 0) % NEXT_HOPS_MAX
}

/// The MACs for a packet; `None` where the kernel must find them.
///
/// * `interface` - the one that the packet leaves by.
/// * `now` - in milliseconds, which wrap.
/// * `look_up` - asks the kernel for the MACs on that interface.
#[inline(always)]
pub fn macs(
    entry: &mut NextHop,
    (addresses, interface): (&Addresses, u32),
    now: u32,
    look_up: impl FnOnce() -> Option<Macs>,
) -> Option<Macs> {
    let differences = entry.addresses.iter().zip(addresses).fold(0, |all, (a, b)| all | a ^ b);
    let is_live = now.wrapping_sub(entry.since) < LIFETIME_MS;
    if !is_live || differences != 0 || entry.interface != interface {
        // A live next hop stays: two clients would else take the entry from each other for ever.
        if !is_live || entry.state == NextHop::CLAIMED {
            (entry.addresses, entry.interface) = (*addresses, interface);
            (entry.since, entry.state) = (now, NextHop::CLAIMED);
        }
        return None;
    }
    if entry.state == NextHop::CLAIMED {
        entry.state = NextHop::UNKNOWN;
        entry.macs = look_up()?;
        entry.state = NextHop::KNOWN;
        return None;
    }
    (entry.state == NextHop::KNOWN).then_some(entry.macs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Macs = [1, 2, 3];
    const NEW: Macs = [4, 2, 3];
    const ONE: (&Addresses, u32) = (&[0, 1, 0, 2], 7);
    const OTHER: (&Addresses, u32) = (&[0, 1, 0, 3], 7);

    fn never() -> Option<Macs> {
        panic!("no lookup is due")
    }

    fn filled(now: u32) -> NextHop {
        let mut entry = NextHop::default();
        assert_eq!(macs(&mut entry, ONE, now, never), None);
        assert_eq!(macs(&mut entry, ONE, now, || Some(OLD)), None);
        entry
    }

    #[test]
    fn a_next_hop_is_used_from_the_third_packet_on_until_it_is_too_old() {
        for start in [0, 1_000, u32::MAX - 5] {
            let (mut entry, end) = (filled(start), start.wrapping_add(LIFETIME_MS));
            assert_eq!(macs(&mut entry, ONE, end - 1, never), Some(OLD));
            assert_eq!(macs(&mut entry, ONE, end, never), None);
            assert_eq!(macs(&mut entry, ONE, end, || Some(NEW)), None);
            assert_eq!(macs(&mut entry, ONE, end, never), Some(NEW));
        }
    }

    #[test]
    fn another_client_or_interface_neither_uses_a_next_hop_nor_evicts_it() {
        let mut entry = filled(0);
        assert_eq!(macs(&mut entry, OTHER, 1, never), None);
        assert_eq!(macs(&mut entry, (ONE.0, 8), 1, never), None);
        assert_eq!(macs(&mut entry, ONE, 1, never), Some(OLD));
    }

    #[test]
    fn a_lookup_that_failed_is_not_repeated_and_leaves_no_old_next_hop() {
        let mut entry = filled(0);
        assert_eq!(macs(&mut entry, OTHER, LIFETIME_MS, never), None);
        assert_eq!(macs(&mut entry, OTHER, LIFETIME_MS, || None), None);
        assert_eq!(macs(&mut entry, OTHER, LIFETIME_MS, never), None);
    }
}
