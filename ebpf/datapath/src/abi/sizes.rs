//! Capacities of the maps.

/// Slots of a ring. A prime, and over 200 times the places of the services that have such a one:
/// with fewer, more slots than must change their owner with each place that comes or goes. With the
/// header that the kernel puts before it, a ring is just under 32 KiB, which is what the kernel
/// takes for it.
pub const RING_SIZE: usize = 4_021;
/// Parts that each slot of a big service's ring is divided in.
pub const PARTS: usize = 4;
/// Slots of a big service's ring: over 100 times the places of most, so that shares differ by less
/// than 1 % (Eisenbud et al., "Maglev", NSDI 2016, section 5.3).
pub const BIG_RING_SIZE: usize = RING_SIZE * PARTS;
/// Earlier owners that a slot remembers, as hints for a search: as many as an inner source MAC has
/// room for.
pub const PREVIOUS_OWNERS: usize = 2;

/// Frontends by protocol and port: `Protocol::index() << 16 | port`.
pub const FRONTENDS_MAX: u32 = 2 << 16;
/// Services by number; number 0 means "none".
pub const SERVICES_MAX: u32 = 1 << 16;
/// Rings by [`ring_key`](super::ring_key).
pub const RINGS_MAX: u32 = 2 * SERVICES_MAX;
/// Entries of `CLIENTS`, in sets of [`CLIENT_WAYS`].
pub const CLIENTS_MAX: u32 = 1 << 18;
/// Entries among which a client may have its own.
pub const CLIENT_WAYS: u32 = 4;
/// Bits of a backend's number: three of them fit in a slot's word, two in an inner source MAC.
pub const BACKEND_BITS: u32 = 19;
/// Backends by number; number 0 means "none".
pub const BACKENDS_MAX: u32 = 1 << BACKEND_BITS;
/// Backends in each inner map of `BACKENDS`. The daemon creates those that it needs.
pub const BACKENDS_PAGE: u32 = 4_096;
/// The same for the per-CPU counters of `SERVICES`.
pub const SERVICES_PAGE: u32 = 256;
/// Nodes by number; number 0 means "none".
pub const NODES_MAX: u32 = 4_096;
/// Local tasks: far over what one host runs, small enough to preallocate.
pub const ENDPOINTS_MAX: u32 = 4_096;
/// The node's own addresses.
pub const ADDRESSES_MAX: u32 = 1_024;
/// Interfaces by which a node reaches clients and external networks.
pub const UPLINKS_MAX: u32 = 256;
/// Networks that services allow, 256 for each: the kernel takes memory only for those that are
/// there.
pub const ALLOWED_MAX: u32 = SERVICES_MAX << 8;
/// The same for those that services and the cluster deny.
pub const DENIED_MAX: u32 = 2 * ALLOWED_MAX;
/// Ports that are published on one address.
pub const BOUND_MAX: u32 = 1 << 16;
/// Entries with which the inner maps of `PEERS` and `PUBLISHED` start. The daemon replaces a full
/// one by a larger one.
pub const GROWING_MIN: u32 = 1_024;
/// Counters by [`Reason`](crate::Reason), with room for more of them.
pub const COUNTERS_MAX: u32 = 256;
/// Datagrams in several parts that are on their way at a time.
pub const FRAGMENTS_MAX: u32 = 8_192;
/// Entries of `NEXT_HOPS`, for each CPU.
pub const NEXT_HOPS_MAX: u32 = 2_048;
/// Counters in the one value of `IP_IDS`, for each CPU.
pub const IP_IDS_MAX: u32 = 1_024;
/// Entries of `OTHER_MACS` for each node.
pub const OTHER_MAC_WAYS: u32 = 4;
/// Entries of `SLOW_PATHS`, which flows share.
pub const SLOW_PATHS_MAX: u32 = 4_096;
/// For how many milliseconds single packets follow a GRO one to the VXLAN device: more than a
/// tick of any kernel's coarse clock.
pub const SLOW_PATH_MS: u32 = 16;
/// Flows that count as the capacity of a set. At that load, 3.4 % of all flows find theirs full.
pub const FLOWS_PER_SET: u32 = 12;
/// The least size of the overflow map for flows that may be evicted. The daemon sizes the overflow
/// maps and `FLOW_SETS` at load time.
pub const OVERFLOW_MIN: u32 = 8_192;
/// The same for open connections. It is larger, because a full one refuses new connections.
pub const OPEN_OVERFLOW_MIN: u32 = 2 * OVERFLOW_MIN;

/// Egress flows that were answered.
pub const SNAT_MAX: u32 = 131_072;
/// Those of them whose port no hash names.
pub const SNAT_PORTS_MAX: u32 = 65_536;
/// Those that were not. A task that begins many pushes out nobody but their like.
pub const SNAT_UNANSWERED_MAX: u32 = 65_536;
