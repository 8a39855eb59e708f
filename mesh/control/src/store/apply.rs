//! Applies one batch of changes: all of them, or none.
//!
//! A batch is judged by its result, not by its order. First every changed object gives up its
//! claims, then the new versions take theirs. So a port can pass from one service to another in one
//! batch.

use std::sync::Arc;

use shoal_api::features::ManagerLevel as _;
use shoal_api::{Batch, Change, Kind, Meta, TaskState, change};

use super::claims;
use super::{Claim, Store, Stored, Written};
use crate::id::Id;

/// Why a batch is not valid. Nothing of it was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum Conflict {
    /// Somebody wrote the object since the writer read it. Docker's text is "update out of
    /// sequence".
    #[error("{kind:?} {id} is at version {stored}, not {seen}")]
    Version {
        kind: Kind,
        id: String,
        /// Version that the writer read; 0 for a new object.
        seen: u64,
        /// Stored version; 0 if there is none.
        stored: u64,
    },
    /// The batch changes one object twice.
    #[error("{kind:?} {id} is changed twice in one batch")]
    Twice { kind: Kind, id: String },
    /// A name, number, port or address would belong to two objects.
    #[error("{claim} of {id} belongs to {holder}")]
    Taken {
        /// What both would have.
        claim: Claim,
        /// Who wants it.
        id: String,
        /// Who has it.
        holder: String,
    },
    /// A task's state or desired state would go back.
    #[error("task {id} would regress from {which} {from} to {to}")]
    StateBack {
        id: String,
        /// `state` or `desired state`.
        which: &'static str,
        /// As stored.
        from: &'static str,
        /// As asked for.
        to: &'static str,
    },
    /// A task would move to another node.
    #[error("task {id} would move from node {from} to {to:?}")]
    Moved {
        id: String,
        /// As stored.
        from: String,
        /// As asked for.
        to: String,
    },
    /// The id is too long for the store's keys.
    #[error("an id of {length} bytes is too long")]
    IdTooLong {
        /// Length of the id.
        length: usize,
    },
    /// The change has no object or no id. A batch of a newer release never gets this far: managers
    /// refuse to decode it.
    #[error("a change has an object type that is unknown to this release")]
    Unknown,
}

impl Store {
    /// Applies a batch at a Raft index and returns what changed. The index becomes the version of
    /// the objects, and the batch's time their `created_at` or `updated_at`.
    ///
    /// # Errors
    /// The first [`Conflict`] found. The store is unchanged then.
    pub fn apply(&mut self, index: u64, batch: &Batch) -> Result<Vec<Written>, Conflict> {
        self.take_in(index, batch.clone())
    }

    /// As [`apply`](Self::apply), without copying the batch's objects.
    ///
    /// # Errors
    /// The first [`Conflict`] found. The store is unchanged then.
    pub fn take_in(&mut self, index: u64, batch: Batch) -> Result<Vec<Written>, Conflict> {
        debug_assert_eq!(self.staged_len(), 0, "a draft is never applied to");
        let level = batch.manager_level();
        let Batch { now_ns, rewound_from_ns, .. } = batch;
        match self.stage_batch(index, batch) {
            Ok(written) => {
                self.settle();
                self.index = index;
                self.required_level = self.required_level.max(level);
                if rewound_from_ns > now_ns {
                    self.rewind(rewound_from_ns, now_ns);
                }
                Ok(written)
            }
            Err(conflict) => {
                self.unstage();
                Err(conflict)
            }
        }
    }

