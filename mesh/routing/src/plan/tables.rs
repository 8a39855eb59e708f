//! A plan is the content that the kernel's tables must have.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_api::RouteBackend;
use shoal_api::{PortConfig, Protocol};
use shoal_datapath::abi::{
    Address, Backend, BoundKey, Cookies, Frontend, Limit, Links, Peer, PeerKey, Slot,
};

use super::denied::{Denied, Prefix};
use crate::encryption::Encryption;
use crate::floating::Floating;
use crate::keys::address_bytes;
use crate::keys::frontend_key;

/// The tables of one node, except for interfaces and next hops, which only the node itself knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Raft index of the assignments. No table contains it.
    pub index: u64,
    /// This node's number. 0 until the managers have chosen one.
    pub node: u16,
    /// By [`frontend_key`](crate::keys::frontend_key).
    pub frontends: BTreeMap<u32, Frontend>,
    /// The frontends of ports that are published on one address.
    pub bound: BTreeMap<BoundKey, Frontend>,
    /// Clients that may use restricted services: each entry is a network, with the number of bits
    /// that must match.
    pub allowed: BTreeSet<Prefix>,
    /// Clients that a service or the cluster denies.
    pub denied: Denied,
    /// Rate limits by service number.
    pub limits: BTreeMap<u16, Limit>,
    /// By the number of a service that is under a SYN flood. Only the node knows the MTU.
    pub cookies: BTreeMap<u16, Cookies>,
    /// By [`ring_key`]. Shared, because most rings stay the same
    /// from plan to plan.
    pub rings: BTreeMap<u32, Arc<Vec<Slot>>>,
    /// By backend number.
    pub backends: BTreeMap<u32, Backend>,
    /// Data-path address by node number.
    pub nodes: BTreeMap<u16, Address>,
    /// What the addresses of overlay networks stand for.
    pub peers: BTreeMap<PeerKey, Peer>,
    /// Floating IPs. No [step](crate::Step) writes them: they follow the host's links, too.
    pub floating: Floating,
    /// WireGuard. No step writes that either.
    pub encryption: Arc<Encryption>,
    /// Whether bulk flows may [bypass the tunnel](crate::bypass). Nor does a step write that.
    pub tunnel_bypass: bool,
}

pub(super) fn parse_address(text: &str) -> Option<Address> {
    let address: IpAddr = text.parse().ok()?;
    let usable = !address.is_unspecified() && !address.is_multicast();
    usable.then(|| address_bytes(address))
}

/// A backend's address in the tables: its IPv6 address, which ends in the IPv4 address, or only the
/// IPv4 address if the backend has no IPv6.
pub(super) fn address_of(backend: &RouteBackend) -> Option<Address> {
    let address = parse_address(&backend.address)?;
    if backend.address6.is_empty() {
        return Some(address);
    }
    parse_address(&backend.address6).filter(|beside| beside[12..] == address[12..])
}

/// Where `PEERS` has a backend on an overlay network. Only by the IPv4 address, because IPv6
/// addresses end in it and are looked up by this part.
pub(super) fn peer_key(backend: &RouteBackend) -> Option<PeerKey> {
    let vni = Some(backend.vni).filter(|vni| *vni != 0)?;
    Some(PeerKey { address: parse_address(&backend.address)?, vni, pad: 0 })
}

/// Whether both are the same task. A task may gain or lose its IPv6 address, which ends in its
/// IPv4 address, so only that part is compared.
pub(crate) fn is_same(one: &Backend, other: &Backend) -> bool {
    let own = |backend: &Backend| Backend { address: Address::default(), ..assigned(backend) };
    own(one) == own(other) && one.address[12..] == other.address[12..]
}

/// A backend without what the node decides by itself.
pub(super) fn assigned(backend: &Backend) -> Backend {
    Backend { affinity: 0, links: Links::default(), ..*backend }
}

/// A port's key among the frontends, and its target port.
pub(super) fn numbers(port: &PortConfig) -> Option<(u32, u16)> {
    let number = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
    let key = frontend_key(Protocol::try_from(port.protocol).ok()?, number(port.published_port)?);
    Some((key, number(port.target_port)?))
}
