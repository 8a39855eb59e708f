//! Faults of the network between chosen hosts: partitions in one direction, and latency.
//!
//! Both are nftables rules at the sender's port of the switch, so no host sees their cause. ARP and
//! neighbour discovery are exempt: without them a partition would cut both directions.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::daemon::{DATA_PATH_PORT, MANAGER_PORT};
use super::delay_line::DelayLine;
use super::underlay::Underlay;
use super::{Lab, SWITCH, switch};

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

/// Latency between hosts; it ends with this value.
pub struct Latency<'a> {
    lab: &'a Lab,
    tables: Vec<String>,
    /// Dropped after the rules that lead to it.
    line: DelayLine,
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
        let actions = match traffic {
            Traffic::All => vec!["drop".to_owned()],
            Traffic::DataPath => vec![format!("udp dport {DATA_PATH_PORT} drop")],
            Traffic::Control => {
                ["sport", "dport"].map(|port| format!("tcp {port} {MANAGER_PORT} drop")).into()
            }
        };
        self.add_rules(&format!("block-{from}-{to}"), -1, (from, to), &actions)
    }

    /// Ends every [`Self::block`] from one host to another.
    ///
    /// # Errors
    /// There is none.
    pub fn unblock(&self, from: &str, to: &str) -> Result<()> {
        [from, to].into_iter().try_for_each(|host| self.check_host(host))?;
        let deleted = self.delete_rules(&format!("block-{from}-{to}"));
        deleted.map_err(|error| error.context(format!("nothing from {from} to {to} is blocked")))
    }

    /// Adds a round-trip time between each two of these nodes.
    ///
    /// # Errors
    /// No such node, or two of them have a latency already.
    pub fn delay(&self, nodes: &[&str], round_trip: Duration) -> Result<Latency<'_>> {
        nodes.iter().try_for_each(|node| self.check_node(node))?;
        let line =
            self.inside(SWITCH, || DelayLine::new(self.cluster_bridge(), round_trip / 2))??;
        let mut latency = Latency { lab: self, tables: Vec::new(), line };
        let forward = [format!("fwd to {}", latency.line.interface())];
        for from in nodes {
            for to in nodes.iter().filter(|to| from != *to) {
                let table = format!("delay-{from}-{to}");
                let is_taken = self.sh(SWITCH, &format!("nft list table netdev {table}")).is_ok();
                ensure!(!is_taken, "{from} and {to} have a latency already");
                self.add_rules(&table, 0, (from, to), &forward)?;
                latency.tables.push(table);
            }
        }
        Ok(latency)
    }

    /// * `priority` - the lower runs first.
    fn add_rules(
        &self,
        table: &str,
        priority: i32,
        (from, to): (&str, &str),
        actions: &[String],
    ) -> Result<()> {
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
        let script = format!(
            "nft 'table netdev {table} {{ chain sent {{
                 type filter hook ingress device \"{port}\" priority {priority};
                 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept; {rules}
             }}; }}'"
        );
        self.sh(SWITCH, &script).map(drop)
    }

    fn delete_rules(&self, table: &str) -> Result<()> {
        self.sh(SWITCH, &format!("nft delete table netdev {table}")).map(drop)
    }
}

impl Drop for Latency<'_> {
    fn drop(&mut self) {
        for table in &self.tables {
            // The lab may be down already.
            let _ = self.lab.delete_rules(table);
        }
    }
}
