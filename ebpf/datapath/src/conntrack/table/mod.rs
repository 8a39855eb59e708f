//! The flow table: a set-associative array that all CPUs update without a lock.
//!
//! A keyed hash gives a flow its set, a tag, and a *home* among the set's 15 entries, called ways.
//! A lookup reads the home entry and the set's headers at once, so most cost one memory latency.
//!
//! A new flow takes a free way, or the least valuable one (`victim.rs`). A live flow is never
//! evicted: where a set is full of those, one goes to the *overflow maps*, two LRU hash maps. The
//! set notes that, so that misses in all other sets need no hash lookup.
//!
//! A writer first makes an entry unevictable by compare-and-swap of its header, then writes it,
//! then gives the header its final value. An entry that gets another key is hidden meanwhile.
//!
//! This module decides. Memory and overflow maps belong to whoever implements [`Set`].

mod header;
#[cfg(not(target_arch = "bpf"))]
mod shared;
mod victim;
mod ways;

use self::header::Class;
pub use self::header::{Header, Tick};
#[cfg(not(target_arch = "bpf"))]
pub use self::shared::SharedSet;
pub use self::ways::Way;
use self::ways::{Ways, is_less};
use crate::{
    abi::{Flow, FlowKey, FlowShape, WAYS},
    hash::{halves, round},
    wire::ip::Side,
};

/// How often a writer tries when another CPU changes the same header at the same moment.
const ATTEMPTS: u32 = 3;

/// The memory of one [`FlowSet`](crate::abi::FlowSet), which other CPUs use at the same time.
pub trait Set {
    /// Reads a header.
    fn header(&self, way: Way) -> Header;

    /// Compare-and-swap of a header, with a full memory barrier; false if it was not `old`.
    fn replace(&self, way: Way, old: Header, new: Header) -> bool;

    /// Whether an entry has this key.
    fn holds(&self, way: Way, key: &FlowKey) -> bool;

    /// An entry's value.
    fn flow(&self, way: Way) -> Flow;

    /// Writes an entry's key.
    fn put_key(&self, way: Way, key: &FlowKey);

    /// Writes an entry's value.
    fn put_flow(&self, way: Way, flow: &Flow);

    /// Writes the byte of one end of an entry's value, and no other.
    fn put_end(&self, way: Way, side: Side, how: u8);

    /// Reads [`FlowSet::overflow_until`](crate::abi::FlowSet::overflow_until).
    fn overflow_until(&self) -> u32;

    /// Writes it.
    fn put_overflow_until(&self, tick: u32);

    /// The same value, which the optimiser cannot see through.
    #[inline(always)]
    #[must_use]
    fn opaque(value: u64) -> u64 {
        value
    }
}

/// A key as it lies in memory.
#[inline(always)]
fn words(key: &FlowKey) -> [u64; 5] {
    let ([a, b], [c, d]) = (halves(&key.client), halves(&key.task));
    let ports = u64::from(key.client_port) | u64::from(key.task_port) << 16;
    [a, b, c, d, ports | u64::from(key.protocol) << 32]
}

/// The hash of a key.
#[derive(Clone, Copy, Debug)]
pub struct Place(u64);

impl Place {
    /// Pair-multiply-shift (Thorup, "High Speed Hashing for Integers and Strings", 2015). It is
    /// universal, so that a client cannot choose keys that share a set.
    #[inline(always)]
    #[must_use]
    pub fn of(key: &FlowKey, shape: &FlowShape) -> Self {
        let mut sum = 0_u64;
        for (word, [a, b]) in words(key).into_iter().zip(&shape.seeds) {
            let product =
                a.wrapping_add(word >> 32).wrapping_mul(b.wrapping_add(word & 0xffff_ffff));
            sum = sum.wrapping_add(product);
        }
        Self(round(sum ^ sum >> 32, 0))
    }

    /// The index of its set; `None` while the sets are not in use.
    #[inline(always)]
    #[must_use]
    pub const fn set(self, shape: &FlowShape) -> Option<u32> {
        if shape.sets == 0 {
            None
        } else {
            Some((((self.0 >> 32) * shape.sets as u64) >> 32) as u32)
        }
    }

    /// Never zero.
    #[inline(always)]
    const fn tag(self) -> u32 {
        const TAGS: u32 = (1 << Header::TAG_BITS) - 1;
        1 + (((self.0 >> 16 & 0xffff) as u32 * TAGS) >> 16)
    }
}

/// Where a flow is, or has been put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// In this way of its set.
    Way(Way),
    /// In the overflow maps, if anywhere.
    Overflow,
    /// Nowhere.
    Missing,
}

/// One key in its set, at one moment.
#[derive(Debug)]
pub struct Access<'a, S> {
    /// The set that [`Place::set`] names.
    pub set: &'a S,
    /// The key.
    pub key: &'a FlowKey,
    /// Its hash.
    pub place: Place,
    /// The time.
    pub now: Tick,
}

