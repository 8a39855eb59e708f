//! The flow table: a set-associative array that all CPUs update without a lock.
//!
//! A keyed hash gives a flow its set, a tag, and a *home* among the set's 15 entries, called ways.
//! A lookup reads the home entry and the set's headers at once, so most cost one memory latency.
//!
//! A new flow takes a free way, or the least valuable one (`victim.rs`). A live flow is never
//! evicted: where a set is full of those, one goes to the *overflow maps*, two hash maps. The set
//! notes that, so that misses in all other sets need no hash lookup.
//!
//! * A writer of a whole entry *hides* it by compare-and-swap of its header, which excludes other
//!   writers, and publishes it the same way. If the key is then in another way too, it withdraws.
//! * All that changes during a flow's life is in one word, which is updated by compare-and-swap.
//! * A reader checks that the header is the same before and after its copy.
//!
//! This module decides. Memory and overflow maps belong to whoever implements [`Storage`].

mod entry;
mod header;
mod overflow;
mod set;
#[cfg(not(target_arch = "bpf"))]
mod shared;
mod victim;
mod ways;

pub use self::entry::Change;
use self::entry::{STATE, key_words, load, state_in, with_state};
use self::header::Class;
pub use self::header::{Header, Tick};
pub use self::overflow::{OverflowMap, Storage};
pub use self::set::{Set, Way};
#[cfg(not(target_arch = "bpf"))]
pub use self::shared::SharedSet;
use self::ways::{Ways, is_less};
use crate::{
    abi::{Flow, FlowKey, FlowShape, WAYS},
    conntrack::flow::{is_same, is_udp},
    conntrack::state::FlowState,
    hash::round,
    word::Word as _,
};

/// How often a write is tried that ends in [`Written::Contended`].
pub const ATTEMPTS: u32 = 4;
/// How many entries with its tag a lookup compares. One set in 10^13 has more.
const SAME_TAG_MAX: u32 = 5;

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
        for (word, [a, b]) in key_words(key).into_iter().zip(&shape.seeds) {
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

/// The result of a lookup in a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The flow is nowhere, not even under an alternate port.
    Missing,
    /// It was copied.
    Found,
    /// A longer search may find it.
    Unsure,
}

