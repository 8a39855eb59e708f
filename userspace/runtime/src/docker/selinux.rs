//! SELinux labels for what an engine's containers must reach on this host.
//!
//! The types are those of the policy `container-selinux`. Without SELinux nothing is done, and a
//! policy that lacks the types refuses them. Either way, the engine's first container shows whether
//! tasks can run.

use std::fs;
use std::path::Path;

use rustix::fs::{XattrFlags, setxattr};
use shoal_shim::protocol::{SELINUX_ENABLED, SELINUX_SHARED};

/// A container may connect only to sockets of its own type.
const SOCKET: &str = "system_u:system_r:container_t:s0";
/// The label of the sockets that this thread creates.
const NEW_SOCKETS: &str = "/proc/thread-self/attr/sockcreate";

fn is_enabled() -> bool {
    Path::new(SELINUX_ENABLED).exists()
}

/// Lets containers that have a file mounted use it.
pub(super) fn share(path: &Path) {
    if is_enabled() {
        let _ = setxattr(path, "security.selinux", SELINUX_SHARED.as_bytes(), XattrFlags::empty());
    }
}

/// Lets containers connect to the socket that `create` makes.
pub(super) fn with_shared_socket<T>(create: impl FnOnce() -> T) -> T {
    let is_labelled = is_enabled() && fs::write(NEW_SOCKETS, SOCKET).is_ok();
    let socket = create();
    if is_labelled {
        // An empty line restores the default.
        let _ = fs::write(NEW_SOCKETS, "\n");
    }
    socket
}
