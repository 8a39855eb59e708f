//! The overflow maps, for flows whose set is full.
//!
//! Nothing evicts an open connection. While their map is full, a connection that would need it is
//! refused: at its SYN, or at the end of its handshake if others have taken the room since.

use super::set::Set;
use super::{
    Access, Place, Tick, Written,
    entry::{self, Change, STATE, load},
    is_weak, keep_overflow,
};
use crate::{
    abi::{Flow, FlowEntry, FlowKey, FlowShape, UNCONFIRMED},
    conntrack::flow::is_udp,
    word::Word as _,
};

/// One of the two hash maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverflowMap {
    /// For open connections. An insertion fails when it is full.
    Open,
    /// For all other flows, which are evicted in LRU order.
    Weak,
}

/// The memory of a whole flow table.
pub trait Storage {
    /// One of its sets.
    type Set: Set;

    /// How keys map to sets.
    fn shape(&self) -> Option<&FlowShape>;

    /// The set of an index.
    fn set(&self, index: u32) -> Option<&Self::Set>;

    /// The time.
    fn tick(&self) -> Tick;

    /// The words of a value in an overflow map.
    fn get(&self, map: OverflowMap, key: &FlowKey) -> Option<&[<Self::Set as Set>::Word; 3]>;

    /// Inserts or replaces an entry; false if that fails.
    fn insert(&self, map: OverflowMap, entry: &FlowEntry) -> bool;

    /// Removes an entry.
    fn remove(&self, map: OverflowMap, key: &FlowKey);

    /// A key in its set; `None` while the sets are not in use.
    #[inline(always)]
    fn access<'a>(&'a self, key: &'a FlowKey) -> Option<(Access<'a, Self::Set>, &'a FlowShape)> {
        let now = self.tick();
        let shape = self.shape()?;
        let place = Place::of(key, shape);
        Some((Access { set: self.set(place.set(shape)?)?, key, place, now }, shape))
    }

    /// Notes that a flow of the key's set is overflowed, or has an alternate port.
    #[inline(always)]
    fn note_elsewhere(&self, key: &FlowKey) {
        if let Some((Access { set, now, .. }, _)) = self.access(key) {
            keep_overflow(set, now);
        }
    }

    /// The words of an overflowed flow.
    #[inline(always)]
    fn overflowed(&self, key: &FlowKey) -> Option<&[<Self::Set as Set>::Word; 3]> {
        self.get(OverflowMap::Open, key).or_else(|| self.get(OverflowMap::Weak, key))
    }

    /// Fills in the value of an entry; false if its key has not overflowed.
    #[inline(always)]
    fn find_overflowed(&self, entry: &mut FlowEntry) -> bool {
        let Some(value) = self.overflowed(&entry.key) else { return false };
        load(value, &mut entry.flow);
        self.note_elsewhere(&entry.key);
        true
    }

    /// Puts an entry into the overflow map of its class.
    #[inline(always)]
    fn spill(&self, entry: &FlowEntry) -> bool {
        if !is_weak(&entry.key, &entry.flow) {
            return self.insert(OverflowMap::Open, entry);
        }
        let is_stored = self.insert(OverflowMap::Weak, entry);
        self.remove(OverflowMap::Open, &entry.key);
        is_stored
    }

    /// See [`Access::make_room`].
    ///
    /// * `moved` - scratch memory.
    #[inline(always)]
    fn make_room(&self, key: &FlowKey, flow: &Flow, moved: &mut FlowEntry) -> bool {
        let Some((access, _)) = self.access(key) else { return false };
        keep_overflow(access.set, access.now);
        access.make_room(flow, |set, way| {
            entry::read(set, way, moved);
            self.spill(moved)
        })
    }

    /// The overflow maps' part of storing a flow.
    #[inline(always)]
    fn store_overflowed(&self, entry: &FlowEntry, is_in_set: bool) -> bool {
        if is_in_set {
            // An older copy would come back when this one is evicted.
            self.remove(OverflowMap::Open, &entry.key);
            self.remove(OverflowMap::Weak, &entry.key);
            return true;
        }
        // Only an insertion tells whether there is room. `spill` removes it again.
        let is_handshake = entry.flow.state().has(UNCONFIRMED) && !is_udp(&entry.key);
        if is_handshake && !self.insert(OverflowMap::Open, entry) {
            return false;
        }
        self.note_elsewhere(&entry.key);
        self.spill(entry)
    }

    /// As [`Access::update`]; the entry has the flow's new value afterwards. [`Written::Overflow`]
    /// means that it has become an open connection, which the caller should offer to its set.
    #[inline(always)]
    fn update_overflowed(&self, change: Change, entry: &mut FlowEntry) -> Written {
        let Some(value) = self.overflowed(&entry.key) else { return Written::Refused };
        let is_done = value[STATE].replace(change.old, change.new);
        load(value, &mut entry.flow);
        if !is_done {
            return Written::Contended;
        }
        let was_weak = is_weak(&entry.key, &entry.flow.with_state(entry::state_in(change.old)));
        if was_weak == is_weak(&entry.key, &entry.flow) {
            return Written::Done;
        }
        let has_moved = self.spill(entry);
        if was_weak && has_moved {
            self.remove(OverflowMap::Weak, &entry.key);
            return Written::Overflow;
        }
        if was_weak {
            value[STATE].replace(change.new, change.old);
            return Written::Refused;
        }
        Written::Done
    }
}
