//! The next batch while it is being made: a copy of the store that the roles write to.
//!
//! Roles read and write the draft as if it were the store, and each sees what those before it
//! wrote. The batch is the net difference to the committed store: a task that was created, got its
//! address and was placed in one step is one change.

use std::ops::Deref;

use prost::Message;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{Batch, Change, Cluster, Kind, Network, Removal, Service, Task, change};

use crate::id::Id;
use crate::store::{Store, Stored};

/// Objects that one batch should change at most. Roles that have more to do go on in the next step.
pub(crate) const BATCH_OBJECTS: usize = 1_000;
/// Bytes that one batch should have at most. This is far below what one message between managers
/// may carry, since a batch that does not fit could never be committed, nor anything after it. A
/// task carries its whole spec, so a few objects may fill a batch. `SwarmKit` has a similar limit.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// An object that was written or removed in this step, as the roles are told of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Touched {
    /// The node.
    Node(Id),
    /// The service.
    Service(Id),
    /// The task and its service.
    Task {
        /// The task.
        id: Id,
        /// Its service.
        service_id: Id,
    },
    /// The network.
    Network(Id),
    /// The cluster's own object.
    Cluster,
    /// A floating IP, or a shard of the deny list. Only the routes depend on them.
    Ingress,
    /// The location of a volume.
    Volume(Id),
}

impl Touched {
    /// `None` for a secret or a config: no role acts on them, since a service that refers to one is
    /// written, too.
    fn of(object: &Stored) -> Option<Self> {
        Some(match object {
            Stored::Node(node) => Self::Node(Id::of(&node.id)),
            Stored::Service(service) => Self::Service(Id::of(&service.id)),
            Stored::Task(task) => {
                Self::Task { id: Id::of(&task.id), service_id: Id::of(&task.service_id) }
            }
            Stored::Network(network) => Self::Network(Id::of(&network.id)),
            Stored::Cluster(_) => Self::Cluster,
            Stored::Address(_) | Stored::DenyList(_) => Self::Ingress,
            Stored::VolumeLocation(location) => Self::Volume(Id::of(&location.id)),
            Stored::Secret(_) | Stored::Config(_) => return None,
        })
    }
}

/// The next batch while it is being made.
pub(crate) struct Draft<'a> {
    base: &'a Store,
    /// The committed store with this step's changes staged over it.
    store: Store,
    /// Size of all staged objects.
    bytes: usize,
    journal: Vec<Touched>,
    /// The services that get a new version even if they are unchanged.
    rewritten: Vec<Id>,
    now: Timestamp,
}

impl Deref for Draft<'_> {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

impl<'a> Draft<'a> {
    pub(crate) fn new(base: &'a Store, now: Timestamp) -> Self {
        Self {
            base,
            store: base.clone(),
            bytes: 0,
            journal: Vec::new(),
            rewritten: Vec::new(),
            now,
        }
    }

    /// The instant of this step.
    pub(crate) fn now(&self) -> Timestamp {
        self.now
    }

