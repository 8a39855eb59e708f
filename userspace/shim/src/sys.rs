//! The system calls that have no safe wrapper elsewhere. All of the shim's unsafe code is here.
//!
//! The shim has one thread from start to end: that is what makes `fork` and the rest sound.
#![allow(unsafe_code, reason = "fork, capset, open_tree and sigaction have no safe wrapper")]

use std::ffi::CStr;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use nix::unistd::{ForkResult, Pid};

/// First descriptor that is not a standard stream.
pub(super) const FIRST: RawFd = 3;

/// Forks. `None` in the child.
pub(super) fn fork() -> nix::Result<Option<Pid>> {
    // SAFETY: the shim has a single thread, so no lock can be held by another one, and the child
    // may go on as if it were the parent.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => Ok(Some(child)),
        ForkResult::Child => Ok(None),
    }
}

/// Gives every signal its default action and lets all through: an exec keeps ignored and blocked
/// ones, and Rust's start-up ignores SIGPIPE.
pub(super) fn reset_signals() -> nix::Result<()> {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    for signal in Signal::iterator() {
        if !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP) {
            // SAFETY: the default action runs no code of ours.
            unsafe { sigaction(signal, &default) }?;
        }
    }
    SigSet::all().thread_unblock()
}

/// Whether children that end are forgotten at once, and leave nothing to wait for.
pub(super) fn forget_children(forget: bool) -> nix::Result<()> {
    let handler = if forget { SigHandler::SigIgn } else { SigHandler::SigDfl };
    let action = SigAction::new(handler, SaFlags::empty(), SigSet::empty());
    // SAFETY: neither action runs code of ours.
    unsafe { sigaction(Signal::SIGCHLD, &action) }.map(drop)
}

/// What lists of processes show of this one.
pub(super) fn set_command_line(words: &[&[u8]]) -> io::Result<()> {
    let mut line = words.join(&0);
    line.push(0);
    // For as long as the process lives.
    let line: &'static [u8] = line.leak();
    let range = line.as_ptr_range();
    let (start, end) = (range.start.addr() as libc::c_ulong, range.end.addr() as libc::c_ulong);
    // The kernel wants the start below the end at any time, whatever the old ones were.
    let first = [(libc::PR_SET_MM_ARG_END, end), (libc::PR_SET_MM_ARG_START, start)];
    let second = [first[1], first[0]];
    let set = |both: [(libc::c_int, libc::c_ulong); 2]| {
        both.into_iter().try_for_each(|(what, address)| {
            // SAFETY: the kernel notes an address that it reads from, and which stays mapped.
            result(unsafe { libc::prctl(libc::PR_SET_MM, what, address, 0, 0) }.into())
        })
    };
    set(first).or_else(|_| set(second))
}

/// Marks every descriptor from `first` up so that an exec closes it.
pub(super) fn close_on_exec_from(first: RawFd) -> io::Result<()> {
    // SAFETY: the call takes three integers and changes flags only.
    let rc = unsafe {
        libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Puts a filter before every system call of this process and of all that it starts, for good.
pub(super) fn filter_calls(program: &[libc::sock_filter]) -> io::Result<()> {
    let len = libc::c_ushort::try_from(program.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    // SAFETY: the kernel reads `len` instructions, which outlive the call, and writes nothing.
    let rc =
        unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) };
    result(rc.into())
}

/// Closes every descriptor from `first` up; none of them may be used after it.
pub(super) fn close_from(first: RawFd) -> io::Result<()> {
    // SAFETY: the call takes three integers; the caller owns no descriptor from `first` up any
    // more.
    let rc = unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, 0) };
    result(rc)
}

/// Closes every descriptor but the standard streams. Call it before the process opens any.
///
/// # Errors
/// Those of `close_range`.
pub fn close_inherited() -> io::Result<()> {
    close_from(FIRST)
}

