//! A switch: a bridge in a namespace, with veth pairs that behave as cables do.
//!
//! Three things differ between a veth pair and a cable, and each of them hides or invents faults:
//!
//! 1. A sender leaves checksums to hardware that a veth does not have, so XDP would see and
//!    forward packets whose checksum is only half there. TX offload is therefore off at the
//!    switch's ports: what arrives at a host is complete.
//! 2. GRO at a port would merge packets before the host sees them: off as well.
//! 3. What XDP transmits on a veth is delivered only if the *peer* has an XDP program too, so a
//!    port can have one that passes everything.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::netns::Netns;
use super::{checked, xdp_pass};

/// A bridge, and the namespace that it is in.
#[derive(Debug)]
pub struct Switch {
    /// Where the bridge and its ports are.
    pub ns: Netns,
    bridge: &'static str,
}

/// A host's end of a cable.
#[derive(Clone, Copy, Debug)]
pub struct Nic<'a> {
    /// Its name; `eth0.7` is VLAN 7 of `eth0`.
    pub interface: &'a str,
    /// Its address in a /24. It also gets [`ipv6_of`] that.
    pub address: Ipv4Addr,
    /// Whether the host leaves checksums and segmentation to the NIC, as by default.
    pub tx_offload: bool,
    /// Whether the host may transmit by XDP.
    pub xdp_tx: bool,
}

/// The IPv6 address with the digits of an IPv4 one: `fd88::12` for `10.88.0.12`.
pub fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [_, network, _, host] = address.octets();
    let as_hex = |byte: u8| u16::from(byte / 100) << 8 | u16::from(byte / 10 % 10 * 16 + byte % 10);
    Ipv6Addr::new(0xfd00 + as_hex(network), 0, 0, 0, 0, 0, 0, as_hex(host))
}

impl Switch {
    /// Creates a bridge in a namespace that is no host's.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn create(ns: Netns, bridge: &'static str) -> Result<Self> {
        ns.try_sh(&format!(
            "for it in all default; do echo 1 >/proc/sys/net/ipv6/conf/$it/disable_ipv6; done
             ip link add {bridge} up type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
        ))?;
        Ok(Self::open(ns, bridge))
    }

    /// One that was created before.
    pub(super) fn open(ns: Netns, bridge: &'static str) -> Self {
        Self { ns, bridge }
    }

    /// Connects a host to a new port.
    ///
    /// # Errors
    /// A name is taken, or the kernel refuses.
    pub fn plug(&self, port: &str, host: &Netns, nic: Nic<'_>) -> Result<()> {
        let Nic { interface, address, .. } = nic;
        let (eth, vlan) = interface.split_once('.').unwrap_or((interface, ""));
        let (bridge, netns) = (self.bridge, host.path());
        self.ns.try_sh(&format!(
            "ip link add {port} master {bridge} up type veth peer name {eth} netns {netns}"
        ))?;
        if nic.xdp_tx {
            self.ns.try_run(|| xdp_pass::attach(port))??;
        }
        self.ns.try_sh(&format!("ethtool -K {port} tx off gro off"))?;
        // During duplicate address detection an interface cannot resolve the neighbour of a packet
        // that it forwards. That packet would wait for a second.
        let raise = |name: &str| {
            format!(
                "for it in accept_dad accept_ra; do echo 0 >/proc/sys/net/ipv6/conf/{name}/$it; done
                 ip link set {name} up\n"
            )
        };
        let mut script = raise(eth);
        if !nic.tx_offload {
            script += &format!("ethtool -K {eth} tx off gro off\n");
        }
        if !vlan.is_empty() {
            script += &format!("ip link add link {eth} name {interface} type vlan id {vlan}\n");
            script += &raise(interface);
        }
        script += &format!(
            "ip addr add {address}/24 brd + dev {interface}
             ip addr add {}/64 dev {interface} nodad",
            ipv6_of(address)
        );
        host.try_sh(&script).map(drop)
    }
}

/// Sets offloads of an interface by `ethtool`'s names, in the calling thread's namespace.
///
/// # Errors
/// `ethtool` is missing or refuses.
pub fn offloads(interface: &str, settings: &[(&str, bool)]) -> Result<()> {
    let mut command = Command::new("ethtool");
    command.args(["-K", interface]);
    for (name, on) in settings {
        command.args([*name, if *on { "on" } else { "off" }]);
    }
    let output = command.output().context("cannot run ethtool: `cargo xtask setup` installs it")?;
    checked(&format!("ethtool -K {interface}"), &output).map(drop)
}
