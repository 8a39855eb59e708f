//! NIC models: what the links of a lab do with large packets.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde_json::Value;
use shoal_tests::lab::daemon::DATA_PATH_PORT;
use shoal_tests::lab::{CLIENT, Lab, SWITCH, netns, switch};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Model {
    /// The switch segments and the hosts coalesce, in software.
    Lab,
    /// Plain TCP crosses whole, VXLAN is segmented and coalesced in software, and the switch checks
    /// source addresses.
    Cloud,
    /// No TSO, GSO or GRO: every segment crosses alone.
    Wire,
}

impl Model {
    pub const ALL: [Self; 3] = [Self::Lab, Self::Cloud, Self::Wire];

    pub fn name(self) -> &'static str {
        match self {
            Self::Lab => "lab",
            Self::Cloud => "cloud",
            Self::Wire => "wire",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Lab => "lab NIC model (all segmentation in software)",
            Self::Cloud => "cloud NIC model (offloads for TCP, none for VXLAN)",
            Self::Wire => "wire NIC model (no TSO, GSO or GRO)",
        }
    }
}

/// The interfaces that a model applies to.
#[derive(Default)]
pub struct Nics {
    /// Those of hosts and tasks, with their namespaces.
    interfaces: Vec<(PathBuf, &'static str)>,
    /// Hosts of the cloud model, with the foreign source addresses that the switch allows them.
    hosts: Vec<(&'static str, Vec<Ipv4Addr>)>,
    is_cloud: bool,
}

impl Nics {
    /// Adds an interface that only has its offloads set.
    pub fn add_interface(&mut self, netns: PathBuf, name: &'static str) {
        self.interfaces.push((netns, name));
    }

    /// Adds hosts. Routers need `foreign` sources; they pass the same check, at the same cost.
    pub fn add_hosts<const N: usize>(
        &mut self,
        lab: &Lab,
        hosts: [&'static str; N],
        foreign: &[Ipv4Addr],
    ) {
        for host in hosts {
            self.add_interface(lab.netns(host), "eth0");
            self.hosts.push((host, foreign.to_vec()));
        }
    }

    pub fn set(&mut self, lab: &Lab, model: Model) -> Result<()> {
        if std::mem::take(&mut self.is_cloud) {
            self.leave_cloud(lab)?;
        }
        let settings = ["tso", "gso", "gro"].map(|name| (name, model != Model::Wire));
        for (netns, interface) in &self.interfaces {
            netns::inside(netns, || switch::offloads(interface, &settings))??;
        }
        // The client never coalesces, and has TSO only in the cloud.
        let is_cloud = model == Model::Cloud;
        let client = [("tx", is_cloud), ("tso", is_cloud), ("gso", model != Model::Wire)];
        lab.inside(CLIENT, || switch::offloads("eth0", &client))??;
        if is_cloud {
            self.enter_cloud(lab).context("cannot set up the cloud model")?;
        }
        self.is_cloud = is_cloud;
        Ok(())
    }

    /// Prints what shows that the cloud model took effect, while it is set.
    pub fn print_counters(&self, lab: &Lab) -> Result<()> {
        if !self.is_cloud {
            return Ok(());
        }
        let mut sent = Vec::new();
        for (host, _) in &self.hosts {
            let link: Value = serde_json::from_str(&lab.sh(host, "ip -json -s link show soft")?)?;
            sent.push(format!("{host} {}", link[0]["stats64"]["tx"]["packets"]));
        }
        eprintln!("bench: cloud, VXLAN packets after segmentation: {}", sent.join(", "));
        eprintln!("bench: cloud, the source check dropped {} packets", dropped(lab)?);
        Ok(())
    }

    /// A veth coalesces only if its peer has no TSO at all. So VXLAN leaves each host by a second,
    /// one-way cable without TSO, and the switch's port coalesces it for the receiver. Packets
    /// below 256 bytes skip that detour: no NIC has anything to do for them.
    fn enter_cloud(&self, lab: &Lab) -> Result<()> {
        // GRO looks into VXLAN only where a tunnel's socket has the port.
        let tunnel = format!("type vxlan external udp6zerocsumrx dstport {DATA_PATH_PORT}");
        lab.sh(SWITCH, &format!("ip link add gro0 up {tunnel}; ethtool -K {CLIENT} tx on"))?;
        for (host, _) in &self.hosts {
            let netns = lab.netns_name(host);
            let port = format!(
                "ethtool -K {host} tx on
                 ip link add soft-{host} mtu 65535 master br0 type veth \
                     peer name soft mtu 65535 netns {netns}
                 bridge link set dev soft-{host} \
                     learning off flood off mcast_flood off bcast_flood off
                 ethtool -K soft-{host} gro on
                 ip link set soft-{host} up"
            );
            lab.sh(SWITCH, &port)?;
            // By tc, because an nftables egress rule misses the packets of Shoal's fast path.
            let cable = format!(
                "echo 1 >/proc/sys/net/ipv6/conf/soft/disable_ipv6
                 ethtool -K soft tso off
                 ip link set soft up
                 tc qdisc replace dev eth0 clsact
                 divert() {{
                     tc filter add dev eth0 egress prio $1 protocol $2 u32 \
                         match u8 0 0xff at $4 classid 1:1
                     tc filter add dev eth0 egress prio $1 protocol $2 u32 \
                         match $3 protocol 17 0xff match $3 dport {DATA_PATH_PORT} 0xffff \
                         action mirred egress redirect dev soft
                 }}
                 divert 60004 ip ip 2
                 divert 60006 ipv6 ip6 4"
            );
            lab.sh(host, &cable)?;
        }
        lab.run(SWITCH, &["nft", &self.source_check(lab)]).map(drop)
    }

    fn leave_cloud(&self, lab: &Lab) -> Result<()> {
        lab.sh(SWITCH, "nft delete table bridge cloud; ip link del gro0")?;
        for (host, _) in &self.hosts {
            // Without tcx, Shoal's programs are on the same qdisc.
            let cable = "for it in 60004 60006; do tc filter del dev eth0 egress prio $it; done
                 tc filter show dev eth0 ingress | grep -q . || tc qdisc del dev eth0 clsact
                 ip link del soft";
            lab.sh(host, cable)?;
        }
        let mut ports = self.hosts.iter().map(|(host, _)| *host).chain([CLIENT]);
        ports.try_for_each(|port| lab.sh(SWITCH, &format!("ethtool -K {port} tx off")).map(drop))
    }

    /// The switch's rules. ICMPv6 passes, because neighbour discovery uses link-local sources.
    fn source_check(&self, lab: &Lab) -> String {
        let [mut ipv4, mut ipv6] = [Vec::new(), Vec::new()];
        for host in lab.hosts() {
            let foreign = self.hosts.iter().find(|(it, _)| *it == host).map(|(_, it)| it);
            let mut sources = lab.addrs(&host).to_vec();
            sources.extend(foreign.into_iter().flatten().copied().map(IpAddr::from));
            for port in foreign.map(|_| format!("soft-{host}")).into_iter().chain([host]) {
                for source in &sources {
                    let allowed = if source.is_ipv4() { &mut ipv4 } else { &mut ipv6 };
                    allowed.push(format!("\"{port}\" . {source}"));
                }
            }
        }
        format!(
            "table bridge cloud {{ chain sources {{
                 type filter hook forward priority 0
                 iif . ip saddr {{ {} }} accept
                 iif . ip6 saddr {{ {} }} accept
                 meta l4proto ipv6-icmp accept
                 meta protocol {{ ip, ip6 }} counter drop
             }}; }}",
            ipv4.join(", "),
            ipv6.join(", ")
        )
    }
}

/// Packets that the cloud model's switch has dropped for their source address.
fn dropped(lab: &Lab) -> Result<u64> {
    let rules = lab.sh(SWITCH, "nft list table bridge cloud")?;
    let count = rules.split_whitespace().skip_while(|word| *word != "packets").nth(1);
    Ok(count.context("the source check has no counter")?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_that_were_given_a_foreign_source_may_use_it() {
        let lab = Lab::new("/w".as_ref(), "bench", 4).unwrap();
        let mut nics = Nics::default();
        nics.add_hosts(&lab, ["n1", "n2"], &[]);
        nics.add_hosts(&lab, ["n3", "n4"], &[lab.addr(CLIENT)]);
        let rules = nics.source_check(&lab);
        assert!(rules.contains(r#""n3" . 10.88.0.100"#), "{rules}");
        assert!(rules.contains(r#""soft-n1" . fd88::1,"#), "{rules}");
        assert!(!rules.contains(r#"n1" . 10.88.0.100"#), "{rules}");
    }
}
