//! Stamps: the identity and generation of a copy of a volume, which its node keeps on its disk.
//!
//! This file has the rules that nodes, managers and clients must agree on: which stamp is the later
//! one, which copy a task may mount, and what is wrong with a copy that a service is bound to.

use std::num::NonZeroU32;

use crate::{ExpectedCopy, Volume, VolumeLocation, VolumeStamp, VolumeState};

/// The longest identity, in bytes.
const IDENTITY_BYTES: usize = 32;

/// Why a node does not mount its copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The managers expect no copy of this node.
    #[error("this node does not have its current copy")]
    Elsewhere,
    /// The task's runtime has no volume of that name.
    #[error("the task's runtime on this node does not have it")]
    Absent,
    /// Another copy has taken its place.
    #[error("this node's copy is outdated")]
    Outdated,
    /// The files have no stamp, or that of other data.
    #[error("this node's copy is not the one that the task expects")]
    Unknown,
}

/// Why the tasks that are bound to a copy cannot start on it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault<'a> {
    /// This other copy is newer, which the managers did not know, as after a restore.
    Superseded(&'a VolumeLocation),
    /// Its node was removed from the cluster.
    NodeRemoved,
    /// Its node knows that it was replaced, but no node has reported the newer copy.
    Outdated,
    /// Its node has other files under the volume's name.
    Replaced,
    /// Its node does not have the volume.
    Absent,
}

impl VolumeStamp {
    /// The stamp of an outdated copy that had none.
    pub const OUTDATED: Self =
        Self { identity: String::new(), generation: 0, outdated: true, nonce: 0 };

    /// Whether it is later than what a disk has. A node writes only such a stamp, so an order that
    /// arrives twice, late or from restored managers changes nothing.
    #[must_use]
    pub fn replaces(&self, on_disk: Option<&Self>) -> bool {
        on_disk.is_none_or(|it| (self.generation, self.outdated) > (it.generation, it.outdated))
    }

    /// What a node writes to its disk when it is given this stamp.
    #[must_use]
    pub fn with_nonce(self, drawn: NonZeroU32) -> Self {
        Self { nonce: if self.outdated { self.nonce } else { drawn.get() }, ..self }
    }

    /// Whether a node has written `on_disk` for this stamp, whose nonce may not be known yet.
    #[must_use]
    pub fn is_written_as(&self, on_disk: &Self) -> bool {
        (&self.identity, self.generation, self.outdated)
            == (&on_disk.identity, on_disk.generation, on_disk.outdated)
            && [0, on_disk.nonce].contains(&self.nonce)
    }

    /// Whether the managers could have made it.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        self.identity.len() <= IDENTITY_BYTES
            && self.identity.bytes().all(|byte| byte.is_ascii_alphanumeric())
    }
}

impl ExpectedCopy {
    /// The check at the mount: whether a task may use what its runtime has under the volume's name.
    ///
    /// # Errors
    /// That is not the expected copy.
    pub fn check(&self, volume: Option<&Volume>) -> Result<(), Mismatch> {
        let expected = self.stamp.as_ref().ok_or(Mismatch::Elsewhere)?;
        match volume.map(|it| (it.is_local(), &it.stamp)) {
            // All nodes see the same data of a file server or a plugin.
            Some((false, _)) => Ok(()),
            Some((_, Some(stamp))) if stamp == expected => Ok(()),
            Some((_, Some(stamp))) if self.may_create && expected.is_written_as(stamp) => Ok(()),
            None | Some((_, None)) if self.may_create => Ok(()),
            None => Err(Mismatch::Absent),
            Some((_, Some(stamp))) if stamp.outdated => Err(Mismatch::Outdated),
            Some(_) => Err(Mismatch::Unknown),
        }
    }
}

impl VolumeLocation {
    /// The later one of the stamps that the managers and the node know.
    #[must_use]
    pub fn latest_stamp(&self) -> Option<&VolumeStamp> {
        let found = self.found.as_ref().filter(|it| it.replaces(self.stamp.as_ref()));
        found.or(self.stamp.as_ref())
    }

    /// Whether it has files that no task should start on.
    #[must_use]
    pub fn has_outdated_files(&self) -> bool {
        matches!(self.state(), VolumeState::Outdated | VolumeState::Incoming)
            && self.reported
            && !self.remote
    }

