//! Lookups of volume locations. Their claims serve as the indexes.

use std::sync::Arc;

use shoal_api::VolumeLocation;

use super::{Claim, Store};
use crate::id::Id;

impl Store {
    /// The volume location with that id.
    #[must_use]
    pub fn volume_location(&self, id: &str) -> Option<&Arc<VolumeLocation>> {
        self.volume_locations.get(&Id::of(id))
    }

    /// All volume locations by id.
    pub fn volume_locations(&self) -> impl Iterator<Item = &Arc<VolumeLocation>> {
        self.volume_locations.iter().map(|(_, location)| location)
    }

    /// One node's copy of a volume.
    #[must_use]
    pub fn copy_on(&self, name: &str, node_id: &str) -> Option<&Arc<VolumeLocation>> {
        self.volume_location(self.holder(&Claim::Volume(name.to_owned(), Id::of(node_id)))?)
    }

    /// All copies of a volume, by node id.
    pub fn copies_of(&self, name: &str) -> impl Iterator<Item = &Arc<VolumeLocation>> + use<'_> {
        self.claimed([Id::default(), Id::NONE].map(|node| Claim::Volume(name.to_owned(), node)))
    }

    /// Those of them that have a binding.
    pub fn bound_copies(&self, name: &str) -> impl Iterator<Item = &Arc<VolumeLocation>> + use<'_> {
        self.claimed([Id::default(), Id::NONE].map(|id| Claim::BoundVolume(name.to_owned(), id)))
    }

    /// A node's copies of all volumes, by name.
    pub fn volumes_on(
        &self,
        node_id: &str,
    ) -> impl Iterator<Item = &Arc<VolumeLocation>> + use<'_> {
        self.claimed(all_names().map(|name| Claim::VolumeOnNode(Id::of(node_id), name)))
    }

    /// The sources of all moves, by name.
    pub fn moving_volumes(&self) -> impl Iterator<Item = &Arc<VolumeLocation>> {
        self.claimed(all_names().map(Claim::VolumeMove))
    }

    /// Whether a copy of this volume is being moved.
    #[must_use]
    pub fn is_moving(&self, name: &str) -> bool {
        self.source_of_move(name).is_some()
    }

    /// That copy.
    #[must_use]
    pub fn source_of_move(&self, name: &str) -> Option<&Arc<VolumeLocation>> {
        self.volume_location(self.holder(&Claim::VolumeMove(name.to_owned()))?)
    }

    fn claimed(&self, [first, last]: [Claim; 2]) -> impl Iterator<Item = &Arc<VolumeLocation>> {
        self.claims.range(first, last).filter_map(|(_, id)| self.volume_locations.get(id))
    }
}

fn all_names() -> [String; 2] {
    [String::new(), char::MAX.to_string()]
}
