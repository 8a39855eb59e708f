//! The nodes' firewall: default-drop and stateful, like `ufw`, with only the documented ports open.

use anyhow::Result;

use super::Lab;

/// The table of `docs/installation.md`, without 4789/tcp, which the programs take before an
/// inbound firewall sees it.
const DOCUMENTED: [(&str, u16); 4] = [("tcp", 2377), ("udp", 4789), ("udp", 2377), ("udp", 2378)];

impl Lab {
    /// Gives each node its firewall. It outlasts a reboot, as one does that is loaded at boot.
    ///
    /// # Errors
    /// `nft` is missing.
    pub fn add_firewalls(&self) -> Result<()> {
        let ports = DOCUMENTED.map(|(protocol, port)| format!("{protocol} dport {port} accept"));
        let script = format!(
            "nft 'table inet firewall {{
                 chain input {{
                     type filter hook input priority 0; policy drop
                     iifname lo accept
                     ct state established,related accept
                     meta l4proto {{ icmp, ipv6-icmp }} accept
                     ct state invalid drop
                     {}
                 }}
                 chain forward {{ type filter hook forward priority 0; policy drop; }}
             }}'",
            ports.join("\n")
        );
        self.nodes().iter().try_for_each(|host| self.sh(host, &script).map(drop))
    }

    /// Opens a port for TCP and UDP on all nodes that have a firewall.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn open_port(&self, port: u16) -> Result<()> {
        self.accept("input", &format!("meta l4proto {{ tcp, udp }} th dport {port}"))
    }

    /// Lets the firewalls accept what an nftables expression matches, in `input` or `forward`.
    ///
    /// # Errors
    /// The lab is not up, or `nft` rejects the expression.
    pub fn accept(&self, chain: &str, expression: &str) -> Result<()> {
        let script = format!(
            "! nft list table inet firewall || nft 'add rule inet firewall {chain} {expression} accept'"
        );
        self.nodes().iter().try_for_each(|host| self.sh(host, &script).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_ports_are_those_of_the_manual() {
        let page = std::fs::read_to_string(crate::root().join("docs/installation.md")).unwrap();
        let section = page.split("\n## ").find(|it| it.starts_with("Firewall ports")).unwrap();
        let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
        let mut listed: Vec<_> = cells.skip(2).flat_map(|cell| cell.split(", ")).collect();
        assert_eq!(listed.remove(2), "4789/tcp");
        assert_eq!(listed, DOCUMENTED.map(|(protocol, port)| format!("{port}/{protocol}")));
    }
}
