//! The table of responses to probes.

use crate::tunnel::TunnelTables;

/// Where responses to probes are stored.
pub trait RespondTables: TunnelTables {
    /// Stores the round of a node's response to a [probe](crate::respond::probe).
    fn note_probe(&self, node: u16, round: u64);
}
