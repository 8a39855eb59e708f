//! Stages changes, and keeps the store's indexes and claims in step with them.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_api::{Kind, Snapshot, Task};

use super::claims::Claim;
use super::stored::Stored;
use super::{Store, claims};
use crate::id::Id;

/// Objects that are settled at a time while a snapshot is read.
pub(super) const RESTORED_TOGETHER: usize = 1_024;

impl Store {
    /// The store from a snapshot. The caller has checked that this release knows all its objects.
    #[must_use]
    pub fn restore(snapshot: Snapshot) -> Self {
        let mut store = Self {
            index: snapshot.index,
            required_level: snapshot.required_level,
            ..Self::default()
        };
        for (at, object) in snapshot.objects.into_iter().enumerate() {
            if let Some(mut object) = Stored::of(object) {
                store.share_spec(None, Some(&mut object));
                store.stage(object);
            }
            if at % RESTORED_TOGETHER == 0 {
                store.settle();
            }
        }
        store.settle();
        store
    }

    /// Stages an object in place of the one with its id. If another object has one of its claims,
    /// the claim passes to the new object, and is returned with the other's id.
    pub(crate) fn stage(&mut self, object: Stored) -> Option<(Claim, Id)> {
        let old = self.stored_at(object.kind(), &object.key());
        self.stage_over(old.as_ref(), object)
    }

    /// As [`stage`](Self::stage), if the old object is known.
    pub(crate) fn stage_over(
        &mut self,
        old: Option<&Stored>,
        object: Stored,
    ) -> Option<(Claim, Id)> {
        let (kind, id) = (object.kind(), object.key());
        self.required_level = self.required_level.max(object.manager_level());
        let mut shared = None;
        if !claims::are_same(old, Some(&object)) {
            if let Some(old) = old {
                self.release(id, old);
            }
            shared = self.claim(id, &object);
        }
        self.exchange(kind, id, old, Some(object));
        shared
    }

    /// Stages the removal of an object and of its claims.
    pub(crate) fn stage_removal(&mut self, kind: Kind, id: Id) -> Option<Stored> {
        let old = self.stored_at(kind, &id)?;
        self.exchange(kind, id, Some(&old), None);
        self.release(id, &old);
        Some(old)
    }

    /// Changes a staged task in place. Returns `false` if the task is not staged.
    pub(crate) fn edit_staged_task(&mut self, id: Id, edit: impl FnOnce(&mut Task)) -> bool {
        let Some(task) = self.tasks.staged_mut(&id) else { return false };
        let before = task_keys(&id, task);
        let attached = task.attachments.clone();
        edit(Arc::make_mut(task));
        let (after, task) = (task_keys(&id, task), task.clone());
        self.exchange_keys(Some(before), Some(after));
        if attached != task.attachments {
            self.release(id, &Task { attachments: attached, ..Task::default() }.into());
            let shared = self.claim(id, &Stored::Task(task));
            debug_assert_eq!(shared, None, "a role takes free numbers only");
        }
        true
    }

    /// Whether this object is staged.
    pub(crate) fn is_staged(&self, kind: Kind, id: &Id) -> bool {
        match kind {
            Kind::Cluster => self.clusters.is_staged(id),
            Kind::Node => self.nodes.is_staged(id),
            Kind::Service => self.services.is_staged(id),
            Kind::Task => self.tasks.is_staged(id),
            Kind::Network => self.networks.is_staged(id),
            Kind::Secret => self.secrets.is_staged(id),
            Kind::Config => self.configs.is_staged(id),
            Kind::Address => self.addresses.is_staged(id),
            Kind::DenyList => self.deny_lists.is_staged(id),
            Kind::VolumeLocation => self.volume_locations.is_staged(id),
        }
    }

    /// How many objects are staged.
    pub(crate) fn staged_len(&self) -> usize {
        self.clusters.staged_len()
            + self.nodes.staged_len()
            + self.services.staged_len()
            + self.tasks.staged_len()
            + self.networks.staged_len()
            + self.secrets.staged_len()
            + self.configs.staged_len()
            + self.addresses.staged_len()
            + self.deny_lists.staged_len()
            + self.volume_locations.staged_len()
    }

    /// Removes and returns all staged objects, by kind and id. Removals are `None`.
    pub(crate) fn take_staged(&mut self) -> Vec<(Kind, Id, Option<Stored>)> {
        let mut staged = Vec::with_capacity(self.staged_len());
        macro_rules! take {
            ($($table:ident $kind:ident),*) => {
                $(staged.extend(self.$table.take_staged().into_iter().map(|(id, object)| {
                    (Kind::$kind, id, object.map(Stored::$kind))
                }));)*
            };
        }
        take!(clusters Cluster, nodes Node, services Service, tasks Task, networks Network);
        take!(secrets Secret, configs Config, addresses Address, deny_lists DenyList);
        take!(volume_locations VolumeLocation);
        staged
    }

    pub(super) fn stored_at(&self, kind: Kind, id: &Id) -> Option<Stored> {
        match kind {
            Kind::Cluster => self.clusters.get(id).cloned().map(Stored::Cluster),
            Kind::Node => self.nodes.get(id).cloned().map(Stored::Node),
            Kind::Service => self.services.get(id).cloned().map(Stored::Service),
            Kind::Task => self.tasks.get(id).cloned().map(Stored::Task),
            Kind::Network => self.networks.get(id).cloned().map(Stored::Network),
            Kind::Secret => self.secrets.get(id).cloned().map(Stored::Secret),
            Kind::Config => self.configs.get(id).cloned().map(Stored::Config),
            Kind::Address => self.addresses.get(id).cloned().map(Stored::Address),
            Kind::DenyList => self.deny_lists.get(id).cloned().map(Stored::DenyList),
            Kind::VolumeLocation => {
                self.volume_locations.get(id).cloned().map(Stored::VolumeLocation)
            }
        }
    }

