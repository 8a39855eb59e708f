//! BPF calls by which others may alter our links or look at our programs, which no crate wraps.

#![allow(unsafe_code, reason = "bpf(2) has no safe wrapper for this")]

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const MAP_LOOKUP_ELEM: libc::c_long = 1;
const OBJ_GET: libc::c_long = 7;
const LINK_DETACH: libc::c_long = 34;

/// Detaches a pinned link's program; the pin stays.
pub fn detach(pin: &Path) -> io::Result<()> {
    let path = CString::new(pin.as_os_str().as_bytes())?;
    let link = bpf(OBJ_GET, [path.as_ptr() as u64, 0])?;
    let detached = bpf(LINK_DETACH, [link.cast_unsigned(), 0]);
    // SAFETY: the descriptor was just made and nobody else has it.
    unsafe { libc::close(i32::try_from(link).map_err(io::Error::other)?) };
    detached.map(drop)
}

/// The id of the first program of a pinned program array.
pub fn program_in(pin: &Path) -> u32 {
    let array = aya::maps::MapData::from_pin(pin).unwrap();
    let (fd, index, mut id) = (array.fd().as_fd().as_raw_fd().cast_unsigned(), 0_u32, 0_u32);
    bpf(MAP_LOOKUP_ELEM, [fd.into(), (&raw const index) as u64, (&raw mut id) as u64]).unwrap();
    id
}

fn bpf<const WORDS: usize>(command: libc::c_long, attr: [u64; WORDS]) -> io::Result<i64> {
    // SAFETY: the kernel reads `attr` up to its size; what it points to outlives the call.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, &raw const attr, size_of_val(&attr)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
