//! The feature level that stored data needs of managers. It does not concern workers.
//!
//! It decides the format of log entries, snapshots and backups, and which nodes may become
//! managers. A new kind of object, or a new field that must not be lost, gets its level here.

use super::{Feature, highest, used};
use crate::balancing::DEFAULT_WEIGHT;
use crate::{
    Address, Batch, Change, Cluster, ClusterSpec, Config, DenyList, Kind, Network, NetworkSpec,
    Node, Secret, Service, Task, VolumeLocation, change,
};

/// The level of data that this release cannot decode.
const UNKNOWN: u32 = u32::MAX;

/// Data that managers store.
pub trait ManagerLevel {
    /// The lowest feature level of a manager that stores this without loss. For an object, this
    /// covers its fields; its [`Kind`] has a level of its own.
    fn manager_level(&self) -> u32 {
        0
    }
}

impl ManagerLevel for Kind {
    fn manager_level(&self) -> u32 {
        match self {
            Self::Cluster
            | Self::Node
            | Self::Service
            | Self::Task
            | Self::Network
            | Self::Secret
            | Self::Config => 0,
            Self::Address => Feature::ADDRESS.level,
            Self::DenyList => Feature::DENY_FROM.level,
            Self::VolumeLocation => Feature::VOLUME_LOCATIONS.level,
        }
    }
}

impl ManagerLevel for Secret {}
impl ManagerLevel for Config {}
impl ManagerLevel for Address {}

impl ManagerLevel for VolumeLocation {
    fn manager_level(&self) -> u32 {
        highest((self.stamp.is_some() || self.found.is_some()).then_some(Feature::VOLUME_STAMPS))
    }
}

impl ManagerLevel for DenyList {
    fn manager_level(&self) -> u32 {
        highest((!self.lists.is_empty()).then_some(Feature::DENY_LISTS))
    }
}

impl ManagerLevel for Cluster {
    fn manager_level(&self) -> u32 {
        let set =
            self.spec.as_ref().and_then(|it| Feature::of_cluster(&ClusterSpec::default(), it));
        highest(set.into_iter().chain(used([(Feature::RECOVERY, !self.recovery_pem.is_empty())])))
    }
}

impl ManagerLevel for Node {
    fn manager_level(&self) -> u32 {
        highest((self.weight() != DEFAULT_WEIGHT).then_some(Feature::WEIGHT))
    }
}

impl ManagerLevel for Service {
    fn manager_level(&self) -> u32 {
        let specs = self.spec.iter().chain(&self.previous_spec);
        let holds_slots = !self.stopped_slots.is_empty() || !self.restarting_slots.is_empty();
        let of_slots = holds_slots.then_some(Feature::SLOT_ACTIONS);
        highest(specs.flat_map(|spec| Feature::begun_by(None, spec)).chain(of_slots))
    }
}

impl ManagerLevel for Task {
    fn manager_level(&self) -> u32 {
        let drained = highest(self.drained.then_some(Feature::TASK_DRAIN));
        let expects = highest((!self.expected_copies.is_empty()).then_some(Feature::VOLUME_STAMPS));
        self.spec.as_ref().map_or(0, |spec| spec.node_level()).max(drained).max(expects)
    }
}

impl ManagerLevel for Network {
    fn manager_level(&self) -> u32 {
        highest(used([
            (Feature::ENCRYPTION, self.spec.as_ref().is_some_and(NetworkSpec::is_encrypted)),
            (Feature::INGRESS_GROWTH, !self.extensions.is_empty()),
        ]))
    }
}

impl ManagerLevel for Change {
    fn manager_level(&self) -> u32 {
        let known = self.change.as_ref().and_then(|change| match change {
            change::Change::Put(object) => object.manager_level(),
            change::Change::Remove(removal) => {
                Some(Kind::try_from(removal.kind).ok()?.manager_level())
            }
        });
        known.unwrap_or(UNKNOWN)
    }
}

impl ManagerLevel for Batch {
    fn manager_level(&self) -> u32 {
        let own = if self.rewound_from_ns == 0 { 0 } else { 5 };
        self.changes.iter().map(Change::manager_level).fold(own, u32::max)
    }
}