    /// Stages an object or its removal. Leaves the claims as they are.
    pub(super) fn exchange(
        &mut self,
        kind: Kind,
        id: Id,
        old: Option<&Stored>,
        new: Option<Stored>,
    ) {
        if kind == Kind::Task {
            let keys = |object: Option<&Stored>| match object {
                Some(Stored::Task(task)) => Some(task_keys(&id, task)),
                _ => None,
            };
            self.exchange_keys(keys(old), keys(new.as_ref()));
        }
        if kind == Kind::Node {
            let [old, new] = [old, new.as_ref()].map(|node| Some((node.and_then(address_of)?, id)));
            if old != new {
                old.into_iter().for_each(|key| self.by_address.stage(key, None));
                new.into_iter().for_each(|key| self.by_address.stage(key, Some(())));
            }
        }
        match new {
            Some(Stored::Cluster(object)) => self.clusters.stage(id, Some(object)),
            Some(Stored::Node(object)) => self.nodes.stage(id, Some(object)),
            Some(Stored::Service(object)) => self.services.stage(id, Some(object)),
            Some(Stored::Task(object)) => self.tasks.stage(id, Some(object)),
            Some(Stored::Network(object)) => self.networks.stage(id, Some(object)),
            Some(Stored::Secret(object)) => self.secrets.stage(id, Some(object)),
            Some(Stored::Config(object)) => self.configs.stage(id, Some(object)),
            Some(Stored::Address(object)) => self.addresses.stage(id, Some(object)),
            Some(Stored::DenyList(object)) => self.deny_lists.stage(id, Some(object)),
            Some(Stored::VolumeLocation(object)) => self.volume_locations.stage(id, Some(object)),
            None => match kind {
                Kind::Cluster => self.clusters.stage(id, None),
                Kind::Node => self.nodes.stage(id, None),
                Kind::Service => self.services.stage(id, None),
                Kind::Task => self.tasks.stage(id, None),
                Kind::Network => self.networks.stage(id, None),
                Kind::Secret => self.secrets.stage(id, None),
                Kind::Config => self.configs.stage(id, None),
                Kind::Address => self.addresses.stage(id, None),
                Kind::DenyList => self.deny_lists.stage(id, None),
                Kind::VolumeLocation => self.volume_locations.stage(id, None),
            },
        }
    }

    /// Updates the indexes of tasks, where a key has changed.
    pub(super) fn exchange_keys(&mut self, old: Option<TaskKeys>, new: Option<TaskKeys>) {
        let slots = (old.map(|keys| keys.by_slot), new.map(|keys| keys.by_slot));
        if slots.0 != slots.1 {
            slots.0.into_iter().for_each(|key| self.by_slot.stage(key, None));
            slots.1.into_iter().for_each(|key| self.by_slot.stage(key, Some(())));
        }
        let of_node = |keys: TaskKeys| (!keys.by_node.0.is_empty()).then_some(keys.by_node);
        let nodes = (old.and_then(of_node), new.and_then(of_node));
        if nodes.0 != nodes.1 {
            nodes.0.into_iter().for_each(|key| self.by_node.stage(key, None));
            nodes.1.into_iter().for_each(|key| self.by_node.stage(key, Some(())));
        }
    }

    /// Frees the claims of an object.
    pub(super) fn release(&mut self, id: Id, object: &Stored) {
        for claim in claims::of(object) {
            if self.claims.get(&claim) == Some(&id) {
                self.claims.stage(claim, None);
            }
        }
    }

    /// Takes the claims of an object. Returns one that another object had, if any.
    pub(super) fn claim(&mut self, id: Id, object: &Stored) -> Option<(Claim, Id)> {
        let mut shared = None;
        for claim in claims::of(object) {
            if let Some(holder) = self.claims.get(&claim).filter(|holder| **holder != id) {
                shared = Some((claim.clone(), *holder));
            }
            self.claims.stage(claim, Some(id));
        }
        shared
    }

    /// Writes all staged changes into the tables.
    pub(super) fn settle(&mut self) {
        self.clusters.settle();
        self.nodes.settle();
        self.services.settle();
        self.tasks.settle();
        self.networks.settle();
        self.secrets.settle();
        self.configs.settle();
        self.addresses.settle();
        self.deny_lists.settle();
        self.volume_locations.settle();
        self.by_slot.settle();
        self.by_node.settle();
        self.by_address.settle();
        self.claims.settle();
    }

    /// Drops all staged changes.
    pub(super) fn unstage(&mut self) {
        self.take_staged();
        self.by_slot.take_staged();
        self.by_node.take_staged();
        self.by_address.take_staged();
        self.claims.take_staged();
    }
}

/// A node's data-path address, if it has one.
pub(super) fn address_of(object: &Stored) -> Option<IpAddr> {
    let Stored::Node(node) = object else { return None };
    node.data_path_addr.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// A task's keys in the indexes.
#[derive(Clone, Copy)]
pub(super) struct TaskKeys {
    pub(super) by_slot: (Id, u64, Id),
    pub(super) by_node: (Id, Id, Id),
}

pub(super) fn task_keys(id: &Id, task: &Task) -> TaskKeys {
    let service = Id::of(&task.service_id);
    TaskKeys { by_slot: (service, task.slot, *id), by_node: (Id::of(&task.node_id), service, *id) }
}