/// Closes every descriptor but the standard streams and `kept`; none of them may be used after it.
pub(super) fn close_all_but<'a>(kept: impl Iterator<Item = &'a OwnedFd>) -> io::Result<()> {
    let mut first = FIRST;
    for kept in std::collections::BTreeSet::from_iter(kept.map(AsRawFd::as_raw_fd)) {
        if kept > first {
            // SAFETY: the call takes three integers; the caller uses none of these descriptors any
            // more.
            result(unsafe { libc::syscall(libc::SYS_close_range, first, kept - 1, 0) })?;
        }
        first = kept + 1;
    }
    close_from(first)
}

/// Sends any signal, real-time ones too, which have no name in `nix`.
pub(super) fn kill(pid: Pid, number: i32) -> io::Result<()> {
    // SAFETY: the call takes two integers.
    let rc = unsafe { libc::kill(pid.as_raw(), number) };
    result(rc.into())
}

/// Sets a resource limit of this process.
pub(super) fn set_limit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
    // SAFETY: `limit` outlives the call, which only reads it.
    let rc = unsafe { libc::setrlimit(resource, &raw const limit) };
    result(rc.into())
}

/// A detached copy of the mount at `path` below `dir`, with all below it if `recursive` (Linux
/// 5.2). An empty `path` means `dir` itself.
pub(super) fn open_tree(dir: BorrowedFd<'_>, path: &CStr, recursive: bool) -> io::Result<OwnedFd> {
    let below = if recursive { AT_RECURSIVE } else { 0 };
    let empty =
        libc::c_uint::try_from(libc::AT_EMPTY_PATH).expect("the kernel's own constant fits");
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | below | empty;
    // SAFETY: `path` ends in NUL and outlives the call, as `dir` does.
    let fd = unsafe { libc::syscall(libc::SYS_open_tree, dir.as_raw_fd(), path.as_ptr(), flags) };
    result(fd)?;
    let fd = RawFd::try_from(fd).expect("descriptors are ints");
    // SAFETY: the call just made this descriptor, and nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Mounts a detached copy at `target`, following links (Linux 5.2).
pub(super) fn move_mount(tree: BorrowedFd<'_>, target: &CStr) -> io::Result<()> {
    let flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_SYMLINKS;
    // SAFETY: both paths end in NUL and outlive the call, as `tree` does.
    let rc = unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_FDCWD,
            target.as_ptr(),
            flags,
        )
    };
    result(rc)
}

/// Changes flags and propagation of the mount that `dir` and `path` name, with all below it if
/// `recursive` (Linux 5.12). An empty `path` means `dir` itself.
pub(super) fn set_mount(
    dir: BorrowedFd<'_>,
    path: &CStr,
    recursive: bool,
    flags: u64,
    propagation: u64,
) -> io::Result<()> {
    let attr = libc::mount_attr { attr_set: flags, attr_clr: 0, propagation, userns_fd: 0 };
    let below = if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: `path` ends in NUL and `attr` has the size that is passed; both outlive the call.
    let rc = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            dir.as_raw_fd(),
            path.as_ptr(),
            below | libc::AT_EMPTY_PATH,
            &raw const attr,
            size_of::<libc::mount_attr>(),
        )
    };
    result(rc)
}

/// Sets up the loopback of this process's network namespace.
pub(super) fn set_loopback_up() -> io::Result<()> {
    let socket = std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0))?;
    let mut name = [0; libc::IFNAMSIZ];
    for (place, byte) in name.iter_mut().zip(*b"lo") {
        *place = libc::c_char::try_from(byte).expect("letters are small numbers");
    }
    let flags = libc::c_short::try_from(libc::IFF_UP).expect("the kernel's own constant fits");
    let request = libc::ifreq {
        ifr_name: name,
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags: flags },
    };
    // SAFETY: the call reads one `ifreq`, which outlives it.
    result(
        unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) }.into(),
    )
}

