//! The tables of the tunnel bypass.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use shoal_datapath::abi::{TAG_WORDS, TagEntry};
use shoal_datapath::word::Word as _;

/// Their entries that are not zero, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    /// `TAGS`.
    pub tags: BTreeMap<u32, TagEntry>,
    /// The bytes of `TAG_HINTS`.
    pub hints: BTreeMap<u32, u8>,
    /// `BYPASS_PATHS`.
    pub paths: BTreeMap<u32, u32>,
}

/// The same while programs run on the host. Entries are leaked, since programs keep references.
pub(super) struct Memory {
    tags: RefCell<BTreeMap<u32, &'static [AtomicU64; TAG_WORDS]>>,
    pub(super) hints: RefCell<BTreeMap<u32, u8>>,
    pub(super) paths: RefCell<BTreeMap<u32, u32>>,
    /// Milliseconds since the world's second.
    pub(super) elapsed: Cell<u64>,
}

impl Memory {
    pub(super) fn new(Tables { tags, hints, paths }: Tables) -> Self {
        let tags = RefCell::new(tags.into_iter().map(|(at, entry)| (at, leak(entry))).collect());
        Self { tags, hints: hints.into(), paths: paths.into(), elapsed: Cell::new(0) }
    }

    pub(super) fn entry(&self, index: u32) -> &[AtomicU64; TAG_WORDS] {
        self.tags.borrow_mut().entry(index).or_insert_with(|| leak(TagEntry::default()))
    }

    pub(super) fn finish(self) -> Tables {
        let tags = self.tags.into_inner().into_iter();
        Tables {
            tags: used(tags.map(|(at, words)| (at, words.each_ref().map(AtomicU64::get)))),
            hints: used(self.hints.into_inner()),
            paths: used(self.paths.into_inner()),
        }
    }
}

fn leak(entry: TagEntry) -> &'static [AtomicU64; TAG_WORDS] {
    Box::leak(Box::new(entry.map(AtomicU64::new)))
}

/// The entries that are not zero.
pub(super) fn used<V: Default + PartialEq>(
    all: impl IntoIterator<Item = (u32, V)>,
) -> BTreeMap<u32, V> {
    all.into_iter().filter(|(_, value)| *value != V::default()).collect()
}
