//! Power failure and boot of a host.
//!
//! A host keeps its namespace, because its NICs, addresses and firewall are what a boot would
//! configure again. All that Shoal put into the kernel is removed. The page cache is not lost.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MntFlags, umount2};

use super::daemon::{KILL_DEADLINE, processes};
use super::sweep::{is_alive, mounts_below, remove_cgroup};
use super::{Lab, wait_for};

/// Reverts "Changes to the host" of `docs/installation.md`, and detaches programs that need no pin.
/// A veth may vanish meanwhile, with its task's namespace.
const RESET_NETWORK: &str = r#"
    for link in $(ip -brief link | sed 's/[@ ].*//'); do
        case $link in
            sh*) ip link delete $link || ! ip link show $link ;;
            *) tc qdisc delete dev $link clsact || true; ip link set $link xdp off || true ;;
        esac
    done
    ip -oneline address | awk '/ metric 2377 / { print "address delete", $4, "dev", $2 }' | ip -batch -
    for family in -4 -6; do ip $family route flush table 2377 || true; done
    for it in accept_local route_localnet; do echo 0 >/proc/sys/net/ipv4/conf/lo/$it; done
    ip neighbour flush all"#;

impl Lab {
    /// Cuts a host's power: it loses its link, processes, mounts, BPF maps and interfaces.
    ///
    /// # Errors
    /// The lab is not up, or a process does not end.
    pub fn kill_host(&self, host: &str) -> Result<()> {
        self.check_node(host)?;
        self.cut(host)?;
        let cgroup = self.cgroup(host).context("needs cgroups of version 2")?;
        fs::write(cgroup.join("cgroup.kill"), "1")
            .with_context(|| format!("cannot kill {}", cgroup.display()))?;
        wait_for(&format!("the processes of {host} to end"), KILL_DEADLINE, || {
            let left = processes(&cgroup);
            ensure!(left.iter().all(|pid| !is_alive(*pid)), "still running: {left:?}");
            directories(&cgroup)?.iter().try_for_each(|child| remove_cgroup(child))
        })?;
        fs::create_dir(cgroup.join("daemon"))?;

        // Unmounting would not do: other labs' mount namespaces may hold a copy of this one.
        let pins = self.host_dir(host).join("bpf");
        directories(&pins)?.iter().try_for_each(fs::remove_dir_all)?;
        for mount in mounts_below(&self.host_dir(host))? {
            if mount != pins && mount != self.state_dir(host) {
                umount2(&mount, MntFlags::MNT_DETACH)
                    .with_context(|| format!("cannot unmount {}", mount.display()))?;
            }
        }
        self.sh(host, RESET_NETWORK).map(drop)
    }

    /// Brings a host back after [`Self::kill_host`]: first its link, then its daemon.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn boot(&self, host: &str) -> Result<()> {
        self.heal(host)?;
        self.start(host)
    }
}

fn directories(parent: &Path) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(parent)?.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| path.is_dir()).collect())
}
