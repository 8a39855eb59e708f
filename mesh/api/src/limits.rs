//! Limits on the objects of a cluster: most have a number in the data plane's tables.
//!
//! The tables' sizes are in `shoal_datapath::abi`. Number 0 means "none" there, so each limit
//! is the highest number, and one less than the size.

/// Nodes. Their numbers have 12 bits.
pub const MOST_NODES: u32 = 4_095;
/// Rings: one for each service, and one for each of its virtual IPs. Their numbers have 16
/// bits.
pub const MOST_RINGS: u32 = 65_535;
/// Backends: one for each network of a task. Their numbers have 19 bits.
pub const MOST_BACKENDS: u32 = 524_287;
/// Containers of one node's Docker Engine on the cluster's networks. Each is a task that the node
/// asks for by itself.
pub const MOST_ATTACHED: usize = 1_024;
/// Statuses in one report of a node: the managers store them in one batch, each with its task's
/// spec, and a batch must fit in a Raft message.
pub const MOST_STATUSES: usize = 200;
/// Floating IPs. Each takes room in every node's table of its own addresses.
pub const MOST_FLOATING_IPS: usize = 128;
/// Networks of the cluster's deny list. All of them fit in one gRPC message.
pub const MOST_DENIED: usize = 200_000;
/// Named deny lists of a cluster.
pub const MOST_DENY_LISTS: usize = 32;
/// Ports that are published on one address, of all services together.
pub const MOST_BOUND_PORTS: usize = 65_536;
/// Volumes that the managers learn from one node's reports. Those that tasks use are not limited.
pub const MOST_REPORTED_VOLUMES: usize = 2_048;
