//! A leader that was replaced writes nothing more: what is committed in a term was made by the loop
//! of that term's leader, and terms in the log only grow.
//!
//! Source: ARCHITECTURE.md, invariant 2 (the leader is the single writer); Ongaro and Ousterhout
//! 2014, section 5.4.2 (a term's entries are its leader's).

use std::collections::BTreeSet;

use openraft::EntryPayload;
use prost::Message;

use super::{Event, Invariant};
use crate::raft::trace::fnv;
use crate::raft::types::term_of;

/// Term of the newest committed entry, and what each term's loop proposed.
#[derive(Default)]
pub(super) struct StaleLeader {
    term: u64,
    /// Term, and the hash of the batch.
    proposed: BTreeSet<(u64, u64)>,
}

impl Invariant for StaleLeader {
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String> {
        if let Event::Proposed { term, batch, .. } = event {
            self.proposed.insert((*term, fnv(&batch.encode_to_vec())));
        }
        let Event::Chosen { entry, .. } = event else { return Ok(()) };
        let term = term_of(&entry.log_id);
        let before = std::mem::replace(&mut self.term, term);
        if term < before {
            return Err(format!("{} follows an entry of term {before}", entry.log_id));
        }
        let EntryPayload::Normal(proposal) = &entry.payload else { return Ok(()) };
        if self.proposed.contains(&(term, fnv(&proposal.0.encode_to_vec()))) {
            return Ok(());
        }
        Err(format!("{} was not made by the leader's loop of its term", entry.log_id))
    }
}
