//! Firewall rules that admit the traffic between nodes.

/// The rule for each firewall that people have.
///
/// * `protocol` - `tcp` or `udp`.
pub fn advice(port: impl std::fmt::Display, protocol: &str) -> String {
    format!(
        "If a firewall keeps {port}/{protocol} closed, allow it on each node. NETWORK is the \
         nodes' subnet, and ZONE its firewalld zone:\n\x20 ufw allow proto {protocol} from \
         NETWORK to any port {port}\n\x20 firewall-cmd --permanent --zone ZONE --add-port \
         {port}/{protocol} && firewall-cmd --reload\n\x20 nft insert rule inet filter input ip \
         saddr NETWORK {protocol} dport {port} accept"
    )
}

/// The rule that lets bulk flows bypass the tunnel.
pub fn bypass_advice(port: u32) -> String {
    format!(
        "To speed up bulk transfers, allow {port}/tcp between the nodes, in both directions and \
         without a handshake: in security groups, firewalls between the hosts, and each host's \
         egress firewall. A host's input firewall needs no rule. If the port is open, check the \
         path MTU, and that no server on the peer uses the port."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_firewall_has_its_rule() {
        let advice = advice(4789, "udp");
        for rule in [
            "\n  ufw allow proto udp from NETWORK to any port 4789\n",
            "\n  firewall-cmd --permanent --zone ZONE --add-port 4789/udp && firewall-cmd --reload\n",
            "\n  nft insert rule inet filter input ip saddr NETWORK udp dport 4789 accept",
        ] {
            assert!(advice.contains(rule), "{advice}");
        }
    }
}
