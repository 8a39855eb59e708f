//! The few system calls that no crate wraps: reading maps in batches or by mmap, deleting from an
//! array of maps, detaching a pinned link, waiting for a map's events, packet sockets, and work in
//! another network namespace.

#![allow(unsafe_code, reason = "bpf(2) and setns(2) have no safe wrapper for this")]

use std::ffi::CString;
use std::io;
use std::mem::size_of;
use std::ops::Deref;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use aya::Pod;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{LinkAddr, SockaddrLike as _};
use shoal_datapath::abi::{Mac, Slot};
use shoal_datapath::conntrack::table::SharedSet;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Commands of bpf(2), `enum bpf_cmd` in the kernel's `uapi/linux/bpf.h`.
const MAP_DELETE_ELEM: libc::c_long = 3;
const OBJ_GET: libc::c_long = 7;
const MAP_LOOKUP_BATCH: libc::c_long = 24;
const MAP_LOOKUP_AND_DELETE_BATCH: libc::c_long = 25;
const MAP_UPDATE_BATCH: libc::c_long = 26;
const LINK_DETACH: libc::c_long = 34;

/// `bpf_attr` for deleting one element.
#[repr(C)]
struct ElementAttr {
    map_fd: u32,
    pad: u32,
    key: u64,
    value: u64,
    flags: u64,
}

/// `bpf_attr` for opening a pinned object.
#[repr(C)]
struct PathAttr {
    pathname: u64,
    bpf_fd: u32,
    file_flags: u32,
}

/// `bpf_attr` for detaching a link.
#[repr(C)]
struct LinkAttr {
    link_fd: u32,
}

/// `bpf_attr` for batches.
#[repr(C)]
struct BatchAttr {
    in_batch: u64,
    out_batch: u64,
    keys: u64,
    values: u64,
    count: u32,
    map_fd: u32,
    elem_flags: u64,
    flags: u64,
}

/// Deletes the inner map at `index` of an array of maps. That it was free already is no error.
pub(crate) fn delete_inner_map(map: BorrowedFd<'_>, index: u32) -> io::Result<()> {
    let attr = ElementAttr {
        map_fd: map.as_raw_fd().cast_unsigned(),
        pad: 0,
        key: (&raw const index) as u64,
        value: 0,
        flags: 0,
    };
    // SAFETY: `attr` has the layout of the command's part of `bpf_attr`, its size is passed, and
    // the key that it points to outlives the call.
    let done = unsafe {
        libc::syscall(libc::SYS_bpf, MAP_DELETE_ELEM, &raw const attr, size_of::<ElementAttr>())
    };
    match done {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
            error => Err(error),
        },
    }
}

