//! The tables of the tunnel between nodes.

use crate::{
    abi::Address,
    node::{Clock, NodeTables},
};

/// Senders, and the state of the tunnel.
pub trait TunnelTables: NodeTables + Clock {
    /// Number of the node that has this data-path address.
    fn node_number(&self, address: &Address) -> Option<u32>;

    /// The [millisecond](Self::milliseconds) until which the flows of this index take the VXLAN
    /// device; 0 where they do not.
    fn slow_path(&self, index: u32) -> u32;

    /// Writes that.
    fn note_slow_path(&self, index: u32, until: u32);
}
