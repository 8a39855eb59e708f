//! Destinations of packets: backends, nodes, this node's tasks, and addresses of overlay networks.

use super::search::Links;
use super::sizes::{ENDPOINTS_MAX, NODES_MAX};
use super::wire::{Address, Mac};

/// `BACKENDS[number]`: where to send.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backend {
    /// The task's address on its network: the IPv6 one if it has one, which ends in the IPv4 one.
    pub address: Address,
    /// The task's MAC: names the task at its node.
    pub mac: Mac,
    /// Number of the node that runs the task; 0 means that this entry is free.
    pub node: u16,
    /// Number of the ring that the task may be in: its service's, or on an overlay network that of
    /// its service's address there; 0 where it has none.
    pub service: u16,
    /// For how many minutes after its last new flow a client stays with the task, or
    /// [`Backend::KEEPS_FLOWS`]. 0 without session affinity. While the task gets no new flows, it
    /// is 0 or [`Backend::PASSES_CLIENTS`].
    pub affinity: u16,
    /// Where a search goes on.
    pub links: Links,
}

impl Backend {
    /// As [`Backend::affinity`]: UDP flows stay with the task, and clients do not.
    pub const KEEPS_FLOWS: u16 = u16::MAX;
    /// As [`Backend::affinity`]: the task keeps no clients, but others of its service do. An
    /// ingress node with another ring may still select it, so its new clients are searched for.
    pub const PASSES_CLIENTS: u16 = u16::MAX - 1;

    /// Whether clients stay with the task.
    #[inline(always)]
    #[must_use]
    pub const fn keeps_clients(&self) -> bool {
        self.affinity != 0 && self.affinity < Self::PASSES_CLIENTS
    }

    /// Whether a client that the task does not keep may be another task's.
    #[inline(always)]
    #[must_use]
    pub const fn is_sticky(&self) -> bool {
        self.affinity != 0 && self.affinity != Self::KEEPS_FLOWS
    }

    /// See [`Links::suspected`].
    #[inline(always)]
    #[must_use]
    pub const fn is_suspected(&self) -> bool {
        self.links.suspected != 0
    }
}

/// `NODES[number]`: how to reach a node of the cluster.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The node's data-path address on the underlay; all zero means that this entry is free.
    pub address: Address,
    /// MAC of the next hop towards it.
    pub next_hop: Mac,
    /// MAC of the uplink that leads there.
    pub source: Mac,
    /// Interface index of that uplink, in the daemon's namespace; 0 means that the next hop is
    /// not known yet, so that XDP leaves the packet to TC.
    pub ifindex: u32,
    /// Largest outer IP packet that the path carries, in bytes.
    pub mtu: u32,
    /// Largest inner packet, where the VXLAN device would drop a larger one instead of fragmenting
    /// it, as with IPv6. 0 for no limit.
    pub inner_mtu: u32,
    /// [`ANY_WAY`], or zero.
    pub flags: u16,
    /// The entry's own number, so that programs need not keep it beside the entry.
    pub number: u16,
}

/// Flag of a node: its packets may come by any interface and from any MAC.
pub const ANY_WAY: u16 = 1;

/// The place of an address in `NODE_HINTS`, an array that spares most packets the hash of
/// `NODE_NUMBERS`. Addresses may share a place, so a hint counts only where `NODES` bears it out.
#[inline(always)]
#[must_use]
pub const fn node_hint(address: &Address) -> u32 {
    u16::from_be_bytes([address[14], address[15]]) as u32 % NODES_MAX
}

/// `ENDPOINTS[mac]`: a task of this node. The key is the task's MAC and two zero bytes.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The task's address on its network.
    pub address: Address,
    /// Index of the host's side of the task's veth, or [`FORWARDER`](super::FORWARDER).
    pub ifindex: u32,
    /// MAC of the host's side, the task's gateway.
    pub gateway: Mac,
    /// The lower half of the task's backend number: see [`Endpoint::backend`].
    pub backend_low: u16,
    /// The network; 0 for the ingress network.
    pub vni: u32,
    /// The first 96 bits of the task's IPv6 address on the network; the other 32 are its IPv4
    /// address. All zero where it has none.
    pub prefix: [u8; 12],
    /// [`EGRESS`] and the flags that follow it, or zero.
    pub flags: u16,
    /// The upper half of the task's backend number. The layout is fixed, because an upgrade takes
    /// the entries over as they are.
    pub backend_high: u16,
}

