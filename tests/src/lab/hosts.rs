//! The hosts of a lab and their links.
//!
//! The switch's port toward host `n1` is named `n1`, the other end is the host's `eth0`. No
//! interface of a lab is ever in the machine's own namespace, so names need not be unique there.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MsFlags, mount};

use super::netns::{Netns, add_netns};
use super::switch::{Nic, Switch};
use super::{CLIENT, Lab, SWITCH, daemon};

/// The bridge of the hosts' first NICs.
pub(super) const BRIDGE: &str = "br0";
/// Creates a Docker Engine's default bridge, unless it is there.
pub(super) const DOCKER0: &str = "ip link show docker0 || { ip link add docker0 up type bridge
    ip addr add 172.17.0.1/16 brd + dev docker0; }";

impl Lab {
    /// Makes namespaces, switch, links, addresses, mounts and cgroups.
    pub(super) fn build(&self) -> Result<()> {
        ensure!(crate::is_root(), "a lab needs root: it makes network namespaces and mounts");
        let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
        ensure!(has_ipv6, "a lab needs IPv6 in the kernel: boot without ipv6.disable=1");
        let switch = Switch::create(self.add_host(SWITCH)?, BRIDGE)?;
        for host in self.hosts() {
            let is_node = host != CLIENT;
            let address = self.addr(&host);
            let nic = Nic { interface: "eth0", address, tx_offload: is_node, xdp_tx: is_node };
            switch.plug(&host, &self.add_host(&host)?, nic)?;
            fs::write(self.settings_file(&host), "")?;
            mount_bpffs(&self.host_dir(&host).join("bpf"))?;
        }
        daemon::make_cgroups(self)
    }

    /// A namespace and a directory, without a link.
    pub(super) fn add_host(&self, host: &str) -> Result<Netns> {
        let dir = self.host_dir(host);
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        add_netns(&self.netns_name(host))?;
        let netns = Netns::open(&self.netns(host))?;
        netns.try_sh("ip link set lo up")?;
        Ok(netns)
    }

    /// Gives each node what users' hosts have beside their address: the bridge of a Docker Engine,
    /// the same on all of them, and a secondary address, as clouds hand out.
    ///
    /// # Errors
    /// They have it already.
    pub fn add_extra_addresses(&self) -> Result<()> {
        self.nodes().iter().try_for_each(|host| {
            let secondary = self.secondary_addr(host);
            self.sh(host, &format!("{DOCKER0}; ip addr add {secondary}/24 brd + dev eth0"))
                .map(drop)
        })
    }

    /// Takes from the switch what costs each packet more than a host does, and so hides differences
    /// between hosts: bridge netfilter, and the XDP programs at the ports of all but `with_xdp`.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn make_switch_lean(&self, with_xdp: &[&str]) -> Result<()> {
        let off =
            "for it in /proc/sys/net/bridge/bridge-nf-call-*; do ! [ -e $it ] || echo 0 >$it; done";
        self.sh(SWITCH, off)?;
        for port in self.nodes().iter().filter(|host| !with_xdp.contains(&host.as_str())) {
            self.sh(SWITCH, &format!("ip link set {port} xdp off; ethtool -K {port} gro off"))?;
        }
        Ok(())
    }

    /// Sets the MTU of a host's link, at both of its ends.
    ///
    /// # Errors
    /// No such host, or the kernel refuses the size.
    pub fn set_mtu(&self, host: &str, mtu: u16) -> Result<()> {
        self.check_host(host)?;
        self.sh(SWITCH, &format!("ip link set {host} mtu {mtu}"))?;
        self.sh(host, &format!("ip link set eth0 mtu {mtu}")).map(drop)
    }

    /// Takes a host's links away at the switch, as if its cables were pulled.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn cut(&self, host: &str) -> Result<()> {
        self.set_ports(host, "down")
    }

    /// Brings a host's links back.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn heal(&self, host: &str) -> Result<()> {
        self.set_ports(host, "up")
    }

    fn set_ports(&self, host: &str, state: &str) -> Result<()> {
        self.check_host(host)?;
        let script = format!("for port in {host} {}", self.cluster_port(host));
        self.sh(SWITCH, &format!("{script}; do ip link set $port {state}; done")).map(drop)
    }

    /// Whether a host's port at the switch is up.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn is_linked(&self, host: &str) -> Result<bool> {
        let text = self.run(SWITCH, &["ip", "-json", "link", "show", "dev", host])?;
        let links: serde_json::Value = serde_json::from_str(&text)?;
        let flags = links[0]["flags"].as_array().cloned().unwrap_or_default();
        Ok(flags.iter().any(|f| f == "UP"))
    }
}

/// A BPF file system of its own, so that unmounting it removes every pin.
fn mount_bpffs(path: &Path) -> Result<()> {
    fs::create_dir_all(path)?;
    mount(Some("bpf"), path, Some("bpf"), MsFlags::empty(), Some("mode=0700"))
        .with_context(|| format!("cannot mount a BPF file system at {}", path.display()))?;
    // A shared mount would live on in every mount namespace that a task makes.
    mount(None::<&str>, path, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)
        .with_context(|| format!("cannot make {} private", path.display()))
}