/// Gives one terminal the size of another.
pub(super) fn copy_window_size(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call writes one `winsize`, which outlives it.
    result(unsafe { libc::ioctl(from.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) }.into())?;
    // SAFETY: the call reads one `winsize`, which outlives it.
    result(unsafe { libc::ioctl(to.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) }.into())
}

/// Reads a message, and the descriptor that came with it.
pub(super) fn read_with_descriptor(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
) -> nix::Result<(usize, Option<OwnedFd>)> {
    read_with_descriptors(socket, buffer).map(|(length, mut all)| (length, all.pop()))
}

/// Reads a message, and up to eight descriptors that came with it.
///
/// # Errors
/// Those of `recvmsg`; `ENOBUFS` if descriptors were lost.
pub fn read_with_descriptors(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
) -> nix::Result<(usize, Vec<OwnedFd>)> {
    let mut space = nix::cmsg_space!([RawFd; 16]);
    let mut words = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut words, Some(&mut space), flags)?;
    let mut all = Vec::new();
    for one in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = one {
            for number in descriptors {
                // SAFETY: the kernel just made this descriptor, and nobody else knows it.
                all.push(unsafe { OwnedFd::from_raw_fd(number) });
            }
        }
    }
    Ok((message.bytes, all))
}

fn result(rc: libc::c_long) -> io::Result<()> {
    if rc >= 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `include/uapi/linux/fcntl.h`, unsigned as `open_tree` takes it.
const AT_RECURSIVE: libc::c_uint = 0x8000;
/// `include/uapi/linux/mount.h`.
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 0x4;
/// `include/uapi/linux/mount.h`.
const MOVE_MOUNT_T_SYMLINKS: libc::c_uint = 0x10;

/// `struct __user_cap_header_struct`.
#[repr(C)]
struct CapHeader {
    version: u32,
    pid: i32,
}

/// `struct __user_cap_data_struct`; the kernel takes two, low half first.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct CapData {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// `_LINUX_CAPABILITY_VERSION_3`: 64 bits of capabilities.
const CAP_VERSION: u32 = 0x2008_0522;

/// Capabilities that this process may use, as a mask.
pub(super) fn permitted_capabilities() -> io::Result<u64> {
    let mut header = CapHeader { version: CAP_VERSION, pid: 0 };
    let mut data = [CapData::default(); 2];
    // SAFETY: version 3 writes exactly two data structs, and both pointers outlive the call.
    let rc = unsafe { libc::syscall(libc::SYS_capget, &raw mut header, data.as_mut_ptr()) };
    if rc != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(u64::from(data[1].permitted) << 32 | u64::from(data[0].permitted))
}

/// Makes sure that nothing that this process runs ever has a capability outside of `mask`: the
/// bounding set shrinks to it, the ambient set becomes empty.
pub(super) fn bound_capabilities(mask: u64) -> io::Result<()> {
    for capability in 0..64_u64 {
        if mask & 1 << capability != 0 {
            continue;
        }
        // SAFETY: the call takes integers only.
        let rc = unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
        let error = io::Error::last_os_error();
        // A number above the kernel's last capability is nothing to drop.
        if rc != 0 && error.raw_os_error() != Some(libc::EINVAL) {
            return Err(error);
        }
    }
    // SAFETY: the call takes integers only.
    let rc = unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) };
    result(rc.into())
}

/// Gives up every capability outside of these sets, and all that could be inherited.
pub(super) fn keep_capabilities(permitted: u64, effective: u64) -> io::Result<()> {
    let half = |shift: u32| {
        let bits =
            |set: u64| u32::try_from(set >> shift & u64::from(u32::MAX)).expect("32 bits are left");
        CapData { effective: bits(effective), permitted: bits(permitted), inheritable: 0 }
    };
    let header = CapHeader { version: CAP_VERSION, pid: 0 };
    let data = [half(0), half(32)];
    // SAFETY: version 3 reads exactly two data structs, and both pointers outlive the call.
    let rc = unsafe { libc::syscall(libc::SYS_capset, &raw const header, data.as_ptr()) };
    result(rc)
}