/// Detaches a pinned link's program now. Removing the pin alone would do it some time later, and
/// the interface would refuse the next program until then.
pub(crate) fn detach_pinned(pin: &Path) -> io::Result<()> {
    let path = CString::new(pin.as_os_str().as_bytes())?;
    let attr = PathAttr { pathname: path.as_ptr() as u64, bpf_fd: 0, file_flags: 0 };
    // SAFETY: `attr` has the layout of the command's part of `bpf_attr`, its size is passed, and
    // the path outlives the call.
    let fd =
        unsafe { libc::syscall(libc::SYS_bpf, OBJ_GET, &raw const attr, size_of::<PathAttr>()) };
    let fd = RawFd::try_from(fd).map_err(io::Error::other)?;
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just made and nobody else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    let attr = LinkAttr { link_fd: fd.as_raw_fd().cast_unsigned() };
    // SAFETY: as above; the command takes no pointer.
    let done = unsafe {
        libc::syscall(libc::SYS_bpf, LINK_DETACH, &raw const attr, size_of::<LinkAttr>())
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Walks all `count` values of an array map in batches, giving each batch's first index and values
/// to `seen`: one by one, 131072 frontends would cost a restart a tenth of a second.
fn walk_array<T: Pod + Default>(
    map: BorrowedFd<'_>,
    count: u32,
    mut seen: impl FnMut(u32, &[T]),
) -> io::Result<()> {
    // All at once would take tens of megabytes, which a daemon's allocator keeps.
    const AT_ONCE: u32 = 4_096;
    let mut keys = [0_u32; AT_ONCE as usize];
    let mut values = vec![T::default(); AT_ONCE as usize];
    let mut position = 0_u32;
    let mut done = 0_u32;
    while done < count {
        let mut attr = BatchAttr {
            in_batch: if done == 0 { 0 } else { (&raw const position) as u64 },
            out_batch: (&raw mut position) as u64,
            keys: (&raw mut keys) as u64,
            values: values.as_mut_ptr() as u64,
            count: AT_ONCE.min(count - done),
            map_fd: map.as_raw_fd().cast_unsigned(),
            elem_flags: 0,
            flags: 0,
        };
        // SAFETY: `attr` has the layout of the command's part of `bpf_attr`. The kernel writes at
        // most `count` keys and values, which the buffers have room for, and one key to `position`;
        // all outlive the call. Any bytes are a valid `T`, since it is `Pod`. The caller's map has
        // 4-byte keys and values of the size of `T`: aya has checked that.
        let result = unsafe {
            libc::syscall(libc::SYS_bpf, MAP_LOOKUP_BATCH, &raw mut attr, size_of::<BatchAttr>())
        };
        let error = io::Error::last_os_error();
        seen(done, &values[..attr.count as usize]);
        done += attr.count;
        if result != 0 {
            // The kernel's word for "that was the last one".
            return if error.raw_os_error() == Some(libc::ENOENT) { Ok(()) } else { Err(error) };
        }
    }
    Ok(())
}

/// All values of an array map.
pub(crate) fn read_array<T: Pod + Default>(map: BorrowedFd<'_>, count: u32) -> io::Result<Vec<T>> {
    let mut all = Vec::with_capacity(count as usize);
    walk_array(map, count, |_, values| all.extend_from_slice(values))?;
    Ok(all)
}

/// The values of an array map that are not empty, with their indexes.
pub(crate) fn read_used<T: Pod + Default + PartialEq>(
    map: BorrowedFd<'_>,
    count: u32,
) -> io::Result<Vec<(u32, T)>> {
    let mut used = Vec::new();
    walk_array(map, count, |first, values| {
        let values = (first..).zip(values.iter().copied());
        used.extend(values.filter(|(_, value)| *value != T::default()));
    })?;
    Ok(used)
}

/// Walks a hash map in batches, giving each batch's keys and values to `seen`. What is put or
/// deleted during the walk may be missed. Key by key, a full flow table would take a second; this
/// takes some tens of milliseconds.
pub(crate) fn walk_hash<K: Pod + Default, V: Pod + Default>(
    map: BorrowedFd<'_>,
    seen: impl FnMut(&[K], &[V]),
) -> io::Result<()> {
    in_batches(MAP_LOOKUP_BATCH, map, seen)
}

/// The same, and removes each entry as it is read.
pub(crate) fn drain_hash<K: Pod + Default, V: Pod + Default>(
    map: BorrowedFd<'_>,
    seen: impl FnMut(&[K], &[V]),
) -> io::Result<()> {
    in_batches(MAP_LOOKUP_AND_DELETE_BATCH, map, seen)
}

fn in_batches<K: Pod + Default, V: Pod + Default>(
    command: libc::c_long,
    map: BorrowedFd<'_>,
    mut seen: impl FnMut(&[K], &[V]),
) -> io::Result<()> {
    // More than a bucket ever holds.
    const AT_ONCE: u32 = 4_096;
    let mut keys = vec![K::default(); AT_ONCE as usize];
    let mut values = vec![V::default(); AT_ONCE as usize];
    let mut position = 0_u32;
    let mut begun = false;
    loop {
        let mut attr = BatchAttr {
            in_batch: if begun { (&raw const position) as u64 } else { 0 },
            out_batch: (&raw mut position) as u64,
            keys: keys.as_mut_ptr() as u64,
            values: values.as_mut_ptr() as u64,
            count: AT_ONCE,
            map_fd: map.as_raw_fd().cast_unsigned(),
            elem_flags: 0,
            flags: 0,
        };
        // SAFETY: `attr` has the layout of the command's part of `bpf_attr`. The kernel writes at
        // most `count` keys and values, which the buffers have room for, and 4 bytes to
        // `position`; all outlive the call. Any bytes are a valid `K` and `V`, since they are
        // `Pod`. The caller's map has keys and values of their sizes: aya has checked that.
        let result =
            unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut attr, size_of::<BatchAttr>()) };
        let failed = (result != 0).then(io::Error::last_os_error);
        // The kernel's word for "that was the last one".
        let ended = failed.as_ref().is_some_and(|error| error.raw_os_error() == Some(libc::ENOENT));
        if let Some(error) = failed.filter(|_| !ended) {
            return Err(error);
        }
        let count = attr.count as usize;
        seen(&keys[..count], &values[..count]);
        if ended {
            return Ok(());
        }
        begun = true;
    }
}

