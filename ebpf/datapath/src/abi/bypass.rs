//! The [tunnel bypass](crate::bypass): its wire format and its tables.

use core::ops::Range;

use super::sizes::NODES_MAX;

/// In a tagged packet's source port, above the tag. A bounced packet lacks it.
pub const TAG_FORWARD: u16 = 0x8000;
/// Tags that no flow gets, so the receiver bounces them. Lower ones would be privileged ports.
pub const PROBE_TAGS: Range<u16> = 1_024..1_088;
/// The tags of the flows to each node. They are few, because a cloud's connection tracker keeps an
/// entry for each for days.
pub const FLOW_TAGS: Range<u16> = 2_048..3_072;
/// Added to a probe's tag in its bounce. It is the version of the tags: nodes that compute them
/// differently do not recognise each other's bounces, and so send each other no tagged packets.
pub const PROBE_BOUNCE: u16 = 2_048;
/// In the first byte of a VXLAN packet's inner source MAC: the sender holds the tag of these
/// headers, and is about to use it.
pub const TAG_OFFER: u8 = 0x80;

/// Milliseconds after its last packet for which a receiver knows a tag.
pub const TAG_LIFETIME_MS: u64 = 500;
/// Milliseconds of silence after which a sender may give a tag to another flow. A new table waits
/// as long for its first lease.
pub const TAG_QUARANTINE_MS: u64 = 2_000;

/// Entries of the one inner map of `TAGS`: the tags that this node sends, then those it receives.
pub const TAG_ENTRIES: u32 = 2 * TAG_FORWARD as u32;
/// Words of an [entry](crate::bypass::entry).
pub const TAG_WORDS: usize = 10;
/// A value of that map.
pub type TagEntry = [u64; TAG_WORDS];
/// Bytes of `TAG_HINTS[0]`, by flow hash. Each is 0, or the second of a recent GSO packet.
pub const TAG_HINTS_MAX: u32 = 1 << 14;

/// What `BYPASS_PATHS` has of each node. They are separate entries, because the daemon and the
/// programs both write.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathField {
    /// The second until which packets to the node may be tagged, or 0.
    Lease,
    /// The size of the probe that has passed.
    Mtu,
    /// The sequence number of the last probe that returned.
    Probe,
    /// Counts the flows that began to use their tag.
    Started,
    /// Counts those that fell back after a retransmission timeout.
    Stalled,
    /// Counts those that stalled or were bounced when they had only just begun.
    Failed,
    /// The second until which the node's probes are ignored, because LRO coalesces its segments.
    Coalesced,
}

impl PathField {
    /// Entries of `BYPASS_PATHS`.
    pub const ENTRIES: u32 = (Self::Coalesced as u32 + 1) * NODES_MAX;

    /// Its index for a node.
    #[inline(always)]
    #[must_use]
    pub const fn of(self, node: u16) -> u32 {
        node as u32 * (Self::Coalesced as u32 + 1) + self as u32
    }
}
