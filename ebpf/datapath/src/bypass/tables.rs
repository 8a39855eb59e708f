//! The tables of the tunnel bypass.

use crate::{abi::TAG_WORDS, node::Clock, word::Word};

/// Tags, and the paths on which they may be used.
pub trait BypassTables: Clock {
    /// A word of an entry.
    type TagWord: Word<u64>;

    /// An entry of `TAGS`; `None` until the daemon has created the table.
    ///
    /// * `after` - the result of a load that the CPU must complete before any from the entry.
    fn tag_entry(&self, index: u32, after: u64) -> Option<&[Self::TagWord; TAG_WORDS]>;

    /// The byte of `TAG_HINTS` for a flow's hash.
    fn tag_hint(&self, hash: u32) -> u8;

    /// Writes it.
    fn set_tag_hint(&self, hash: u32, hint: u8);

    /// A [field](crate::abi::PathField) of `BYPASS_PATHS`.
    fn path(&self, index: u32) -> u32;

    /// Writes it.
    fn set_path(&self, index: u32, value: u32);

    /// [`Clock::milliseconds`] without the wrap, at which expired tags would return.
    fn uptime_ms(&self) -> u64;
}