/// The result of one attempt to write a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// It is written.
    Done,
    /// Another CPU wrote at the same moment: try again.
    Contended,
    /// It is, or belongs, in the overflow maps.
    Overflow,
    /// Another open connection has the key, the flow to be changed is gone, or there is no room
    /// for it as an open connection.
    Refused,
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
    /// Looks the flow up for a packet, which renews it. It reads only one entry.
    #[inline(always)]
    pub fn probe(&self, shape: &FlowShape, into: &mut Flow) -> Lookup {
        let mut way = self.fetch_home();
        if self.set.header(way).tag() != self.place.tag() {
            let Some(other) = self.tagged().pop::<S>() else { return self.elsewhere(shape) };
            way = other;
        }
        let Some(header) = self.read(way, into) else { return Lookup::Unsure };
        if self.aged(header, || S::reread(into).state()).is_some() {
            return Lookup::Unsure;
        }
        self.renew(way, header)
    }

    /// The same in the whole set: after [`Lookup::Unsure`], only the overflow maps are left.
    #[inline(always)]
    pub fn touch(&self, shape: &FlowShape, into: &mut Flow) -> Lookup {
        let Some((way, header)) = self.find(into) else { return self.elsewhere(shape) };
        let way = Way::opaque::<S>(way.0);
        let word = &self.set.entry(way).0[STATE];
        let old = word.get();
        let Some(state) = self.aged(header, || state_in(old)) else {
            return self.renew(way, header);
        };
        let new = S::opaque(with_state(old, state));
        // The first swap shows that the entry is still this flow's. If the second fails, a datagram
        // has renewed the timestamp.
        if self.set.replace(way, header, header.renewed(self.now)) && word.replace(old, new) {
            into.task_end = state_in(new).to_bytes()[1];
        }
        Lookup::Found
    }

    /// Copies the flow without a write, and gives its way and header.
    #[inline(always)]
    pub fn find(&self, into: &mut Flow) -> Option<(Way, Header)> {
        self.fetch_home();
        let way = self.locate(self.tagged())?;
        // Again if another CPU has just renewed or classified it.
        for _ in 0..ATTEMPTS {
            let way = Way::opaque::<S>(way.0);
            if let Some(header) = self.read(way, into) {
                return Some((way, header));
            }
        }
        None
    }

    /// Stores the flow, unless another open connection has its key.
    ///
    /// * `there` - scratch memory.
    #[inline(always)]
    pub fn store(&self, flow: &Flow, there: &mut Flow) -> Written {
        let chosen = if let Some(way) = self.locate(self.tagged()) {
            let Some(header) = self.read(way, there) else { return Written::Contended };
            let there = S::reread(there);
            if is_same(there, flow) {
                return self.commit(way, header, Change::between(there, flow));
            }
            if !there.state().has_ended() && !is_udp(S::reread(self.key)) {
                return Written::Refused;
            }
            Some((way, header))
        } else {
            victim::choose(self.set, self.home(), self.now)
        };
        let Some((way, header)) = chosen else { return Written::Overflow };
        let hidden = Header::new(Class::Tcp, 0, self.now);
        if !self.set.replace(way, header, hidden) {
            return Written::Contended;
        }
        entry::write(self.set, way, S::reread(self.key), S::reread(flow));
        let published = self.header_of(Class::of(S::reread(self.key), S::reread(flow).state()));
        self.set.replace(way, hidden, published);
        // Of two CPUs that store one key at once, at least one sees the other's entry here.
        if self.locate(self.tagged().without(way)).is_none() {
            return Written::Done;
        }
        self.set.replace(way, published, Header::FREE);
        Written::Contended
    }

    /// Applies a change. If the flow was not as it expects, `known` has a new copy.
    ///
    /// * `there` - scratch memory: an entry that is read may have become another flow's.
    #[inline(always)]
    pub fn update(&self, change: Change, known: &mut Flow, there: &mut Flow) -> Written {
        let Some(way) = self.locate(self.tagged()) else { return Written::Overflow };
        let Some(header) = self.read(way, there) else { return Written::Contended };
        *known = *S::reread(there);
        self.commit(way, header, change)
    }

    /// After [`Self::store`] has overflowed, frees a way for an open connection by moving the entry
    /// that expires first to the overflow maps. Else connections whose ends have vanished would
    /// keep the sets from all others. False if no way was freed.
    ///
    /// * `spill` - copies an entry to the overflow maps; false if that fails.
    #[inline(always)]
    pub fn make_room(&self, flow: &Flow, spill: impl FnOnce(&S, Way) -> bool) -> bool {
        if is_weak(self.key, flow) {
            return false;
        }
        let way = victim::first_to_expire(self.set, self.now);
        let header = self.set.header(way);
        header.tag() != 0 && spill(self.set, way) && self.set.replace(way, header, Header::FREE)
    }

    /// Where the flow is if its set does not have it.
    #[inline(always)]
    pub fn elsewhere(&self, shape: &FlowShape) -> Lookup {
        let is_possible =
            self.now.0 < self.set.overflow_until().get() || self.now.0 < shape.overflow_until;
        if is_possible { Lookup::Unsure } else { Lookup::Missing }
    }

    /// Replaces the state word of the flow's entry, and gives the entry its class.
    #[inline(always)]
    fn commit(&self, way: Way, header: Header, Change { old, new }: Change) -> Written {
        // In the highest class, the entry does not become another flow's meanwhile.
        let pinned = self.header_of(Class::Tcp);
        if header != pinned && !self.set.replace(way, header, pinned) {
            return Written::Contended;
        }
        let is_done = self.set.entry(way).0[STATE].replace(old, new);
        // Until class and state agree: the flow's other direction may change the state between the
        // load and the swap, and find nothing to classify.
        let _ = self.classify(way) || self.classify(way) || self.classify(way);
        if is_done { Written::Done } else { Written::Contended }
    }

    /// Whether an entry has the class of its state, or is another flow's. Else it tries to set it.
    #[inline(always)]
    fn classify(&self, way: Way) -> bool {
        let old = self.set.header(way);
        let word = self.set.entry(S::after(way, old.0.into())).0[STATE].get();
        let new = self.header_of(Class::of(S::reread(self.key), state_in(word)));
        let is_settled = old == new || old.tag() != new.tag();
        if !is_settled {
            self.set.replace(way, old, new);
        }
        is_settled
    }

    /// Which of these ways has the key. Only [`Self::read`] makes sure.
    #[inline(always)]
    fn locate(&self, mut ways: Ways) -> Option<Way> {
        for _ in 0..SAME_TAG_MAX {
            let way = ways.pop::<S>()?;
            if self.differences(way) == 0 {
                return Some(way);
            }
        }
        None
    }

    /// Zero if an entry has the key. Word by word, or the compiler would load all and spill them.
    #[inline(always)]
    fn differences(&self, way: Way) -> u64 {
        let mut differences = 0;
        for (at, held) in self.set.entry(way).1.iter().enumerate() {
            differences = S::opaque(differences | held.get() ^ key_words(S::reread(self.key))[at]);
        }
        differences
    }

    /// Copies an entry, and gives its header if it is the flow's and that has not changed.
    #[inline(always)]
    fn read(&self, way: Way, into: &mut Flow) -> Option<Header> {
        let header = self.set.header(way);
        let way = S::after(way, header.0.into());
        let differences = self.differences(way);
        let loaded = load(self.set.entry(way).0, into);
        let again = self.set.header(S::after(way, differences | loaded));
        (again == header && differences == 0 && header.tag() == self.place.tag()).then_some(header)
    }

    /// The state that a UDP flow must [get](FlowState::aged) before its header is renewed.
    #[inline(always)]
    fn aged(&self, header: Header, state: impl FnOnce() -> FlowState) -> Option<FlowState> {
        if header.renewed(self.now) == header || !is_udp(S::reread(self.key)) {
            return None;
        }
        let (now, unseen) = (Tick(self.now.0 + 1).seconds(), header.age(self.now).seconds());
        let state = state();
        Some(state.aged(now, unseen)).filter(|aged| *aged != state)
    }

    #[inline(always)]
    fn renew(&self, way: Way, header: Header) -> Lookup {
        let renewed = header.renewed(self.now);
        if renewed != header {
            // Whoever changed it meanwhile has renewed or evicted it.
            self.set.replace(way, header, renewed);
        }
        Lookup::Found
    }

    /// The ways that have the key's tag.
    #[inline(always)]
    fn tagged(&self) -> Ways {
        let mut ways = Ways::NONE;
        for way in Way::all() {
            let differences = self.set.header(way).tag() ^ self.place.tag();
            ways.0 = ways.0 << 1 | u32::from(is_less::<S>(differences, 1));
        }
        ways
    }

    /// The home way. It loads that entry's cache line, so that it arrives with the headers.
    #[inline(always)]
    fn fetch_home(&self) -> Way {
        let home = self.home();
        self.set.entry(home).0[STATE].get();
        home
    }

    #[inline(always)]
    fn home(&self) -> Way {
        Way::opaque::<S>(1 + (((self.place.0 & 0xffff) as u32 * WAYS) >> 16))
    }

    #[inline(always)]
    const fn header_of(&self, class: Class) -> Header {
        Header::new(class, self.place.tag(), self.now)
    }
}

/// Notes that a flow of this set is in use in the overflow maps, or under an alternate port.
#[inline(always)]
pub fn keep_overflow<S: Set>(set: &S, now: Tick) {
    if set.overflow_until().get() < now.overflow_until() {
        set.overflow_until().set(now.overflow_until());
    }
}

/// Whether an overflowed flow is kept apart from open connections, so that it evicts none.
#[inline(always)]
#[must_use]
pub fn is_weak(key: &FlowKey, flow: &Flow) -> bool {
    Class::of(key, flow.state()) != Class::Tcp
}
