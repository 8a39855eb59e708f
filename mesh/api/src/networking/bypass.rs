//! What nodes report about the tunnel bypass: each peer's form, and the paths that packets took.

use std::collections::BTreeMap;

use crate::{BypassGroup, BypassReport, BypassState, Words as _};

/// The most peers that a report names for one state.
const NAMED_MAX: usize = 16;

/// Packets from other nodes. Each field is a sum of counters, so it never decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// By any path. The few that end in a counter that hooks share, as `flow_unknown`, are missing.
    pub total: u64,
    /// Those that a program took out of VXLAN.
    pub vxlan: u64,
    /// Those that bypassed the tunnel.
    pub tagged: u64,
    /// Those that came through WireGuard.
    pub wireguard: u64,
}

impl Received {
    /// Adds up packet counters, given by name.
    pub fn of<'a>(counters: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        let mut sum = Self::default();
        for (name, packets) in counters {
            match name {
                "tc_unwrapped" => sum.vxlan += packets,
                "bypass_received" => sum.tagged += packets,
                "wireguard_received" => sum.wireguard += packets,
                // These never reach `mesh_tc`.
                "xdp_returned" => {
                    sum.vxlan += packets;
                    sum.total += packets;
                }
                "bypass_returned" => {
                    sum.tagged += packets;
                    sum.total += packets;
                }
                // Not from a node.
                "mesh_no_tunnel" | "mesh_stranger" | "mesh_wrong_way" => {}
                _ if name.starts_with("mesh_") => sum.total += packets,
                _ => {}
            }
        }
        sum
    }

    /// The share that went through the VXLAN device; `None` without packets.
    #[must_use]
    pub fn slow_path_percent(self) -> Option<u32> {
        self.percent(self.total.saturating_sub(self.vxlan + self.tagged + self.wireguard))
    }

    /// The share that bypassed the tunnel; `None` without packets.
    #[must_use]
    pub fn tagged_percent(self) -> Option<u32> {
        self.percent(self.tagged)
    }

    fn percent(self, part: u64) -> Option<u32> {
        let (part, total) = (u128::from(part.min(self.total)), u128::from(self.total));
        (100 * part + total / 2).checked_div(total)?.try_into().ok()
    }
}

impl BypassState {
    /// The form of bulk TCP flows on the wire, except those of encrypted networks.
    #[must_use]
    pub const fn form(self) -> &'static str {
        match self {
            Self::Open => "tagged",
            Self::Encrypted => "wireguard",
            Self::Off | Self::PortInUse | Self::Probing | Self::Blocked | Self::Suspended => {
                "vxlan"
            }
        }
    }

    /// Why they are not tagged.
    #[must_use]
    pub const fn reason(self) -> Option<&'static str> {
        Some(match self {
            Self::Open => return None,
            Self::Off => "--tunnel-bypass is off",
            Self::Encrypted => "all traffic is encrypted",
            Self::PortInUse => "a service or a server on this node uses the bypass's TCP port",
            Self::Probing => "waiting for a bypass probe",
            Self::Blocked => "bypass probes get no response",
            Self::Suspended => "the bypass is suspended because tagged flows stalled",
        })
    }
}

impl BypassReport {
    /// Summarises the states of peers, given by node number.
    pub fn new(peers: impl IntoIterator<Item = (u32, BypassState)>, received: Received) -> Self {
        let mut groups: BTreeMap<BypassState, BypassGroup> = BTreeMap::new();
        for (number, state) in peers {
            let group = groups.entry(state).or_default();
            group.set_state(state);
            group.count += 1;
            group.nodes.extend((group.nodes.len() < NAMED_MAX).then_some(number));
        }
        Self {
            groups: groups.into_values().collect(),
            slow_path_percent: received.slow_path_percent(),
            tagged_percent: received.tagged_percent(),
        }
    }

    /// Whether a report from an untrusted node is within the limits of [`Self::new`].
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        self.groups.len() <= BypassState::WORDS.len()
            && self.groups.iter().all(|group| group.nodes.len() <= NAMED_MAX)
            && self.slow_path_percent.max(self.tagged_percent) <= Some(100)
    }

    /// The state of one peer, if it follows from the summary.
    #[must_use]
    pub fn state_of(&self, number: u32) -> Option<BypassState> {
        let named = self.groups.iter().find(|group| group.nodes.contains(&number));
        let mut cut = self.groups.iter().filter(|group| group.count as usize > group.nodes.len());
        named.or_else(|| cut.next().filter(|_| cut.next().is_none())).map(BypassGroup::state)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn each_packet_from_a_node_counts_once() {
        let shares = |it: Received| (it.slow_path_percent(), it.tagged_percent());
        let received = Received::of([
            ("mesh_delivered", 60),
            ("mesh_returned", 30),
            ("xdp_returned", 10),
            ("tc_unwrapped", 20),
            ("bypass_received", 50),
            ("wireguard_received", 5),
            ("bypass_offered", 7),
            ("bypass_probe", 7),
            ("mesh_stranger", 7),
        ]);
        assert_eq!(shares(received), (Some(15), Some(50)));
        assert_eq!(shares(Received::default()), (None, None));
        assert_eq!(shares(Received { total: 40, ..received }), (Some(0), Some(100)));
    }

    #[test]
    fn a_report_of_a_thousand_peers_is_small_and_does_not_guess() {
        use BypassState::{Blocked, Open};
        let report = |open| {
            let peers = (1..=1_000).map(|it| (it, if it <= open { Open } else { Blocked }));
            BypassReport::new(peers, Received::default())
        };
        assert_eq!([900, 999].map(|it| report(990).state_of(it)), [Some(Open), Some(Blocked)]);
        let mut half = report(500);
        assert_eq!(half.state_of(900), None);
        assert!(half.encoded_len() < 100 && half.is_within_limits());
        half.groups[0].nodes.push(17);
        assert!(!half.is_within_limits());
    }
}
