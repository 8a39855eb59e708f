//! Turns the host's outbound IPsec policies into the table of the
//! [guard](shoal_datapath::ipsec), and tells which peers they cover.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnetwork::IpNetwork;
use shoal_datapath::abi::{Address, IPSEC_RULES_MAX, IpsecRule, IpsecRules, Selector};
use shoal_datapath::wire::protocol::{TCP, UDP};

use crate::keys::address_bytes;

/// One policy of the kernel. A mask of zero selects every value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The senders that it selects.
    pub source: IpNetwork,
    /// The receivers, of the same family.
    pub destination: IpNetwork,
    /// The IP protocol, or 0 for all.
    pub protocol: u8,
    /// The source port and the destination port.
    pub ports: [u16; 2],
    /// Their masks.
    pub port_masks: [u16; 2],
    /// The firewall mark and its mask.
    pub mark: [u32; 2],
    /// The index of the outgoing interface, or 0 for all.
    pub interface: u32,
    /// Of the policies that select a packet, the one with the lowest number decides.
    pub priority: u32,
    /// It neither blocks nor transforms its packets.
    pub allows_cleartext: bool,
}

impl Policy {
    fn rule(&self) -> IpsecRule {
        let (source, source_mask) = (address_bytes(self.source.ip()), mask(bits(self.source)));
        let protocol_mask = if self.protocol == 0 { 0 } else { u8::MAX };
        let interface_mask = if self.interface == 0 { 0 } else { u32::MAX };
        let [mark, mark_mask] = self.mark;
        IpsecRule {
            value: Selector::new(&source, self.protocol, self.ports, (mark, self.interface)),
            mask: Selector::new(
                &source_mask,
                protocol_mask,
                self.port_masks,
                (mark_mask, interface_mask),
            ),
            covers: (!self.allows_cleartext).into(),
        }
    }
}

/// The rules for each destination network, by its prefix length and its address in IPv6 form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(BTreeMap<(u32, Address), IpsecRules>);

impl Table {
    /// It is empty unless a policy protects packets without a firewall mark, as Shoal's are.
    #[must_use]
    pub fn of(policies: &[Policy]) -> Self {
        if policies.iter().all(|it| it.allows_cleartext || it.mark[0] & it.mark[1] != 0) {
            return Self::default();
        }
        // With an entry of its own, no IPv4 address matches an IPv6 policy.
        let all_of_ipv4 = key(IpNetwork::new(Ipv4Addr::UNSPECIFIED.into(), 0).expect("0 is valid"));
        let mut by_destination = BTreeMap::from([(all_of_ipv4, Vec::new())]);
        for policy in policies {
            by_destination.entry(key(policy.destination)).or_default().push(policy);
        }
        let rules_for = |&(length, address): &(u32, Address)| {
            let is_ipv4 = length >= all_of_ipv4.0 && network(all_of_ipv4.0, address) == all_of_ipv4;
            let wider = (if is_ipv4 { all_of_ipv4.0 } else { 0 }..=length)
                .filter_map(|length| by_destination.get(&network(length, address)));
            ((length, address), rules(wider.flatten().copied().collect()))
        };
        Self(by_destination.keys().map(rules_for).collect())
    }

    /// Whether the host needs no guard.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entries of `IPSEC_POLICIES`.
    #[must_use]
    pub const fn entries(&self) -> &BTreeMap<(u32, Address), IpsecRules> {
        &self.0
    }

    /// The rules of the most specific network that has this address.
    #[must_use]
    pub fn rules(&self, address: &Address) -> Option<&IpsecRules> {
        (0..=128).rev().find_map(|length| self.0.get(&network(length, *address)))
    }

    /// Whether a policy may cover a packet of the tunnel or of its bypass.
    #[must_use]
    pub fn covers(&self, from: IpAddr, to: SocketAddr) -> bool {
        let rules = self.rules(&address_bytes(to.ip()));
        // The source port differs from flow to flow, and the interface may change.
        let known = Selector::new(&[u8::MAX; 16], u8::MAX, [0, u16::MAX], (u32::MAX, 0));
        let packet =
            |protocol| Selector::new(&address_bytes(from), protocol, [0, to.port()], (0, 0));
        rules.is_some_and(|rules| [UDP, TCP].into_iter().any(|it| rules.cover(&packet(it), &known)))
    }
}

/// Policies that do not fit become one rule, which covers every packet that reaches it.
fn rules(mut policies: Vec<&Policy>) -> IpsecRules {
    policies.sort_by_key(|it| (it.priority, it.allows_cleartext));
    while policies.pop_if(|last| last.allows_cleartext).is_some() {}
    let mut rules = IpsecRules::default();
    if policies.len() > IPSEC_RULES_MAX {
        rules.rules[IPSEC_RULES_MAX - 1].covers = 1;
        policies.truncate(IPSEC_RULES_MAX - 1);
    }
    rules.rules.iter_mut().zip(policies).for_each(|(rule, policy)| *rule = policy.rule());
    rules
}