    /// The committed store, without this step's changes.
    pub(crate) fn committed(&self) -> &'a Store {
        self.base
    }

    /// A new id. Skips ids that objects have already, since a seed may have been used before.
    pub(crate) fn fresh_id(&self, ids: &mut IdSource) -> String {
        loop {
            let id = ids.next_id();
            if self.service(&id).is_none()
                && self.task(&id).is_none()
                && self.network(&id).is_none()
                && self.secret(&id).is_none()
                && self.config(&id).is_none()
                && self.address(&id).is_none()
            {
                return id;
            }
        }
    }

    /// Stores an object, unless it is unchanged.
    pub(crate) fn put(&mut self, object: impl Into<Stored>) {
        let new = object.into();
        let old = self.store.stored(new.kind(), &new.key());
        self.put_over(old, new);
    }

    /// Stores a service, and raises its version even if it is unchanged. Docker's clients expect
    /// that of every update.
    pub(crate) fn rewrite(&mut self, service: Service) {
        let id = Id::of(&service.id);
        self.rewritten.push(id);
        self.stage(self.store.stored(Kind::Service, &id), service.into());
    }

    /// * `old` - the object as it is stored now.
    fn put_over(&mut self, old: Option<Stored>, new: Stored) {
        if old.as_ref() != Some(&new) {
            self.stage(old, new);
        }
    }

    fn stage(&mut self, old: Option<Stored>, new: Stored) {
        if let Some(old) = &old
            && self.store.is_staged(new.kind(), &new.key())
        {
            self.bytes -= old.encoded_len();
        }
        self.bytes += new.encoded_len();
        self.journal.extend(Touched::of(&new));
        let shared = self.store.stage_over(old.as_ref(), new);
        debug_assert_eq!(shared, None, "a role takes free numbers only");
    }

    /// Changes a task, if it still exists. A task that this batch holds already is changed in
    /// place.
    pub(crate) fn edit_task(&mut self, id: &str, edit: impl FnOnce(&mut Task)) {
        let key = Id::of(id);
        let Some(task) = self.store.task(id) else { return };
        if !self.store.is_staged(Kind::Task, &key) {
            let old = task.clone();
            let mut task = Task::clone(&old);
            edit(&mut task);
            return self.put_over(Some(Stored::Task(old)), task.into());
        }
        self.bytes -= task.encoded_len();
        self.store.edit_staged_task(key, edit);
        if let Some(task) = self.store.task(id) {
            self.bytes += task.encoded_len();
            let service_id = Id::of(&task.service_id);
            self.journal.push(Touched::Task { id: key, service_id });
        }
    }

    /// Removes an object.
    pub(crate) fn remove(&mut self, kind: Kind, id: &str) {
        let key = Id::of(id);
        let was_staged = self.store.is_staged(kind, &key);
        if let Some(old) = self.store.stage_removal(kind, key) {
            if was_staged {
                self.bytes -= old.encoded_len();
            }
            self.journal.extend(Touched::of(&old));
        }
    }

    /// Whether the batch may grow.
    pub(crate) fn has_room(&self) -> bool {
        self.store.staged_len() < BATCH_OBJECTS && self.bytes < BATCH_BYTES
    }

    /// Whether a task may be changed: the batch has room, or holds the task already.
    pub(crate) fn has_room_for(&self, task_id: &str) -> bool {
        self.has_room() || self.store.is_staged(Kind::Task, &Id::of(task_id))
    }

    /// Length of the journal: a position for [`touched_since`](Self::touched_since).
    pub(crate) fn touches(&self) -> usize {
        self.journal.len()
    }

    /// The objects touched after a position of the journal.
    pub(crate) fn touched_since(&self, position: usize) -> &[Touched] {
        &self.journal[position..]
    }

    /// The batch, `None` if nothing changed, and the journal of all touched objects.
    ///
    /// A new leader's clock goes on from the newest time in the store. A batch of removals alone
    /// would leave no time there, so it also writes a network, or else the cluster's object, which
    /// may be large.
    pub(crate) fn finish(mut self) -> (Option<Batch>, Vec<Touched>) {
        let mut changes = Vec::new();
        let mut only_removals = true;
        for (kind, id, new) in self.store.take_staged() {
            let old = self.base.stored(kind, &id);
            let change = match (old, new) {
                (None, None) => continue,
                (old, Some(new)) if old.as_ref() == Some(&new) && !self.rewritten.contains(&id) => {
                    continue;
                }
                (_, Some(new)) => {
                    only_removals = false;
                    change::Change::Put(new.into_object())
                }
                (Some(old), None) => change::Change::Remove(Removal {
                    kind: kind.into(),
                    id: id.to_string(),
                    version: old.version(),
                }),
            };
            changes.push(Change { change: Some(change) });
        }
        if !changes.is_empty() && only_removals {
            let goes = |network: &Network| changes.iter().any(|it| removes(it, &network.id));
            let network = self.base.networks().find(|network| !goes(network));
            let cluster = || self.base.cluster().map(|it| Cluster::clone(it).into());
            let witness = network.map(|it| Network::clone(it).into()).or_else(cluster);
            changes.extend(witness.map(|it| Change { change: Some(change::Change::Put(it)) }));
        }
        let batch = (!changes.is_empty()).then(|| Batch {
            changes,
            now_ns: self.now.nanos(),
            ..Batch::default()
        });
        (batch, self.journal)
    }
}

fn removes(change: &Change, id: &str) -> bool {
    matches!(&change.change, Some(change::Change::Remove(removal)) if removal.id == id)
}
