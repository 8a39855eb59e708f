//! Chooses the entry that a new flow replaces.

use super::{
    header::{Class, Header, LONGEST, Tick},
    set::{Set, Way},
    ways::{Ways, is_less},
};

/// Entries that ended or are unconfirmed, and have not expired, are evicted only where a set has so
/// many. With fewer, each new flow would evict the handshake before it.
const CHEAP_MIN: u32 = 4;

/// More ticks than any live entry has left. One is added for a CPU whose reading of the clock is
/// older than the entry's last packet.
const EXPIRED: u32 = LONGEST + 2;

/// The entry to replace; `None` if the flow belongs in the overflow maps.
///
/// * `home` - preferred among equals, because lookups try it first.
#[inline(always)]
pub(super) fn choose<S: Set>(set: &S, home: Way, now: Tick) -> Option<(Way, Header)> {
    let header = set.header(home);
    if header == Header::FREE
        || header.class() == Class::Ended as u32 && header.remaining(now) >= EXPIRED
    {
        return Some((home, header));
    }
    let mut masks = 0;
    for way in Way::all() {
        masks = masks << 1 | properties::<S>(set.header(way), now);
    }
    let mask = |property: u32| (masks >> (16 * property) & 0x7fff) as u32;
    let (free, expired, odd, live) = (mask(0), mask(1), mask(2), mask(3));
    let cheap = !live & 0x7fff;
    let ended = cheap & !odd;
    let candidates = if free | expired & ended != 0 {
        free | expired & ended
    } else if expired & cheap != 0 {
        expired & cheap
    } else if expired != 0 {
        expired
    } else if cheap.count_ones() < CHEAP_MIN {
        return None;
    } else if ended != 0 {
        ended
    } else {
        cheap
    };
    // Starting at the home spreads evictions over the set.
    let way = Ways(candidates).up_to(home).pop::<S>()?;
    // Another CPU may have put a live flow there since the masks were made. That is contention, not
    // overflow: the caller's swap from `FREE` fails, and it tries again.
    let header = set.header(way);
    let is_victim = header.class() <= Class::Unconfirmed as u32 || header.remaining(now) >= EXPIRED;
    Some((way, if is_victim { header } else { Header::FREE }))
}

/// One bit in each quarter: the entry is free, it has expired, and the two bits of its class.
#[inline(always)]
fn properties<S: Set>(header: Header, now: Tick) -> u64 {
    let is_less = |a, b| u64::from(is_less::<S>(a, b));
    let class = u64::from(header.class());
    is_less(header.0, 1)
        | is_less(EXPIRED - 1, header.remaining(now)) << 16
        | (class & 1) << 32
        | (class & 2) << 47
}

/// The entry that expires first.
#[inline(always)]
pub(super) fn first_to_expire<S: Set>(set: &S, now: Tick) -> Way {
    let mut least = u32::MAX;
    for way in Way::all() {
        let own = set.header(way).remaining(now) << 4 | way.0;
        least = least.wrapping_sub(u32::from(is_less::<S>(own, least)) * least.wrapping_sub(own));
    }
    Way::opaque::<S>(least)
}
