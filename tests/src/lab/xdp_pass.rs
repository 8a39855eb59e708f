//! An XDP program that passes every packet, for the switch's end of a veth pair.
#![allow(unsafe_code, reason = "loads two instructions by bpf(2); no crate is worth that")]

use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use anyhow::{Context as _, Result, ensure};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// From `linux/bpf.h` and `linux/if_link.h`.
const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_TYPE_XDP: u32 = 6;
const IFLA_XDP_FD: u16 = 1;
/// The program takes packets in several buffers, so the link keeps segmentation offload.
const BPF_F_XDP_HAS_FRAGS: u32 = 1 << 5;

/// The head of `union bpf_attr` as `BPF_PROG_LOAD` reads it.
#[repr(C)]
#[derive(Default)]
struct ProgLoad {
    prog_type: u32,
    insn_cnt: u32,
    insns: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buf: u64,
    kern_version: u32,
    prog_flags: u32,
}

/// Attaches it to an interface of the calling thread's namespace: by netlink, so that it lives as
/// long as the interface, not as this process.
pub(super) fn attach(interface: &str) -> Result<()> {
    let program = load()?;
    let flags = u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_ACK)?;
    let nested = libc::IFLA_XDP | u16::try_from(libc::NLA_F_NESTED)?;
    let request: [&[u8]; 12] = [
        // nlmsghdr
        &44_u32.to_ne_bytes(),
        &libc::RTM_SETLINK.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        // ifinfomsg
        &[0; 4],
        &if_nametoindex(interface)?.to_ne_bytes(),
        &[0; 8],
        // Two attributes, one in the other.
        &12_u16.to_ne_bytes(),
        &nested.to_ne_bytes(),
        &8_u16.to_ne_bytes(),
        &IFLA_XDP_FD.to_ne_bytes(),
        &program.as_raw_fd().to_ne_bytes(),
    ];
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let netlink = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    nix::unistd::write(&netlink, &request.concat())?;
    let mut response = [0; 256];
    nix::unistd::read(&netlink, &mut response)?;
    let errno = -i32::from_ne_bytes(response[16..20].try_into()?);
    let error = std::io::Error::from_raw_os_error(errno);
    ensure!(errno == 0, "cannot attach an XDP program to {interface}: {error}");
    Ok(())
}

/// `r0 = XDP_PASS; exit`.
fn load() -> Result<OwnedFd> {
    let insns: [u64; 2] = [0x0000_0002_0000_00b7, 0x95];
    let license = c"Dual MIT/GPL";
    let attr = ProgLoad {
        prog_type: BPF_PROG_TYPE_XDP,
        insn_cnt: 2,
        insns: insns.as_ptr().addr() as u64,
        license: license.as_ptr().addr() as u64,
        prog_flags: BPF_F_XDP_HAS_FRAGS,
        ..ProgLoad::default()
    };
    // SAFETY: `attr` is a prefix of `union bpf_attr` of the given size; the instructions and the
    // licence it points to outlive the call, which only reads them.
    let fd = unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const attr, size_of::<ProgLoad>())
    };
    ensure!(fd >= 0, "cannot load an XDP program: {}", std::io::Error::last_os_error());
    let fd = i32::try_from(fd).context("a descriptor is an int")?;
    // SAFETY: the kernel just gave us this descriptor and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
