//! Keeps the daemon's memory, which holds secrets and the cluster's keys, out of swap.
//!
//! The systemd unit forbids swap to the daemon's cgroup, at no cost. Where no cgroup does, the
//! daemon locks its memory instead. The allocator cannot return locked pages to the kernel, so that
//! is done only on a host that has swap.

use std::path::Path;
use std::{fs, io};

use nix::errno::Errno;
use nix::libc;
use tracing::info;

/// Locks the daemon's memory if it could be swapped.
///
/// # Errors
/// It could, and the kernel refuses the lock.
pub fn keep_out() -> anyhow::Result<()> {
    if !can_be_swapped(Path::new("/")) {
        return Ok(());
    }
    lock().map_err(|error| {
        anyhow::anyhow!(
            "cannot keep secrets out of swap: {error}. Give the daemon CAP_IPC_LOCK or an \
             unlimited RLIMIT_MEMLOCK, or run it in a cgroup whose memory.swap.max is 0"
        )
    })?;
    info!("locked the daemon's memory, because the host has swap and no cgroup forbids its use");
    Ok(())
}

/// * `root` - where `proc` and `sys` are.
fn can_be_swapped(root: &Path) -> bool {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let cgroups = read("proc/self/cgroup".as_ref());
    let own = cgroups.lines().find_map(|line| line.strip_prefix("0::/"));
    let forbids = |cgroup: &Path| {
        read(&Path::new("sys/fs/cgroup").join(cgroup).join("memory.swap.max")).trim() == "0"
    };
    // The first line is a heading.
    let has_swap = read("proc/swaps".as_ref()).lines().count() > 1;
    has_swap && !own.is_some_and(|own| Path::new(own).ancestors().any(forbids))
}

/// Only pages that are used are locked, so reserved address space costs nothing. Child processes do
/// not inherit the lock.
#[expect(unsafe_code, reason = "nix has no MCL_ONFAULT")]
fn lock() -> io::Result<()> {
    // SAFETY: the call takes no pointer, and changes the contents of no memory.
    let rc = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    Ok(Errno::result(rc).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_can_be_swapped_on_a_host_with_swap_unless_a_cgroup_forbids_it() {
        let root = tempfile::tempdir().unwrap();
        let after = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            can_be_swapped(root.path())
        };
        assert!(!after("proc/swaps", "Filename Type Size Used Priority\n"));
        assert!(after("proc/swaps", "Filename Type Size Used Priority\n/swap file 8 0 -2\n"));
        assert!(after("proc/self/cgroup", "1:cpu:/\n0::/system.slice/shoal.service\n"));
        let unit = "sys/fs/cgroup/system.slice/shoal.service/memory.swap.max";
        assert!(!after(unit, "0\n"));
        assert!(after(unit, "max\n"));
        assert!(!after("sys/fs/cgroup/system.slice/memory.swap.max", "0\n"));
    }
}