impl<S: Set> Access<'_, S> {
    /// Looks the flow up for a packet, which renews it.
    #[inline(always)]
    pub fn touch(&self, shape: &FlowShape) -> Location {
        let Some((way, header)) = self.find() else { return self.elsewhere(shape) };
        let renewed = header.renewed(self.now);
        if renewed != header {
            // Whoever changed it meanwhile has renewed or evicted it.
            self.set.replace(way, header, renewed);
        }
        Location::Way(way)
    }

    /// Stores the flow, in place of what its key had. Never [`Location::Missing`]. After
    /// [`Location::Overflow`], the caller stores it there.
    #[inline(always)]
    pub fn store(&self, flow: &Flow) -> Location {
        for _ in 0..ATTEMPTS {
            let attempt = self.anew();
            if let Some((way, header)) = attempt.find() {
                if attempt.lock(way, header) {
                    self.set.put_flow(way, flow);
                    return attempt.unlock(way, attempt.locked(), flow);
                }
            } else if let Some((way, header)) =
                victim::choose(self.set, attempt.home(), attempt.now)
            {
                let hidden = Header::new(Class::Tcp, 0, attempt.now);
                if self.set.replace(way, header, hidden) {
                    self.set.put_flow(way, flow);
                    self.set.put_key(way, self.key);
                    return attempt.unlock(way, hidden, flow);
                }
            } else {
                break;
            }
        }
        keep_overflow(self.set, self.now);
        Location::Overflow
    }

    /// After [`Self::store`] has overflowed, frees a way for an open connection by moving the entry
    /// that expires first to the overflow maps. Else connections whose ends have vanished would
    /// keep the sets from all others. False if no way was freed.
    ///
    /// * `spill` - copies an entry to the overflow maps; false if that fails.
    #[inline(always)]
    pub fn make_room(&self, flow: &Flow, spill: impl FnOnce(Way) -> bool) -> bool {
        if is_weak(self.key, flow) {
            return false;
        }
        let way = victim::first_to_expire(self.set, self.now);
        let header = self.set.header(way);
        header.tag() != 0 && spill(way) && self.set.replace(way, header, Header::FREE)
    }

    /// Notes how one end ended the flow. After [`Location::Overflow`], the caller does so there.
    #[inline(always)]
    pub fn end(&self, shape: &FlowShape, side: Side, how: u8) -> Location {
        for _ in 0..ATTEMPTS {
            let attempt = self.anew();
            let Some((way, header)) = attempt.find() else { break };
            if attempt.lock(way, header) {
                self.set.put_end(way, side, how);
                return attempt.unlock(way, attempt.locked(), &self.set.flow(way));
            }
        }
        self.elsewhere(shape)
    }

    /// Where the flow is if its set does not have it.
    #[inline(always)]
    pub fn elsewhere(&self, shape: &FlowShape) -> Location {
        let is_possible =
            self.now.0 < self.set.overflow_until() || self.now.0 < shape.overflow_until;
        if is_possible { Location::Overflow } else { Location::Missing }
    }

    /// The flow's way and its header, without a write.
    #[inline(always)]
    pub fn find(&self) -> Option<(Way, Header)> {
        let (home, tag) = (self.home(), self.place.tag());
        // The key before the tag, so that both cache lines are on their way at once. A new flow is
        // most likely written there, too.
        let header = self.set.header(home);
        if self.set.holds(home, self.key) && header.tag() == tag {
            return Some((home, header));
        }
        let mut ways = Ways::NONE;
        for way in Way::all() {
            ways.0 = ways.0 << 1 | u32::from(is_less::<S>(self.set.header(way).tag() ^ tag, 1));
        }
        for _ in 0..WAYS {
            let way = ways.pop::<S>()?;
            let header = self.set.header(way);
            if header.tag() == tag && self.set.holds(way, self.key) {
                return Some((way, header));
            }
        }
        None
    }

    #[inline(always)]
    fn home(&self) -> Way {
        Way::opaque::<S>(1 + (((self.place.0 & 0xffff) as u32 * WAYS) >> 16))
    }

    /// The same. Else the compiler computes all that a loop may need before it, on the stack.
    #[inline(always)]
    fn anew(&self) -> Self {
        let now = Tick((S::opaque(self.now.0.into()) & 0xffff_ffff) as u32);
        Self { place: Place(S::opaque(self.place.0)), now, ..*self }
    }

    /// The header of an entry that is being written: lookups find it, and nobody evicts it.
    #[inline(always)]
    const fn locked(&self) -> Header {
        Header::new(Class::Tcp, self.place.tag(), self.now)
    }

    #[inline(always)]
    fn lock(&self, way: Way, header: Header) -> bool {
        header == self.locked() || self.set.replace(way, header, self.locked())
    }

    #[inline(always)]
    fn unlock(&self, way: Way, locked: Header, flow: &Flow) -> Location {
        let header = Header::new(Class::of(self.key, flow), self.place.tag(), self.now);
        if header != locked {
            // It fails only if the flow's other end has written since, which has classified it.
            self.set.replace(way, locked, header);
        }
        Location::Way(way)
    }
}

/// Notes that a flow of this set is in use in the overflow maps, or under an alternate port.
#[inline(always)]
pub fn keep_overflow<S: Set>(set: &S, now: Tick) {
    if set.overflow_until() < now.overflow_until() {
        set.put_overflow_until(now.overflow_until());
    }
}

/// Whether an overflowed flow is kept apart from open connections, so that it evicts none.
#[inline(always)]
#[must_use]
pub fn is_weak(key: &FlowKey, flow: &Flow) -> bool {
    Class::of(key, flow) != Class::Tcp
}
