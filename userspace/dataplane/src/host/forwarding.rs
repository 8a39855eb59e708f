//! IP forwarding on the VXLAN device, which the programs' route lookups need.
//!
//! `bpf_fib_lookup` answers as a router would, and only for an interface that forwards. Nothing is
//! ever forwarded there, because the program at the VXLAN device hands the stack nothing. The
//! setting goes with the device.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rtnetlink::MulticastGroup;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use tracing::{debug, warn};

const IPV4: &str = "/proc/sys/net/ipv4/conf";
const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Protects the routes that the host has learned from router advertisements, until it is dropped.
///
/// When IPv6 forwarding is enabled on any interface, Linux deletes them on every interface whose
/// `accept_ra` is not 2 (`rt6_purge_dflt_routers`). Holds each changed sysctl and its old value.
struct LearnedRoutesGuard(Vec<(PathBuf, String)>);

impl LearnedRoutesGuard {
    fn new() -> io::Result<Self> {
        let routes = fs::read("/proc/thread-self/net/ipv6_route")?;
        let routes = String::from_utf8_lossy(&routes);
        let learned: BTreeSet<_> = routes.lines().filter_map(interface_if_learned).collect();
        let mut guard = Self(Vec::new());
        for interface in fs::read_dir(IPV6)? {
            let name = interface?.file_name();
            if name == "all" || name == "default" {
                continue;
            }
            let has_routes = learned.contains(&*name.to_string_lossy());
            match guard.protect(&Path::new(IPV6).join(name), has_routes) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(guard)
    }

    fn protect(&mut self, interface: &Path, has_routes: bool) -> io::Result<()> {
        let setting = interface.join("accept_ra");
        let old = fs::read_to_string(&setting)?;
        // At boot, the first advertisement may arrive at any moment.
        let is_learning = old.trim() == "1" && !is_on(&interface.join("forwarding"));
        if has_routes || is_learning {
            fs::write(&setting, "2")?;
            self.0.push((setting, old));
        }
        Ok(())
    }
}

impl Drop for LearnedRoutesGuard {
    fn drop(&mut self) {
        for (setting, old) in &self.0 {
            if let Err(error) = fs::write(setting, old)
                && error.kind() != io::ErrorKind::NotFound
            {
                warn!(%error, setting = %setting.display(), "cannot restore a sysctl");
            }
        }
    }
}

/// * `route` - a line of `/proc/net/ipv6_route`, which ends with the flags and the interface.
fn interface_if_learned(route: &str) -> Option<&str> {
    let mut fields = route.split_whitespace().rev();
    let (interface, flags) = (fields.next()?, u32::from_str_radix(fields.next()?, 16).ok()?);
    (flags & (libc::RTF_DEFAULT | libc::RTF_ADDRCONF) != 0).then_some(interface)
}

fn is_on(setting: &Path) -> bool {
    fs::read(setting).is_ok_and(|value| !value.starts_with(b"0"))
}

/// Turns it on for both IP families.
pub(crate) fn enable(vxlan: &str) {
    // A second guard would take the first one's values for the host's.
    static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _writing = WRITING.lock();
    for family in [IPV4, IPV6] {
        let setting = Path::new(family).join(vxlan).join("forwarding");
        // A kernel may be without IPv6, and a write takes its RTNL lock.
        if !setting.exists() || is_on(&setting) {
            continue;
        }
        let guard = (family == IPV6).then(LearnedRoutesGuard::new).transpose();
        if let Err(error) = guard.and_then(|_guard| fs::write(&setting, "1")) {
            debug!(%error, family, "egress uses only the first uplink, and replies do not use XDP");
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