    /// The newest of these copies that has taken this one's place.
    pub fn superseded_by<'a>(&self, copies: impl Iterator<Item = &'a Self>) -> Option<&'a Self> {
        let own = self.latest_stamp()?;
        let newer = copies.filter_map(|copy| {
            let stamp = copy.latest_stamp()?;
            let is_newer = stamp.identity == own.identity && stamp.generation > own.generation;
            (is_newer && !stamp.outdated && copy.name == self.name).then_some((stamp, copy))
        });
        newer.max_by_key(|(stamp, _)| stamp.generation).map(|(_, copy)| copy)
    }

    /// What is wrong with a bound copy.
    ///
    /// * `copies` - the volume's copies on all nodes.
    pub fn fault<'a>(
        &self,
        has_node: bool,
        copies: impl Iterator<Item = &'a Self>,
    ) -> Option<Fault<'a>> {
        Some(match self.superseded_by(copies) {
            Some(newer) => Fault::Superseded(newer),
            None if !has_node => Fault::NodeRemoved,
            None if self.state() != VolumeState::Missing => return None,
            None if self.found.as_ref().is_some_and(|it| it.outdated) => Fault::Outdated,
            None if self.reported => Fault::Replaced,
            None => Fault::Absent,
        })
    }
}

impl Fault<'_> {
    /// The problem, which follows the words "volume NAME", and its remedy.
    ///
    /// * `hostname` - of the node with an id.
    pub fn describe(
        &self,
        copy: &VolumeLocation,
        hostname: impl Fn(&str) -> String,
    ) -> [String; 2] {
        let (name, node) = (&copy.name, hostname(&copy.node_id));
        let switch = |node: &str| format!("`shoal volume move --use-existing {name} {node}`");
        let abandon = format!("start without the data with `shoal volume abandon {name}`");
        match self {
            Self::Superseded(newer) => {
                let there = hostname(&newer.node_id);
                [
                    format!("is newer on node {there} than on node {node}, where it is bound"),
                    format!("continue with the newer copy with {}", switch(&there)),
                ]
            }
            Self::NodeRemoved => [
                "was on a node that has been removed".to_owned(),
                format!("switch to another node's copy with {}, or {abandon}", switch("NODE")),
            ],
            Self::Outdated => [
                format!("is outdated on node {node}, and no node has reported a newer copy"),
                format!(
                    "recover the node that has one, or go back to this one with {}",
                    switch(&node)
                ),
            ],
            Self::Replaced => [
                format!("has been replaced by other files on node {node}"),
                format!(
                    "mount its disk, accept these files with {}, or start empty with `shoal volume \
                     reset {name}`",
                    switch(&node)
                ),
            ],
            Self::Absent => [
                format!("is missing on node {node}"),
                format!(
                    "restore its disk or runtime there, import a backup, start empty there with \
                     `shoal volume reset {name}`, or elsewhere with `shoal volume abandon {name}`"
                ),
            ],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(identity: &str, generation: u64, outdated: bool) -> VolumeStamp {
        VolumeStamp { identity: identity.into(), generation, outdated, nonce: 7 }
    }

    #[test]
    fn a_node_mounts_only_the_expected_copy_and_creates_one_only_with_permission() {
        let check = |may_create, on_disk: Option<Option<VolumeStamp>>| {
            let expected =
                ExpectedCopy { name: "data".into(), stamp: Some(stamp("a", 2, false)), may_create };
            expected.check(on_disk.map(|stamp| Volume { stamp, ..Volume::default() }).as_ref())
        };
        assert_eq!(check(false, None), Err(Mismatch::Absent));
        assert_eq!(check(false, Some(None)), Err(Mismatch::Unknown));
        assert_eq!([check(true, None), check(true, Some(None))], [Ok(()); 2]);
        for may_create in [false, true] {
            let check = |stamp| check(may_create, Some(Some(stamp)));
            assert_eq!(check(stamp("a", 2, false)), Ok(()));
            assert_eq!(check(stamp("a", 2, true)), Err(Mismatch::Outdated));
            for other in [stamp("a", 1, false), stamp("a", 3, false), stamp("b", 2, false)] {
                assert_eq!(check(other), Err(Mismatch::Unknown));
            }
        }
    }

    #[test]
    fn a_task_starts_only_on_the_disk_whose_nonce_the_managers_have_stored() {
        let check = |nonce, may_create| {
            let stamp_of_disk = stamp("a", 2, false);
            let stamp = Some(VolumeStamp { nonce, ..stamp_of_disk.clone() });
            let volume = Volume { stamp: Some(stamp_of_disk), ..Volume::default() };
            ExpectedCopy { name: "data".into(), stamp, may_create }.check(Some(&volume))
        };
        assert_eq!([check(0, true), check(7, false)], [Ok(()); 2]);
        assert_eq!([check(0, false), check(8, false)], [Err(Mismatch::Unknown); 2]);
    }

    #[test]
    fn an_old_order_neither_revives_an_outdated_copy_nor_outdates_a_newer_one() {
        assert!(stamp("a", 1, true).replaces(Some(&stamp("a", 1, false))));
        assert!(stamp("a", 2, false).replaces(Some(&stamp("a", 1, true))));
        assert!(!stamp("a", 1, false).replaces(Some(&stamp("a", 1, true))));
        assert!(!stamp("a", 1, true).replaces(Some(&stamp("a", 2, false))));
        assert!(!VolumeStamp::OUTDATED.replaces(Some(&stamp("a", 1, false))));
    }
}
