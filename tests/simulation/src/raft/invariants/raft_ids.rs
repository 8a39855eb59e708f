//! A raft id stands for one manager on one disk, for ever: it is never given twice, and never comes
//! back once it has left. This is about Raft's membership; the shared `members` checks the store.
//!
//! Source: issue "Cluster life cycle", membership: "a raft id is never used twice"; a manager that
//! came back empty under its old id would vote twice in a term (Ongaro, PhD thesis, 2014, chapter
//! 11, "loses its disk").

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;

use super::{Event, Invariant, once};

/// Who has each id, who is a member now, and who was.
#[derive(Default)]
pub(super) struct RaftIds {
    holders: BTreeMap<u64, String>,
    members: BTreeSet<u64>,
    gone: BTreeSet<u64>,
}

impl Invariant for RaftIds {
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String> {
        let Event::Chosen { entry, .. } = event else { return Ok(()) };
        let EntryPayload::Membership(membership) = &entry.payload else { return Ok(()) };
        for (id, peer) in membership.nodes() {
            once(&mut self.holders, *id, peer.addr.clone())
                .map_err(|(first, second)| format!("raft id {id} is at {first} and {second}"))?;
        }
        let members: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let back: Vec<_> = members.intersection(&self.gone).copied().collect();
        self.gone.extend(self.members.difference(&members));
        self.members = members;
        if back.is_empty() { Ok(()) } else { Err(format!("raft ids {back:?} came back")) }
    }
}
