//! The invariants of Raft and of the managers around it, each in its own file with its source.
//!
//! The simulation reports what it does as [`Event`]s; the checker keeps what is needed to tell
//! whether a promise broke, and its own copy of the store, to which it applies each committed entry
//! once. Each commit also goes through the crate's shared invariants.

mod acknowledged;
mod election_safety;
mod healthy_tasks;
mod leader_append_only;
mod leader_completeness;
mod log_matching;
mod monotonic;
mod one_per_slot;
mod raft_ids;
mod stale_leader;
mod state_machine_safety;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use openraft::EntryPayload;
use parking_lot::Mutex;
use shoal_api::Batch;
use shoal_api::time::Timestamp;
use shoal_control::Store;

use super::types::{Entry, LogId, SnapshotMeta};
use crate::agent::Agent;
use crate::invariants::{self, Commit, Memory};

/// Something that the invariants look at.
pub(super) enum Event<'a> {
    /// A manager appended an entry to its log after `before`.
    Appended { raft_id: u64, entry: &'a Entry, before: Option<LogId> },
    /// A manager threw entries away, from this index on.
    Truncated { raft_id: u64, first_gone: u64, leads: bool },
    /// A manager was elected. `term_at`: the term of its log's entry; the outer `None` is purged.
    Leads { raft_id: u64, term: u64, term_at: &'a dyn Fn(u64) -> Option<Option<u64>> },
    /// A manager sent entries or heartbeats as the leader of a term.
    Acted { raft_id: u64, term: u64 },
    /// The leader's loop of a term proposed a batch. `troubled`: the hosts that its own did not
    /// reach a moment ago.
    Proposed { term: u64, batch: &'a Batch, troubled: &'a BTreeSet<u32> },
    /// A manager applied an entry.
    Applied { raft_id: u64, before: Option<LogId>, entry: &'a Entry },
    /// A manager's store refused the batch of an entry.
    Refused { index: u64, conflict: &'a str },
    /// A manager's store came from a snapshot.
    Restored { raft_id: u64, meta: &'a SnapshotMeta, store: &'a Store },
    /// An entry was applied for the first time by anyone; the store has it.
    Chosen { entry: &'a Entry, store: &'a Store },
    /// A caller was told by the leader of a term that the write at an index is stored.
    Acknowledged { raft_id: u64, term: u64, index: u64 },
    /// A reader got the store as of an index from a manager.
    Read { reader: u64, index: u64 },
    /// A manager's store once all is healed.
    Healed { raft_id: u64, store: &'a Store },
}

/// One promise.
trait Invariant: Send {
    /// # Errors
    /// How it broke.
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String>;
}

/// Looks at all that happens.
pub(super) struct Checker(Mutex<State>);

struct State {
    invariants: Vec<(&'static str, Box<dyn Invariant>)>,
    store: Store,
    memory: Memory,
    chosen: u64,
    broken: Vec<String>,
}

impl Checker {
    pub(super) fn new() -> Self {
        let invariants: Vec<(&'static str, Box<dyn Invariant>)> = vec![
            ("election safety", Box::<election_safety::ElectionSafety>::default()),
            ("leader append-only", Box::<leader_append_only::LeaderAppendOnly>::default()),
            ("log matching", Box::<log_matching::LogMatching>::default()),
            ("leader completeness", Box::<leader_completeness::LeaderCompleteness>::default()),
            ("state machine safety", Box::<state_machine_safety::StateMachineSafety>::default()),
            ("no acknowledged write lost", Box::<acknowledged::Acknowledged>::default()),
            ("no state goes backwards", Box::<monotonic::Monotonic>::default()),
            ("one task per slot", Box::new(one_per_slot::OnePerSlot)),
            ("no write by a stale leader", Box::<stale_leader::StaleLeader>::default()),
            ("raft ids are never reused", Box::<raft_ids::RaftIds>::default()),
            ("no healthy task is stopped", Box::<healthy_tasks::HealthyTasks>::default()),
        ];
        let (store, memory) = Default::default();
        Self(Mutex::new(State { invariants, store, memory, chosen: 0, broken: Vec::new() }))
    }

    pub(super) fn observe(&self, event: &Event<'_>) {
        let mut state = self.0.lock();
        state.ask(event);
        if let Event::Applied { entry, .. } = event {
            state.choose(entry);
        }
    }

    /// Checks the healed cluster, which has come to rest, with the agents of all its nodes.
    pub(super) fn at_rest(&self, agents: &[&Agent]) {
        let state = &mut *self.0.lock();
        // No task is waited for any more, whatever the clocks say.
        let broken = shared(|| invariants::at_rest(&state.store, agents, Timestamp(u64::MAX)));
        state.broken.extend(broken);
    }

    /// Something that no event tells.
    pub(super) fn complain(&self, what: String) {
        self.0.lock().broken.push(what);
    }

    /// What broke, oldest first.
    pub(super) fn broken(&self) -> Vec<String> {
        self.0.lock().broken.clone()
    }

    /// Index of the newest committed entry, as far as anyone applied it.
    pub(super) fn chosen(&self) -> u64 {
        self.0.lock().chosen
    }
}

impl State {
    fn ask(&mut self, event: &Event<'_>) {
        for (name, invariant) in &mut self.invariants {
            if let Err(how) = invariant.observe(event) {
                self.broken.push(format!("{name}: {how}"));
            }
        }
    }

    /// Entries are applied in order by each, so the first to apply one comes in order, too.
    fn choose(&mut self, entry: &Entry) {
        if entry.log_id.index != self.chosen + 1 && self.chosen != 0 {
            return;
        }
        self.chosen = entry.log_id.index;
        let mut store = std::mem::take(&mut self.store);
        if let EntryPayload::Normal(proposal) = &entry.payload {
            let (before, batch) = (store.clone(), &proposal.0);
            // A manager reports a batch that its store refuses.
            drop(store.apply(entry.log_id.index, batch));
            let commit = Commit::of(&before, &store, batch, Timestamp(batch.now_ns));
            self.broken.extend(shared(|| invariants::committed(&commit, &mut self.memory)));
        }
        self.ask(&Event::Chosen { entry, store: &store });
        self.store = store;
    }
}

/// Runs shared invariants, and returns the message of one that is broken. The run must go on, so
/// that its trace is reported.
fn shared(check: impl FnOnce()) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(check)).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or_default();
    Some(format!("control plane: {text}"))
}

/// What was once said of something may not be said otherwise later.
fn once<K: Ord, V: PartialEq + std::fmt::Debug>(
    known: &mut BTreeMap<K, V>,
    key: K,
    value: V,
) -> Result<(), (String, String)> {
    match known.get(&key) {
        Some(before) if *before != value => Err((format!("{before:?}"), format!("{value:?}"))),
        _ => {
            known.insert(key, value);
            Ok(())
        }
    }
}
