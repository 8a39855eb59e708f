//! Maps in maps, which the daemon creates when it needs them.
//!
//! They declare the sizes of key and value and not their types: those that the daemon creates have
//! none, and Linux before 6.2 refuses them where the declaration has.

use core::ptr::{self, NonNull};

use aya_ebpf::{
    bindings::{
        BPF_ANY, BPF_F_NO_PREALLOC, BPF_NOEXIST,
        bpf_map_type::{BPF_MAP_TYPE_ARRAY, BPF_MAP_TYPE_HASH, BPF_MAP_TYPE_PERCPU_ARRAY},
    },
    helpers::{bpf_map_delete_elem, bpf_map_lookup_elem, bpf_map_update_elem},
};
use shoal_datapath::abi::GROWING_MIN;

/// An array of so many entries, of so many bytes each.
pub type InnerArray<const VALUE: usize, const ENTRIES: usize> =
    Inner<{ BPF_MAP_TYPE_ARRAY as usize }, 4, VALUE, ENTRIES, 0>;
/// The same for each CPU.
pub type InnerPerCpu<const VALUE: usize, const ENTRIES: usize> =
    Inner<{ BPF_MAP_TYPE_PERCPU_ARRAY as usize }, 4, VALUE, ENTRIES, 0>;
/// A hash map of any capacity.
pub type InnerHash<const KEY: usize, const VALUE: usize> = Inner<
    { BPF_MAP_TYPE_HASH as usize },
    KEY,
    VALUE,
    { GROWING_MIN as usize },
    { BPF_F_NO_PREALLOC as usize },
>;

#[repr(C)]
pub struct Inner<
    const TYPE: usize,
    const KEY: usize,
    const VALUE: usize,
    const ENTRIES: usize,
    const FLAGS: usize,
> {
    r#type: *const [i32; TYPE],
    key_size: *const [i32; KEY],
    value_size: *const [i32; VALUE],
    max_entries: *const [i32; ENTRIES],
    map_flags: *const [i32; FLAGS],
}

impl<
    const TYPE: usize,
    const KEY: usize,
    const VALUE: usize,
    const ENTRIES: usize,
    const FLAGS: usize,
> Inner<TYPE, KEY, VALUE, ENTRIES, FLAGS>
{
    /// A value, which stays while the program runs.
    #[inline(always)]
    pub fn find<K, V>(&self, key: &K) -> Option<NonNull<V>> {
        const { assert!(size_of::<K>() == KEY && size_of::<V>() == VALUE) };
        let (map, key) = (ptr::from_ref(self).cast_mut(), ptr::from_ref(key));
        // SAFETY: it is a map, and the key has its size.
        NonNull::new(unsafe { bpf_map_lookup_elem(map.cast(), key.cast()) }.cast())
    }

    /// The same, to be read.
    ///
    /// # Safety
    /// Every bit pattern is a `V`.
    #[inline(always)]
    pub unsafe fn get<K, V>(&self, key: &K) -> Option<&V> {
        // SAFETY: as the caller promises.
        self.find(key).map(|value| unsafe { value.as_ref() })
    }

    /// Adds an entry; false if the key exists, or the map is full.
    #[inline(always)]
    pub fn add<K, V>(&self, key: &K, value: &V) -> bool {
        self.update(key, value, BPF_NOEXIST)
    }

    /// Adds or replaces an entry; false if the map is full.
    #[inline(always)]
    pub fn put<K, V>(&self, key: &K, value: &V) -> bool {
        self.update(key, value, BPF_ANY)
    }

    #[inline(always)]
    fn update<K, V>(&self, key: &K, value: &V, flags: u32) -> bool {
        const { assert!(size_of::<K>() == KEY && size_of::<V>() == VALUE) };
        let (map, key, value) =
            (ptr::from_ref(self).cast_mut(), ptr::from_ref(key), ptr::from_ref(value));
        // SAFETY: it is a map, and key and value have its sizes.
        unsafe { bpf_map_update_elem(map.cast(), key.cast(), value.cast(), flags.into()) == 0 }
    }

    /// Removes an entry; false if there was none.
    #[inline(always)]
    pub fn remove<K>(&self, key: &K) -> bool {
        const { assert!(size_of::<K>() == KEY) };
        let (map, key) = (ptr::from_ref(self).cast_mut(), ptr::from_ref(key));
        // SAFETY: it is a map, and the key has its size.
        unsafe { bpf_map_delete_elem(map.cast(), key.cast()) == 0 }
    }
}