    fn stage_batch(&mut self, index: u64, batch: Batch) -> Result<Vec<Written>, Conflict> {
        let now_ns = batch.now_ns;
        let mut written = Vec::with_capacity(batch.changes.len());
        for change in batch.changes {
            let (kind, id, version, new) = target(change)?;
            if self.is_staged(kind, &id) {
                return Err(Conflict::Twice { kind, id: id.to_string() });
            }
            let removes = new.is_none();
            let old = self.stored_at(kind, &id);
            let stored = old.as_ref().map_or(0, Stored::version);
            if stored != version || (removes && old.is_none()) {
                let id = id.to_string();
                return Err(Conflict::Version { kind, id, seen: version, stored });
            }
            let mut new = new.map(|new| stamped(new, old.as_ref(), index, now_ns));
            self.share_spec(old.as_ref(), new.as_mut());
            check_growth(old.as_ref(), new.as_ref())?;
            self.exchange(kind, id, old.as_ref(), new.clone());
            let [old, new] = [old, new].map(|object| object.map(Stored::for_events));
            written.push(Written { old, new });
        }
        let changes_claims = |it: &&Written| !claims::are_same(it.old.as_ref(), it.new.as_ref());
        for change in written.iter().filter(changes_claims) {
            if let Some(old) = &change.old {
                self.release(old.key(), old);
            }
        }
        for change in written.iter().filter(changes_claims) {
            let Some(new) = &change.new else { continue };
            if let Some((claim, holder)) = self.claim(new.key(), new) {
                let (id, holder) = (new.id().to_owned(), holder.to_string());
                return Err(Conflict::Taken { claim, id, holder });
            }
        }
        Ok(written)
    }
}

impl Store {
    /// Replaces a task's spec by the equal one that its older version or its service has in memory,
    /// so that both share it.
    pub(super) fn share_spec(&self, old: Option<&Stored>, new: Option<&mut Stored>) {
        let Some(Stored::Task(task)) = new else { return };
        let known = match old {
            Some(Stored::Task(old)) => old.spec.as_ref(),
            _ => {
                let service = self.service(&task.service_id);
                service.and_then(|service| service.spec.as_ref()?.task.as_ref())
            }
        };
        if let (Some(known), Some(own)) = (known, &task.spec)
            && !known.is_same(own)
            && known == own
        {
            let known = known.clone();
            Arc::make_mut(task).spec = Some(known);
        }
    }
}

/// Kind, id and version of the object that a change names, and the object itself unless the change
/// removes it.
fn target(change: Change) -> Result<(Kind, Id, u64, Option<Stored>), Conflict> {
    let (kind, id, version, new) = match change.change.ok_or(Conflict::Unknown)? {
        change::Change::Put(object) => {
            let new = Stored::of(object).ok_or(Conflict::Unknown)?;
            (new.kind(), id_of(new.id())?, new.version(), Some(new))
        }
        change::Change::Remove(removal) => {
            let kind = Kind::try_from(removal.kind).map_err(|_| Conflict::Unknown)?;
            (kind, id_of(&removal.id)?, removal.version, None)
        }
    };
    Ok((kind, id, version, new))
}

fn id_of(text: &str) -> Result<Id, Conflict> {
    match Id::of(text) {
        id if id.is_some() => Ok(id),
        id if id.is_empty() => Err(Conflict::Unknown),
        _ => Err(Conflict::IdTooLong { length: text.len() }),
    }
}

fn stamped(mut new: Stored, old: Option<&Stored>, version: u64, now_ns: u64) -> Stored {
    let created = old.and_then(Stored::meta).map_or(now_ns, |meta| meta.created_at_ns);
    new.set_meta(Meta { version, created_at_ns: created, updated_at_ns: now_ns });
    new
}

/// Checks that a task's states do not go back, and that the task stays on its node.
fn check_growth(old: Option<&Stored>, new: Option<&Stored>) -> Result<(), Conflict> {
    let (Some(Stored::Task(old)), Some(Stored::Task(new))) = (old, new) else { return Ok(()) };
    let back = |which, from: TaskState, to: TaskState| Conflict::StateBack {
        id: new.id.clone(),
        which,
        from: from.word(),
        to: to.word(),
    };
    if new.state() < old.state() {
        return Err(back("state", old.state(), new.state()));
    }
    if new.desired_state() < old.desired_state() {
        return Err(back("desired state", old.desired_state(), new.desired_state()));
    }
    if !old.node_id.is_empty() && old.node_id != new.node_id {
        let (from, to) = (old.node_id.clone(), new.node_id.clone());
        return Err(Conflict::Moved { id: new.id.clone(), from, to });
    }
    Ok(())
}