fn key(of: IpNetwork) -> (u32, Address) {
    network(bits(of), address_bytes(of.ip()))
}

/// The prefix length in IPv6 form.
fn bits(of: IpNetwork) -> u32 {
    u32::from(of.prefix()) + if of.is_ipv4() { 96 } else { 0 }
}

fn network(length: u32, address: Address) -> (u32, Address) {
    (length, (u128::from_be_bytes(address) & u128::from_be_bytes(mask(length))).to_be_bytes())
}

fn mask(length: u32) -> Address {
    u128::MAX.unbounded_shl(128 - length).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn esp(destination: &str) -> Policy {
        let destination: IpNetwork = destination.parse().unwrap();
        Policy {
            source: if destination.is_ipv4() { "0.0.0.0/0" } else { "::/0" }.parse().unwrap(),
            destination,
            protocol: 0,
            ports: [0; 2],
            port_masks: [0; 2],
            mark: [0; 2],
            interface: 0,
            priority: 100,
            allows_cleartext: false,
        }
    }

    fn to_port(port: u16, policy: Policy) -> Policy {
        Policy { protocol: UDP, ports: [0, port], port_masks: [0, u16::MAX], ..policy }
    }

    fn covered(policies: &[Policy], peer: &str) -> bool {
        let peer: IpAddr = peer.parse().unwrap();
        let own = if peer.is_ipv4() { "10.0.0.1" } else { "fd00::1" }.parse().unwrap();
        Table::of(policies).covers(own, SocketAddr::new(peer, 4_789))
    }

    #[test]
    fn a_policy_covers_only_the_peers_that_it_selects() {
        assert!(covered(&[esp("10.0.0.0/24")], "10.0.0.2"));
        assert!(!covered(&[esp("10.0.0.0/24")], "10.0.1.2"));
        assert!(covered(&[to_port(4_789, esp("10.0.0.2/32"))], "10.0.0.2"));
        assert!(!covered(&[to_port(53, esp("10.0.0.2/32"))], "10.0.0.2"));
        let from = |source: &str| Policy { source: source.parse().unwrap(), ..esp("10.0.0.0/8") };
        assert!(covered(&[from("10.0.0.0/31")], "10.0.0.2"));
        assert!(!covered(&[from("10.0.0.2/31")], "10.0.0.2"));
    }

    #[test]
    fn a_policy_covers_only_its_own_family() {
        assert!(covered(&[esp("::/0")], "fd00::2") && !covered(&[esp("::/0")], "10.0.0.2"));
        assert!(!covered(&[esp("::/0"), to_port(53, esp("10.0.0.0/8"))], "10.0.0.2"));
        assert!(
            covered(&[esp("0.0.0.0/0")], "10.0.0.2") && !covered(&[esp("0.0.0.0/0")], "fd00::2")
        );
    }

    #[test]
    fn the_priority_decides_and_not_the_length_of_the_prefix() {
        let exempt = |priority| Policy { priority, allows_cleartext: true, ..esp("10.0.0.2/32") };
        assert!(!covered(&[esp("10.0.0.0/8"), exempt(99)], "10.0.0.2"));
        assert!(covered(&[esp("10.0.0.0/8"), exempt(100)], "10.0.0.2"));
        assert!(covered(&[esp("10.0.0.0/8"), exempt(99)], "10.0.0.3"));
        // Some flows of the tunnel have another source port.
        let of_one_port = Policy { ports: [500, 0], port_masks: [u16::MAX, 0], ..exempt(1) };
        assert!(covered(&[esp("10.0.0.0/8"), of_one_port], "10.0.0.2"));
    }

    #[test]
    fn policies_beyond_the_limit_cover_their_whole_network() {
        let many = |count| Vec::from_iter((1..=count).map(|it| to_port(it, esp("10.0.0.2/32"))));
        assert!(!covered(&many(24), "10.0.0.2"));
        assert!(covered(&many(25), "10.0.0.2") && !covered(&many(25), "10.0.0.3"));
    }

    #[test]
    fn exemptions_and_marked_policies_need_no_guard() {
        let marked = Policy { mark: [7, 0xff], ..esp("0.0.0.0/0") };
        assert!(Table::of(&[marked, Policy { allows_cleartext: true, ..esp("::/0") }]).is_empty());
        assert!(!covered(&[marked, esp("10.9.0.0/16")], "10.0.0.2"));
    }
}
