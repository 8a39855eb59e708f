//! The feature level that stored data needs of managers. It does not concern workers.
//!
//! It decides the format of log entries, snapshots and backups, and which nodes may become
//! managers. A new kind of object, or a new field that must not be lost, gets its level here.

use super::Feature;
use crate::{
    Address, Batch, Change, Cluster, Config, DenyList, Kind, Network, Node, Secret, Service, Task,
    VolumeLocation, change,
};

/// The level of data that this release cannot decode.
const UNKNOWN: u32 = u32::MAX;

/// Data that managers store.
pub trait ManagerLevel {
    /// The lowest feature level of a manager that stores this without loss, or 0 if every supported
    /// release does. For an object, this covers its fields; its [`Kind`] has a level of its own.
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
            | Self::Config
            | Self::Address
            | Self::DenyList
            | Self::VolumeLocation => 0,
        }
    }
}

impl ManagerLevel for Address {}
impl ManagerLevel for Config {}
impl ManagerLevel for DenyList {}
impl ManagerLevel for Network {}
impl ManagerLevel for Node {}
impl ManagerLevel for Secret {}

impl ManagerLevel for VolumeLocation {
    fn manager_level(&self) -> u32 {
        level_if(self.stamp.is_some() || self.found.is_some(), Feature::VOLUME_STAMPS)
    }
}

impl ManagerLevel for Cluster {
    fn manager_level(&self) -> u32 {
        let has_egress = self.spec.as_ref().is_some_and(|it| crate::policy::restricts(it.egress()));
        level_if(!self.recovery_pem.is_empty(), Feature::RECOVERY)
            .max(level_if(has_egress, Feature::CLUSTER_EGRESS))
    }
}

impl ManagerLevel for Service {
    fn manager_level(&self) -> u32 {
        let options = self.spec.iter().chain(&self.previous_spec).flat_map(Feature::used_by);
        let holds_slots = !self.stopped_slots.is_empty() || !self.restarting_slots.is_empty();
        let options = options.chain(self.syn_flood.map(|_| Feature::SYN_COOKIES));
        options.map(|it| it.level).fold(level_if(holds_slots, Feature::SLOT_ACTIONS), u32::max)
    }
}

impl ManagerLevel for Task {
    fn manager_level(&self) -> u32 {
        level_if(!self.expected_copies.is_empty(), Feature::VOLUME_STAMPS)
    }
}

fn level_if(is_used: bool, feature: Feature) -> u32 {
    if is_used { feature.level } else { 0 }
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
        self.changes.iter().map(Change::manager_level).max().unwrap_or(0)
    }
}
