//! Reads what a cluster, a network and a node say of encryption between nodes.

use std::net::IpAddr;

use crate::{
    ClusterSpec, Encrypt, Encryption, EncryptionPhase, NetworkSpec, Node, NodeDescription,
    PeerState, Task, WireguardDevices,
};

/// Docker's option for a network whose traffic between nodes is encrypted.
pub const OPTION: &str = "encrypted";
/// The first VNI of such networks. All from here on are.
pub const VNI_MIN: u32 = 0xe0_0000;
/// WireGuard's default UDP port: the number of the managers' TCP port.
pub const PORT: u32 = 2377;

/// A WireGuard key.
pub type Key = [u8; 32];

impl ClusterSpec {
    /// Whether all traffic between nodes is to be encrypted.
    #[must_use]
    pub fn encrypts_all(&self) -> bool {
        self.encrypt() == Encrypt::All
    }

    /// WireGuard's UDP port, or the default.
    #[must_use]
    pub fn wireguard_port_or_default(&self) -> u32 {
        self.wireguard_port.unwrap_or(PORT)
    }
}

impl Encryption {
    /// The UDP port of a key generation.
    #[must_use]
    pub fn port_of(&self, generation: u32) -> u32 {
        self.port + generation % 2
    }

    /// Whether keys are being replaced.
    #[must_use]
    pub fn is_rotating(&self) -> bool {
        self.standby.is_some() || self.generation < self.wanted_generation
    }

    /// Whether the leader has nothing left to change for this spec.
    #[must_use]
    pub fn fulfils(&self, spec: &ClusterSpec) -> bool {
        let end = if spec.encrypts_all() { EncryptionPhase::Enforce } else { EncryptionPhase::Off };
        self.phase() == end && !self.is_rotating()
    }
}

impl EncryptionPhase {
    /// What nodes do in it with the traffic that no encrypted network carries.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Self::Off => "nodes send unencrypted",
            Self::Prepare => "nodes send unencrypted, and accept both",
            Self::Send => "nodes send encrypted, and accept both",
            Self::Enforce => "nodes send and accept only encrypted traffic",
        }
    }
}

impl NetworkSpec {
    /// As in Docker, the option counts with any value, or none; here but for `false`.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.options.get(OPTION).is_some_and(|value| value != "false")
    }
}

impl Task {
    /// Whether it has an address on an encrypted network.
    #[must_use]
    pub fn needs_wireguard(&self) -> bool {
        self.attachments.iter().any(|attachment| attachment.vni >= VNI_MIN)
    }
}

impl NodeDescription {
    /// Whether the node can encrypt.
    #[must_use]
    pub fn has_wireguard(&self) -> bool {
        !self.wireguard.is_empty()
    }
}

impl Node {
    /// Whether it can encrypt, as it said last.
    #[must_use]
    pub fn has_wireguard(&self) -> bool {
        self.description.as_ref().is_some_and(NodeDescription::has_wireguard)
    }
}

impl WireguardDevices {
    /// The public key of a generation.
    #[must_use]
    pub fn key(&self, generation: u32) -> Option<Key> {
        let key = self.keys.iter().find(|key| key.generation == generation)?;
        key.public_key.as_slice().try_into().ok()
    }
}

impl PeerState {
    /// Whether encrypted packets pass both ways.
    #[must_use]
    pub fn responds(self) -> bool {
        matches!(self, Self::Connected | Self::Narrow)
    }

    /// What is wrong with the peer, if anything.
    #[must_use]
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Connecting | Self::Connected => None,
            Self::Narrow => Some("packets of the full MTU are lost"),
            Self::Silent => Some("no response: the node is down, or its UDP port is blocked"),
            Self::NoKey => Some("the node has not reported its key"),
            Self::NoWireguard => Some("the node lacks WireGuard support"),
        }
    }
}

/// Whether an address may be one of the Internet's.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            // RFC 6598, which carriers and VPNs use.
            let is_shared = address.to_bits() >> 22 == u32::from_be_bytes([100, 64, 0, 0]) >> 22;
            !(is_shared || address.is_private() || address.is_loopback() || address.is_link_local())
        }
        IpAddr::V6(address) => address.segments()[0] >> 13 == 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_and_shared_addresses_are_not_public() {
        for address in ["198.51.100.1", "100.128.0.1", "2001:db8::1", "::ffff:203.0.113.9"] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
        for address in ["10.0.0.1", "100.127.0.1", "127.0.0.1", "fd88::1", "::ffff:192.168.0.1"] {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn a_misspelled_value_of_the_option_encrypts() {
        let is_encrypted = |value: &str| {
            let options = [(OPTION.to_owned(), value.to_owned())].into();
            NetworkSpec { options, ..NetworkSpec::default() }.is_encrypted()
        };
        assert_eq!(["", "true", "ture", "false"].map(is_encrypted), [true, true, true, false]);
        assert!(!NetworkSpec::default().is_encrypted());
    }
}
