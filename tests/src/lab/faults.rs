//! Faults of the network between chosen hosts: partitions in one direction, and latency.
//!
//! Both are nftables rules at the sender's port of the switch, so no host sees their cause. ARP and
//! neighbour discovery are exempt: without them a partition would cut both directions.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::daemon::{DATA_PATH_PORT, MANAGER_PORT};
use super::delay_line::DelayLine;
use super::underlay::Underlay;
use super::{Lab, SWITCH, switch, wait_for};

/// Which packets a partition drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Every one.
    All,
    /// The tunnels between nodes.
    DataPath,
    /// Connections with managers.
    Control,
}

/// Latency between hosts; it ends with this value, or with this process however that ends.
pub struct Latency {
    /// Owns the rules: the kernel deletes them when it ends, which it does with its input.
    nft: Child,
    _line: DelayLine,
}

impl Lab {
    /// Drops what one host sends to another, and not what comes back.
    ///
    /// # Errors
    /// No such host, or the switch cannot tell this traffic from other.
    pub fn block(&self, from: &str, to: &str, traffic: Traffic) -> Result<()> {
        ensure!(
            traffic == Traffic::All || self.underlay != Underlay::Vpn,
            "the switch cannot see ports inside a VPN: block all traffic"
        );
        ensure!(from != to, "a partition is between two different hosts");
        let actions = match traffic {
            Traffic::All => vec!["drop".to_owned()],
            Traffic::DataPath => vec![format!("udp dport {DATA_PATH_PORT} drop")],
            Traffic::Control => {
                ["sport", "dport"].map(|port| format!("tcp {port} {MANAGER_PORT} drop")).into()
            }
        };
        let chain = self.chain(-1, (from, to), &actions)?;
        self.sh(SWITCH, &format!("nft 'table netdev block-{from}-{to} {{ {chain}; }}'")).map(drop)
    }

    /// Drops a percentage of the packets from one host to another, until [`Self::unblock`].
    ///
    /// # Errors
    /// There is no such host.
    pub fn lose(&self, from: &str, to: &str, percent: u8) -> Result<()> {
        let action = format!("numgen random mod 100 < {percent} drop");
        let chain = self.chain(-1, (from, to), &[action])?;
        self.sh(SWITCH, &format!("nft 'table netdev block-{from}-{to} {{ {chain}; }}'")).map(drop)
    }

    /// Ends every [`Self::block`] from one host to another.
    ///
    /// # Errors
    /// There is none.
    pub fn unblock(&self, from: &str, to: &str) -> Result<()> {
        [from, to].into_iter().try_for_each(|host| self.check_host(host))?;
        let deleted = self.sh(SWITCH, &format!("nft delete table netdev block-{from}-{to}"));
        ensure!(deleted.is_ok(), "nothing from {from} to {to} is blocked");
        Ok(())
    }

    /// Adds a round-trip time between each two of these nodes.
    ///
    /// # Errors
    /// No such node, or two of them have a latency already.
    pub fn delay(&self, nodes: &[&str], round_trip: Duration) -> Result<Latency> {
        nodes.iter().try_for_each(|node| self.check_node(node))?;
        let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let pairs: BTreeSet<_> = pairs.filter(|(from, to)| from != to).collect();
        ensure!(!pairs.is_empty(), "latency is between two different nodes at least");
        let line =
            self.inside(SWITCH, || DelayLine::new(self.cluster_bridge(), round_trip / 2))??;
        let forward = [format!("fwd to {}", line.interface())];
        let (before, mut commands, mut last) = (self.faults()?, String::new(), String::new());
        for (from, to) in pairs {
            last = format!("delay {from} {to}");
            ensure!(!before.contains(&last), "{from} and {to} have a latency already");
            let chain = self.chain(0, (from, to), &forward)?;
            commands += &format!("table netdev delay-{from}-{to} {{ flags owner; {chain}; }}\n");
        }
        let mut nft = Command::new("nft");
        nft.arg("--interactive").stdin(Stdio::piped()).stdout(Stdio::null());
        let nft = self.inside(SWITCH, || nft.spawn())?.context("cannot run nft")?;
        let mut latency = Latency { nft, _line: line };
        latency.nft.stdin.as_mut().expect("it is a pipe").write_all(commands.as_bytes())?;
        wait_for("nft to add the rules", Duration::from_secs(20), || {
            self.faults()?.contains(&last).then_some(()).context("they are not there")
        })?;
        Ok(latency)
    }

    /// The partitions and latencies in force, as `block n1 n2`.
    ///
    /// # Errors
    /// The lab is not up, or nft is missing.
    pub fn faults(&self) -> Result<Vec<String>> {
        let tables = self.sh(SWITCH, "nft list tables netdev")?;
        let names = tables.lines().filter_map(|line| line.strip_prefix("table netdev "));
        Ok(names.map(|name| name.replace('-', " ")).collect())
    }

    /// One line of nft that does `actions` to what one host sends to another.
    ///
    /// * `priority` - the lower runs first.
    fn chain(&self, priority: i32, (from, to): (&str, &str), actions: &[String]) -> Result<String> {
        [from, to].into_iter().try_for_each(|host| self.check_host(host))?;
        let mut v4 = vec![self.addr(to), self.secondary_addr(to)];
        if let std::net::IpAddr::V4(address) = self.cluster_addr(to) {
            v4.push(address);
        }
        let v6 = v4.iter().map(|address| switch::ipv6_of(*address).to_string());
        let v6 = v6.collect::<Vec<_>>().join(", ");
        let v4 = v4.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let rule =
            |action| format!("ip daddr {{ {v4} }} {action}; ip6 daddr {{ {v6} }} {action}; ");
        let rules: String = actions.iter().map(rule).collect();
        // A node and the client meet on the first NIC, whatever the nodes use between them.
        let is_between_nodes = self.check_node(to).is_ok();
        let port = if is_between_nodes { self.cluster_port(from) } else { from.to_owned() };
        Ok(format!(
            "chain sent {{ type filter hook ingress device \"{port}\" priority {priority}; \
             icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept; {rules}}}"
        ))
    }
}

impl Drop for Latency {
    fn drop(&mut self) {
        // Closes its input first.
        let _ = self.nft.wait();
    }
}
