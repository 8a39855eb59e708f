//! How many objects a cluster can have: each has a number in the data plane's tables.
//!
//! The tables' sizes are in `shoal_datapath::abi`. Number 0 means "none" there, so each limit
//! is the highest number, and one less than the size.

/// Nodes. Their numbers have 12 bits.
pub const MOST_NODES: u32 = 4_095;
/// Rings: one for each service, and one for each of its virtual addresses. Their numbers have 16
/// bits.
pub const MOST_RINGS: u32 = 65_535;
/// Backends: one for each network of a task. Their numbers have 19 bits.
pub const MOST_BACKENDS: u32 = 524_287;