impl Endpoint {
    /// The task's backend number, or 0 if it is not known.
    #[inline(always)]
    #[must_use]
    pub const fn backend(&self) -> u32 {
        (self.backend_high as u32) << 16 | self.backend_low as u32
    }

    /// The same task by another backend number.
    #[must_use]
    pub const fn with_backend(self, number: u32) -> Self {
        Self { backend_low: (number & 0xffff) as u16, backend_high: (number >> 16) as u16, ..self }
    }
}

/// Value of `ENDPOINT_CACHE`, a direct-mapped array in front of `ENDPOINTS`. The verifier inlines
/// array lookups, while a hash lookup costs several calls. The daemon writes both.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CachedEndpoint {
    /// See [`Self::place`]; 0 if the entry is free or being written.
    pub tag: u64,
    /// The copy.
    pub endpoint: Endpoint,
}

impl CachedEndpoint {
    /// Index and tag for a task's MAC, as a little-endian number.
    #[inline(always)]
    #[must_use]
    pub const fn place(mac: u64) -> (u32, u64) {
        let hash = (mac.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        (hash >> (32 - ENDPOINTS_MAX.ilog2()), !mac)
    }

    /// Index and entry for a task.
    #[must_use]
    pub const fn of([a, b, c, d, e, f]: Mac, endpoint: Endpoint) -> (u32, Self) {
        let (index, tag) = Self::place(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]));
        (index, Self { tag, endpoint })
    }
}

/// Flag of an endpoint: the task may begin egress flows.
pub const EGRESS: u16 = 1;
/// Flag of a forwarder's endpoint: its TCP connections begin with a PROXY header.
pub const SENDS_PROXY_HEADER: u16 = 2;
/// Flag of a forwarder's endpoint: each of its flows has an [`Account`](super::Account).
pub const HAS_ACCESS_LOG: u16 = 4;
/// Flag of an endpoint on an overlay network: its [`Guard`](super::Guard) says who may call it.
pub const HAS_POLICY: u16 = 8;
/// Flag of an endpoint with [`EGRESS`]: its [`Guard`](super::Guard) says what it may call.
pub const HAS_EGRESS_RULES: u16 = 16;

/// Key of `PEERS`.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerKey {
    /// An address of the network.
    pub address: Address,
    /// The network.
    pub vni: u32,
    /// Zero.
    pub pad: u32,
}

/// `PEERS[network, address]`: what an address of an overlay network stands for.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The task's backend number; 0 for a virtual IP, and once the task has ended.
    pub backend: u32,
    /// Number of the ring of the virtual IP, or of the task's service; 0 if that has none.
    pub ring: u16,
    /// Zero, or for a task [`Peer::DRAINING`], [`Peer::ENDED`] or [`Peer::EXPIRED`], or for a
    /// virtual IP [`Peer::UNREACHABLE`].
    pub state: u16,
}

impl Peer {
    /// The task is about to stop: new TCP connections go to the ring.
    pub const DRAINING: u16 = 1;
    /// The task has ended: its address works like the virtual one, if it has a ring.
    pub const ENDED: u16 = 2;
    /// That was long ago: only open TCP connections go on.
    pub const EXPIRED: u16 = 3;
    /// The nodes of all its tasks are suspected: only open TCP connections go on, but also those of
    /// the service's own tasks.
    pub const UNREACHABLE: u16 = 4;
}

/// Key of `ENDPOINTS`.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EndpointKey {
    /// The task's MAC.
    pub mac: Mac,
    /// Zero.
    pub pad: [u8; 2],
}

/// Value of `NEXT_HOPS`: see [`next_hop`](crate::tunnel::next_hop).
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NextHop {
    /// Source and destination of the packets.
    pub addresses: [u64; 4],
    /// The next hop's MAC, and the interface's.
    pub macs: [u32; 3],
    /// Index of the interface that they leave by.
    pub interface: u32,
    /// The millisecond at which the entry was claimed.
    pub since: u32,
    /// One of the constants below.
    pub state: u32,
}

impl NextHop {
    /// One packet has come.
    pub const CLAIMED: u32 = 0;
    /// The kernel named no next hop on that interface.
    pub const UNKNOWN: u32 = 1;
    /// From this state on, `macs` is valid.
    pub const FOUND: u32 = 2;
    /// XDP has left a SYN-ACK to TC.
    pub const CHECKING: u32 = 3;
    /// A packet has taken the kernel's way, which checks the neighbour.
    pub const CHECKED: u32 = 4;
}
