//! IP forwarding on the VXLAN device, which the programs' route lookups need.
//!
//! `bpf_fib_lookup` answers as a router would, and only for an interface that forwards. Nothing is
//! ever forwarded there, because the program at the VXLAN device hands the stack nothing. The
//! setting goes with the device.

use std::{fs, io};

use rtnetlink::MulticastGroup;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use tracing::debug;

/// Turns it on for both IP families.
pub(crate) fn enable(vxlan: &str) {
    for family in ["ipv4", "ipv6"] {
        let setting = format!("/proc/sys/net/{family}/conf/{vxlan}/forwarding");
        // A write takes the kernel's RTNL lock.
        let is_on = fs::read(&setting).is_ok_and(|value| value.starts_with(b"1"));
        if !is_on && let Err(error) = fs::write(&setting, "1") {
            // A kernel may be without IPv6.
            debug!(%error, setting, "packets leave by the first uplink alone, and replies not by XDP");
        }
    }
}

/// Keeps it on: setting `net.ipv4.ip_forward` to 0 turns it off on every interface. Returns only
/// when the socket fails.
pub(crate) async fn keep_enabled(vxlan: &str) -> io::Result<()> {
    // A socket of its own, because `rtnetlink` cannot parse netconf messages.
    let mut reports = TokioSocket::new(NETLINK_ROUTE)?;
    reports.socket_mut().bind_auto()?;
    for group in [MulticastGroup::Ipv4Netconf, MulticastGroup::Ipv6Netconf] {
        reports.socket_mut().add_membership(group as u32)?;
    }
    loop {
        enable(vxlan);
        match reports.recv_from_full().await {
            Err(error) if error.raw_os_error() != Some(libc::ENOBUFS) => return Err(error),
            _ => {}
        }
    }
}