/// Puts inner maps in place, all in one call: after each call on an array of maps the kernel waits
/// until no program can see the old ones, some 10 ms, and a dead node changes many rings.
pub(crate) fn put_inner_maps(
    map: BorrowedFd<'_>,
    inner: &[(u32, BorrowedFd<'_>)],
) -> io::Result<()> {
    let keys: Vec<u32> = inner.iter().map(|(key, _)| *key).collect();
    let values: Vec<u32> =
        inner.iter().map(|(_, inner)| inner.as_raw_fd().cast_unsigned()).collect();
    // SAFETY: an array of maps has descriptors for values, and there is one for each key.
    unsafe { put_batch(map, &keys, values.as_ptr().cast()) }
}

/// Writes the one value of a ring's map. Rings are never on the stack, where one takes up to 128
/// KiB, and the same again for each function that hands it on.
///
/// * `slots` - all that the value has.
pub(crate) fn put_ring(map: BorrowedFd<'_>, slots: &[Slot]) -> io::Result<()> {
    // SAFETY: the caller's map has one value, of these slots.
    unsafe { put_batch(map, &[0], slots.as_ptr().cast()) }
}

/// Reads the one value of a ring's map, which has so many slots.
pub(crate) fn read_ring(map: BorrowedFd<'_>, count: usize) -> io::Result<Vec<Slot>> {
    let mut slots = vec![Slot::default(); count];
    let (mut key, mut position) = (0_u32, 0_u32);
    let mut attr = BatchAttr {
        in_batch: 0,
        out_batch: (&raw mut position) as u64,
        keys: (&raw mut key) as u64,
        values: slots.as_mut_ptr() as u64,
        count: 1,
        map_fd: map.as_raw_fd().cast_unsigned(),
        elem_flags: 0,
        flags: 0,
    };
    // SAFETY: `attr` has the layout of the command's part of `bpf_attr`. The kernel writes one key
    // twice and one value, which is as long as the slots; all outlive the call.
    let done = unsafe {
        libc::syscall(libc::SYS_bpf, MAP_LOOKUP_BATCH, &raw mut attr, size_of::<BatchAttr>())
    };
    if done == 0 || attr.count == 1 { Ok(slots) } else { Err(io::Error::last_os_error()) }
}

/// Writes many values in one call.
///
/// # Safety
/// The map's keys have 4 bytes, and `values` has a value of its for each of these keys.
unsafe fn put_batch(map: BorrowedFd<'_>, keys: &[u32], values: *const u8) -> io::Result<()> {
    let mut attr = BatchAttr {
        in_batch: 0,
        out_batch: 0,
        keys: keys.as_ptr() as u64,
        values: values as u64,
        count: u32::try_from(keys.len()).map_err(io::Error::other)?,
        map_fd: map.as_raw_fd().cast_unsigned(),
        elem_flags: 0,
        flags: 0,
    };
    // SAFETY: `attr` has the layout of the command's part of `bpf_attr`. The kernel reads `count`
    // keys and values, which outlive the call.
    let done = unsafe {
        libc::syscall(libc::SYS_bpf, MAP_UPDATE_BATCH, &raw mut attr, size_of::<BatchAttr>())
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The flow table's sets in this process's address space.
pub(crate) struct MappedSets(*mut [SharedSet]);

impl MappedSets {
    /// * `count` - the number of the map's values. The kernel refuses a mapping beyond them.
    pub(crate) fn new(map: BorrowedFd<'_>, count: u32) -> io::Result<Self> {
        let (count, access) = (count as usize, libc::PROT_READ | libc::PROT_WRITE);
        let (anywhere, bytes) = (std::ptr::null_mut(), count * size_of::<SharedSet>());
        // SAFETY: a new mapping at an address that the kernel chooses replaces nothing.
        let at =
            unsafe { libc::mmap(anywhere, bytes, access, libc::MAP_SHARED, map.as_raw_fd(), 0) };
        if at == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self(std::ptr::slice_from_raw_parts_mut(at.cast(), count)))
    }
}

impl Deref for MappedSets {
    type Target = [SharedSet];

    fn deref(&self) -> &[SharedSet] {
        // SAFETY: the mapping is page-aligned and lives as long as `self`. A set consists of atomic
        // integers, for which any bytes are valid and which others may write.
        unsafe { &*self.0 }
    }
}

impl Drop for MappedSets {
    fn drop(&mut self) {
        // SAFETY: it is the mapping that `new` made, and no reference into it outlives `self`.
        unsafe { libc::munmap(self.0.cast(), self.0.len() * size_of::<SharedSet>()) };
    }
}

/// Nanoseconds since the host's start, without the time that it slept: the clock of the kernel's
/// events.
pub(crate) fn uptime_ns() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes a `timespec`, which this is. It cannot fail for a clock that there
    // always is.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    now.tv_sec.cast_unsigned() * 1_000_000_000 + now.tv_nsec.cast_unsigned()
}

/// Has the runtime say when there is something to read.
pub(crate) fn watch<T: AsRawFd>(readable: T) -> io::Result<AsyncFd<T>> {
    // SAFETY: the callers' values own their descriptor, which is open and the same one as long as
    // they live.
    Ok(unsafe { AsyncFd::register_with_interest(readable, Interest::READABLE) }?)
}

/// The address of a packet socket.
///
/// * `interface` - its index.
pub(crate) fn link_address(interface: u32, ethertype: u16, mac: Mac) -> io::Result<LinkAddr> {
    let [a, b, c, d, e, f] = mac;
    let raw = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).expect("a small constant"),
        sll_protocol: ethertype.to_be(),
        sll_ifindex: interface.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    };
    // SAFETY: it points to a whole `sockaddr_ll`, which is copied.
    let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), None) };
    address.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// Keeps the packets that the host sends from a packet socket.
pub(crate) fn ignore_outgoing(socket: &impl AsRawFd) -> io::Result<()> {
    let (on, name): (libc::c_int, _) = (1, libc::PACKET_IGNORE_OUTGOING);
    // SAFETY: the kernel reads the four bytes of `on`.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_PACKET, name, (&raw const on).cast(), 4)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Runs `work` on a thread of its own inside `netns`; this thread stays where it is.
///
/// A socket belongs to the namespace it was opened in, so one that `work` returns keeps serving it.
pub(crate) fn in_netns<T: Send>(
    netns: BorrowedFd<'_>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let inside = scope.spawn(|| {
            setns(netns, CloneFlags::CLONE_NEWNET)?;
            work()
        });
        inside.join().map_err(|_| io::Error::other("the thread in the namespace panicked"))?
    })
}
