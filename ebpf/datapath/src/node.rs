//! What every part of the datapath may ask about its node.

use crate::{
    abi::{Address, AddressLink, Config, ELSEWHERE, Endpoint, Node, Peer, PeerKey, SERVES, Uplink},
    wire::bytes::MacWords,
};

/// This node and its peers.
pub trait NodeTables {
    /// What this node's programs know about themselves; `None` before the first start.
    fn config(&self) -> Option<&Config>;

    /// The address's flags, if it is this node's.
    fn own_address(&self, address: &Address) -> Option<u32>;

    /// The link of such an address.
    fn address_link(&self, address: &Address) -> Option<&AddressLink>;

    /// Whether the address is this node's and serves frontends.
    #[inline(always)]
    fn serves(&self, address: &Address) -> bool {
        self.own_address(address).is_some_and(|flags| flags & SERVES != 0)
    }

    /// Whether the address is this host's.
    #[inline(always)]
    fn is_own(&self, address: &Address) -> bool {
        self.own_address(address).is_some_and(|flags| flags & ELSEWHERE == 0)
    }

    /// The node of this number.
    fn node(&self, number: u16) -> Option<&Node>;

    /// The same, unless its entry is free.
    #[inline(always)]
    fn live_node(&self, number: u16) -> Option<&Node> {
        self.node(number).filter(|node| node.address != [0; 16])
    }
}

/// This node's tasks, and what they reach.
pub trait TaskTables: NodeTables {
    /// Source addresses of tasks' flows that leave by this interface.
    fn uplink(&self, interface: u32) -> Option<&Uplink>;

    /// The local task of this MAC.
    fn endpoint(&self, mac: MacWords) -> Option<&Endpoint>;

    /// The local task of this MAC, if it is on the network. A MAC alone would open every network.
    #[inline(always)]
    fn endpoint_on(&self, vni: u32, mac: MacWords) -> Option<&Endpoint> {
        self.endpoint(mac).filter(|endpoint| endpoint.vni == vni)
    }

    /// What an address of an overlay network stands for.
    fn peer(&self, key: &PeerKey) -> Option<Peer>;
}

/// The node's coarse monotonic clock.
pub trait Clock {
    /// Milliseconds of the node's clock, from any beginning; they wrap around.
    fn milliseconds(&self) -> u32;

    /// Seconds of the node's clock, from any beginning. Only datagrams and egress flows
    /// ask.
    fn now(&self) -> u32;
}
