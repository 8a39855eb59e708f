//! The role trait: a turn in every step, and news of what was written.
//!
//! A role is one part of what a leader decides, for example the scheduler. It remembers what it
//! needs from the store and hears what was touched since its last turn, so a turn costs what
//! changed, not what exists. [`crate::roles`] lists all roles in the order of their turns.

use std::collections::BTreeSet;
use std::fmt::Debug;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;

use crate::draft::{Draft, Touched};
use crate::log::LogLine;
use crate::refusal::Refusal;
use crate::store::Store;

/// One part of what a leader decides.
pub(crate) trait Role: Debug + Send + Sync {
    /// Forgets what the role remembers and reads the whole store. Called when the leader is new, a
    /// batch was lost, or somebody else wrote.
    fn reset(&mut self, store: &Store);

    /// Writes into the draft what follows from the news, as far as the batch has room.
    ///
    /// * `news` - the objects touched since the role's last turn began, its own writes among them.
    fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        context: &mut StepContext<'_>,
    );

    /// Whether work is left that did not fit in the batch. If so, the next step follows at once.
    fn has_more(&self) -> bool {
        false
    }

    /// When the role must have a turn even if nothing changes.
    fn deadline(&self) -> Option<Timestamp> {
        None
    }
}

/// What the roles of one step share, beside the draft.
pub(crate) struct StepContext<'a> {
    /// Makes the ids of new objects.
    pub(crate) ids: &'a mut IdSource,
    /// Raft index that the kernels of all ready nodes hold. The dispatcher sets it, in the first
    /// turn.
    pub(crate) held_by_all: u64,
    /// Sessions to end, and why.
    pub(crate) closed: Vec<(String, Refusal)>,
    /// The managers may be cut off, or the leader is new: silent nodes may be well. The dispatcher
    /// sets it.
    pub(crate) is_in_doubt: bool,
    /// A planted fault: the scheduler places tasks as if they had no volumes.
    #[cfg(feature = "planted-faults")]
    pub(crate) ignores_volumes: bool,
    /// Lines for the leader's log that do not follow from the batch.
    pub(crate) log: Vec<LogLine>,
}

impl<'a> StepContext<'a> {
    pub(crate) fn new(ids: &'a mut IdSource) -> Self {
        Self {
            ids,
            held_by_all: 0,
            closed: Vec::new(),
            is_in_doubt: false,
            #[cfg(feature = "planted-faults")]
            ignores_volumes: false,
            log: Vec::new(),
        }
    }
}

/// A role with the news that it has not heard yet.
#[derive(Debug)]
pub(crate) struct Seat<R: Role + ?Sized> {
    /// What earlier steps touched after the role's last turn.
    unseen: BTreeSet<Touched>,
    /// How much of this step's journal the role has heard.
    seen: usize,
    pub(crate) role: R,
}

impl<R: Role> Seat<R> {
    pub(crate) fn new(role: R) -> Self {
        Self { unseen: BTreeSet::new(), seen: 0, role }
    }
}

impl<R: Role + ?Sized> Seat<R> {
    pub(crate) fn reset(&mut self, store: &Store) {
        self.unseen.clear();
        self.role.reset(store);
    }

    /// Gives the role a turn, with all news since its last one.
    pub(crate) fn take_turn(&mut self, draft: &mut Draft<'_>, context: &mut StepContext<'_>) {
        let mut news = std::mem::take(&mut self.unseen);
        news.extend(draft.touched_since(self.seen).iter().copied());
        self.seen = draft.touches();
        self.role.step(draft, &news, context);
    }

    /// The step ends: what the role has not heard waits for its turn in the next one.
    pub(crate) fn end_step(&mut self, draft: &Draft<'_>) {
        self.unseen.extend(draft.touched_since(self.seen).iter().copied());
        self.seen = 0;
    }

    /// Whether the role needs another step at once.
    pub(crate) fn has_more(&self) -> bool {
        !self.unseen.is_empty() || self.role.has_more()
    }
}
