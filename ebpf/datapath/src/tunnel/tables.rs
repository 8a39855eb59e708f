//! The tables of the tunnel between nodes.

use crate::{
    abi::{Address, NextHop, Node},
    bypass::BypassTables,
    node::NodeTables,
    word::Word,
};

/// The first twelve bytes of a frame, in words.
pub type Macs = [u32; 3];

/// Senders, and the state of the tunnel.
pub trait TunnelTables: NodeTables + BypassTables {
    /// The node that has this data-path address.
    fn node_at(&self, address: &Address) -> Option<&Node>;

    /// The [millisecond](crate::node::Clock::milliseconds) until which the flows of this index
    /// take the VXLAN device; 0 where they do not.
    fn slow_path(&self, index: u32) -> u32;

    /// Writes that.
    fn note_slow_path(&self, index: u32, until: u32);

    /// [Takes](super::ip_id::take_ids) outer IP IDs from this CPU's counter of an index.
    fn ip_id(&self, index: u32, segments: u32) -> u16;

    /// An entry of `OTHER_MACS`; see [`other_macs`](super::other_macs).
    fn other_mac(&self, index: u32) -> Option<&[impl Word<u64>; 2]>;

    /// The [class](crate::abi::RouteClasses) of the addresses that begin with two bytes. Both are
    /// little-endian numbers.
    fn route_class(&self, is_ipv6: bool, prefix: u16) -> u16;

    /// Lends out this CPU's entry of `NEXT_HOPS`.
    fn with_next_hop(
        &self,
        index: u32,
        visit: impl FnOnce(&mut NextHop) -> Option<Macs>,
    ) -> Option<Macs>;
}
