//! The bytes that kernel and user share: map keys, map values and their fixed sizes.
//!
//! Everything here is `repr(C)`, has no implicit padding and has its size asserted at compile
//! time. Addresses are 16 bytes in network order, IPv4 as `::ffff:a.b.c.d`. A field is in host
//! order unless its doc says otherwise. What this module does not hold: any decision.
//!
//! `tidy` keeps a hash of this file beside [`ABI_VERSION`]: whoever edits one looks at the other.

/// Grows with every change to this file; kept in [`Config::abi`] so that a daemon recognises the
/// maps of another release.
pub const ABI_VERSION: u32 = 28;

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
/// Earlier owners that a slot remembers: as many as an inner source MAC has room for. A third
/// change of owner while connections of the first live on would break those.
pub const PREVIOUS_OWNERS: usize = 2;

/// Frontends by protocol and port: `Protocol::index() << 16 | port`.
pub const FRONTENDS_MAX: u32 = 2 << 16;
/// Services by number; number 0 means "none".
pub const SERVICES_MAX: u32 = 1 << 16;
/// Bits of a backend's number: three of them fit in a slot's word, two in an inner source MAC.
pub const BACKEND_BITS: u32 = 19;
/// Backends by number; number 0 means "none".
pub const BACKENDS_MAX: u32 = 1 << BACKEND_BITS;
/// Nodes by number; number 0 means "none".
pub const NODES_MAX: u32 = 4_096;
/// Local tasks: far over what one host runs, small enough to preallocate.
pub const ENDPOINTS_MAX: u32 = 4_096;
/// The node's own addresses.
pub const ADDRESSES_MAX: u32 = 1_024;
/// Interfaces by which a node reaches clients and the outside.
pub const UPLINKS_MAX: u32 = 64;
/// Networks that services allow, 256 for each: the kernel takes memory only for those that are
/// there.
pub const ALLOWED_MAX: u32 = SERVICES_MAX << 8;
/// Addresses of overlay networks: every backend's, and a virtual one for each ring.
pub const PEERS_MAX: u32 = BACKENDS_MAX + SERVICES_MAX;
/// Counters by [`Reason`](crate::Reason), with room for more of them.
pub const COUNTERS_MAX: u32 = 128;
/// Datagrams in several parts that are on their way at a time.
pub const FRAGMENTS_MAX: u32 = 8_192;
/// Entries of `DETOURS`, which flows share.
pub const DETOURS_MAX: u32 = 4_096;
/// For how many milliseconds single packets follow a merged one to the VXLAN device: more than a
/// tick of any kernel's coarse clock.
pub const DETOUR_MS: u32 = 16;
/// Flows of which one packet came. A flood of such pushes out nobody but its like.
pub const UNCONFIRMED_MAX: u32 = 65_536;
/// Default size of the flow table at the backend node; the daemon may choose another.
pub const FLOWS_MAX: u32 = 524_288;

/// Flows to the outside that were answered.
pub const SNAT_MAX: u32 = 65_536;
/// Those that were not. A task that begins many pushes out nobody but their like.
pub const SNAT_UNANSWERED_MAX: u32 = 65_536;
/// First source port of tasks' flows to the outside; 65535 is the last. Linux gives its own clients
/// 32768 to 60999, so that a host's connection and a task's do not meet.
pub const SNAT_PORT_MIN: u16 = 61_000;

/// Where a task asks for names, at port 53: `127.0.0.11`, as in Docker.
pub const NAME_SERVER: [u8; 4] = [127, 0, 0, 11];
/// The port of that address on which the task's name server listens, so that the task may have port
/// 53 of all its addresses for itself. No protocol is assigned to it.
pub const NAME_SERVER_PORT: u16 = 10;

/// First VNI of an overlay network.
pub const VNI_OVERLAY_MIN: u32 = 4_096;
/// Last VNI of an overlay network.
pub const VNI_OVERLAY_MAX: u32 = 0xef_ffff;
/// VNI of packets on their way from the ingress node to the backend node.
pub const VNI_INGRESS: u32 = 0xF0_0001;
/// VNI of replies on their way back through the ingress node.
pub const VNI_RETURN: u32 = 0xF0_0002;
/// First of the VNIs of packets that a node sends on, because its task does not know their flow, to
/// the node of a previous owner. The low 16 bits are the number of the ingress node, which the
/// outer source is no more.
pub const VNI_DAISY_CHAIN: u32 = 0xF1_0000;

/// Bytes that the mesh puts before a packet: Ethernet, IPv4, UDP and VXLAN.
pub const OVERHEAD: u32 = 14 + 20 + 8 + 8;
/// First byte of the inner source MAC of a packet on its way to a task: of local use, to one
/// station. Linux 6.10 and later drop VXLAN packets whose inner source is no valid unicast address.
///
/// The other five are: marks ([`OPEN_ONLY`], [`DAISY_CHAINED`]), with the upper three bits of two
/// backends' numbers above them, the first one's lower; then the numbers' lower 16 bits, most
/// significant byte first. There the packet's flow may be known if it is not where the packet goes.
/// 0 stands for none, and after one without a number comes none with one.
pub const PREVIOUS_OWNERS_MAC: u8 = 0x02;
/// Mark: only a flow that has not ended may take the packet, because an ended one is known already.
pub const OPEN_ONLY: u8 = 1;
/// Mark: a node has sent the packet on to a previous owner. On overlay networks, whose VNI cannot
/// say it.
pub const DAISY_CHAINED: u8 = 2;
/// Inner source MAC of a packet that has no previous owners.
pub const NO_PREVIOUS_OWNERS: Mac = [PREVIOUS_OWNERS_MAC, 0, 0, 0, 0, 0];

/// Names of the maps in the object, which are their file names where they are pinned, too.
///
/// Three have the names under which every release has pinned them, so that an upgrade finds them.
pub mod maps {
    /// Published ports.
    pub const FRONTENDS: &str = "FRONTENDS";
    /// The node's own addresses; the value is zero, or [`SERVES`](super::SERVES) and bits of
    /// [`LEFT_TO_HOST`](super::LEFT_TO_HOST).
    pub const ADDRESSES: &str = "ADDRESSES";
    /// Source addresses of tasks' flows to the outside, by interface index.
    pub const UPLINKS: &str = "UPLINKS";
    /// Clients of restricted services, by network; the value is 1.
    pub const ALLOWED: &str = "ALLOWED";
    /// Rings by service.
    pub const RINGS: &str = "RINGS";
    /// Big services' rings, by service.
    pub const BIG_RINGS: &str = "BIG_RINGS";
    /// Backends by number.
    pub const BACKENDS: &str = "BACKENDS";
    /// Nodes by number.
    pub const NODES: &str = "NODES";
    /// Node numbers by data-path address.
    pub const NODE_NUMBERS: &str = "NODE_NUMBERS";
    /// Node numbers by [`node_hint`](super::node_hint) of their addresses, or 0.
    pub const NODE_HINTS: &str = "NODE_HINTS";
    /// By outer source port, the millisecond until which a flow's packets take the VXLAN device,
    /// or 0.
    pub const DETOURS: &str = "DETOURS";
    /// Local tasks by MAC.
    pub const ENDPOINTS: &str = "ENDPOINTS";
    /// What the addresses of overlay networks stand for.
    pub const PEERS: &str = "PEERS";
    /// Remembered flows.
    pub const FLOWS: &str = "FLOWS";
    /// Flows of which only the first packet came.
    pub const FLOWS_UNCONFIRMED: &str = "BEGINNINGS";
    /// Ports of packets in several parts.
    pub const FRAGMENTS: &str = "FRAGMENTS";
    /// Tasks' flows to the outside.
    pub const SNAT: &str = "OUTSIDE_FLOWS";
    /// Those that nobody has answered yet.
    pub const SNAT_UNANSWERED: &str = "OUTSIDE_BEGINNINGS";
    /// The node's configuration.
    pub const CONFIG: &str = "CONFIG";
    /// Counters by reason.
    pub const COUNTERS: &str = "COUNTERS";
    /// Counters by service, at the ingress node.
    pub const SERVICES: &str = "SERVICES";
    /// All of them.
    pub const ALL: [&str; 21] = [
        FRONTENDS,
        ADDRESSES,
        UPLINKS,
        ALLOWED,
        RINGS,
        BIG_RINGS,
        BACKENDS,
        NODES,
        NODE_NUMBERS,
        NODE_HINTS,
        DETOURS,
        ENDPOINTS,
        PEERS,
        FLOWS,
        FLOWS_UNCONFIRMED,
        FRAGMENTS,
        SNAT,
        SNAT_UNANSWERED,
        CONFIG,
        COUNTERS,
        SERVICES,
    ];
}

/// Names of the programs in the object.
pub mod programs {
    /// XDP at the uplink.
    pub const INGRESS_XDP: &str = "ingress_xdp";
    /// TC ingress at the uplink.
    pub const INGRESS_TC: &str = "ingress_tc";
    /// TC ingress at the VXLAN device.
    pub const MESH_TC: &str = "mesh_tc";
    /// TC ingress at the host's side of a task's veth on the ingress network.
    pub const TASK_TC: &str = "task_tc";
    /// The same on an overlay network.
    pub const OVERLAY_TC: &str = "overlay_tc";
    /// TC ingress at the loopback.
    pub const HOST_TC: &str = "host_tc";
    /// TC ingress at the loopback of a task that has a name server.
    pub const NAMES_TC: &str = "names_tc";
}

/// An IPv6 address in network order, or an IPv4 one as `::ffff:a.b.c.d`.
pub type Address = [u8; 16];
/// An Ethernet address.
pub type Mac = [u8; 6];

/// `FRONTENDS[protocol index << 16 | port]`: what a published port stands for.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frontend {
    /// Service number; 0 means that the port is not published.
    pub service: u16,
    /// Port that the task listens on.
    pub target_port: u16,
    /// Number of the one backend that answers, without a ring: a task of this node that has the
    /// port for itself. 0 means that the service's ring says which.
    pub backend: u32,
    /// [`BY_CLIENT_ADDRESS`] and [`RESTRICTED`], or zero, and bits of [`LEFT_TO_HOST`].
    pub flags: u32,
}

/// Flags of a frontend: a process of this host has the port at those of the node's own addresses
/// that have one of these bits, too, so what clients send there is its. Tasks here answer those who
/// asked other addresses or nodes all the same.
pub const LEFT_TO_HOST: u32 = !0xff;
/// Of these, the one that all IPv4 addresses have.
pub const ANY_IPV4: u32 = 1 << 8;
/// The one that all IPv6 addresses have. The others are for one address each, and the highest for
/// all that find no other.
pub const ANY_IPV6: u32 = 1 << 9;

/// Flag of a frontend: a client's port has no part in its place in the ring, so that all its
/// connections lead to one task.
pub const BY_CLIENT_ADDRESS: u32 = 1;

/// Flag of a frontend: only clients that `ALLOWED` knows may ask, but for those of this host.
pub const RESTRICTED: u32 = 4;

/// A client of a service, as `ALLOWED` is asked for it: a trie, whose keys are these and how many
/// of their bits count. The service and the family always do.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Client {
    /// The service's number.
    pub service: u16,
    /// 4 or 6: `::/0` has no IPv4 client in it.
    pub family: u16,
    /// The client's address.
    pub address: Address,
}

impl Client {
    /// Bits of a whole one.
    pub const BITS: u32 = 160;
}

/// Flag of one of the node's own addresses: clients reach frontends there.
pub const SERVES: u32 = 1;

/// `UPLINKS[interface index]`: the source addresses of tasks' flows that leave by that interface.
/// All zero stands for none of that family. A flow goes on from the new address when one changes,
/// which ends its connection.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uplink {
    /// The IPv4 one.
    pub address: Address,
    /// The IPv6 one.
    pub address6: Address,
    /// [`DIRECT_RETURN`] where replies may leave by it straight to their clients, or zero.
    pub flags: u32,
}

/// One slot of a ring, in one word, so that programs read it at once.
///
/// From the lowest bit on: the backend's number, 0 where the ring is empty; then the numbers of its
/// backends before this one that are still there, newest first, or 0: where a flow may be known.
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Slot(u64);

impl Slot {
    /// Each number has [`BACKEND_BITS`] bits at most.
    #[inline(always)]
    #[must_use]
    pub const fn new(backend: u32, previous_owners: [u32; PREVIOUS_OWNERS]) -> Self {
        let [first, second] = previous_owners;
        Self(backend as u64 | (first as u64 | (second as u64) << BACKEND_BITS) << BACKEND_BITS)
    }

    /// Whom the slot's new flows go to.
    #[inline(always)]
    #[must_use]
    pub const fn backend(self) -> u32 {
        self.number(0)
    }

    /// Who else may know its flows.
    #[inline(always)]
    #[must_use]
    pub const fn previous_owners(self) -> [u32; PREVIOUS_OWNERS] {
        [self.number(1), self.number(2)]
    }

    #[inline(always)]
    const fn number(self, which: u32) -> u32 {
        const NUMBER: u64 = (1 << BACKEND_BITS) - 1;
        ((self.0 >> (which * BACKEND_BITS)) & NUMBER) as u32
    }
}

impl core::fmt::Debug for Slot {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Slot").field(&self.backend()).field(&self.previous_owners()).finish()
    }
}

/// `RINGS[service][0]` and, for a service of many places, `BIG_RINGS[service][0]`: its slots in one
/// value, so that one update replaces it. While it moves from one map to the other it may be in
/// both, and then `RINGS` counts.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring<const SIZE: usize> {
    /// Slot `i` serves the flows for whose hash [`slot`](crate::hash::slot) is `i`.
    pub slots: [Slot; SIZE],
    /// Zero. The kernel's verifier counts in bytes, and sees the last slot's reader a few of them
    /// further.
    pub end: Slot,
}

impl<const SIZE: usize> Ring<SIZE> {
    /// A ring of these slots; `None` where they are not as many.
    #[must_use]
    pub fn of(slots: &[Slot]) -> Option<Self> {
        Some(Self { slots: slots.try_into().ok()?, end: Slot::default() })
    }
}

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
    /// Largest IP packet that the path carries, in bytes.
    pub mtu: u32,
    /// [`ANY_WAY`], or zero.
    pub flags: u32,
}

/// Flag of a node: its packets may come by any interface and from any MAC.
pub const ANY_WAY: u32 = 1;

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
    /// Index of the host's side of the task's veth.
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
    /// [`OUTSIDE`], or zero.
    pub flags: u16,
    /// The upper half of the task's backend number. Apart from the other, where a former release
    /// has zero: an upgrade takes the entries over as they are.
    pub backend_high: u16,
}

impl Endpoint {
    /// The task's backend number; 0 where it is not known; then no previous owner is asked.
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

/// Flag of an endpoint: the task may begin flows to the outside.
pub const OUTSIDE: u16 = 1;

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
    /// The task's backend number; 0 for a virtual address.
    pub backend: u32,
    /// Number of a virtual address's ring; 0 for a task's own.
    pub ring: u16,
    /// Zero.
    pub pad: u16,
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

/// The flow has not ended at this end.
pub const OPEN: u8 = 0;
/// This end has sent all that it has to send: TCP's FIN.
pub const FINISHED: u8 = 1;
/// Nothing more comes from this end: it has broken the flow off by TCP's RST, or it is the client's
/// and has acknowledged the task's.
pub const CLOSED: u8 = 2;

/// Mark beside one of these, at the client's end: its first packet is all that came. Such a flow is
/// in `FLOWS_UNCONFIRMED`, and comes to `FLOWS` with its second packet.
pub const UNCONFIRMED: u8 = 0x80;
/// Mark there, too: the client asked to connect more than once, so its answer may have got lost on
/// the straight way. It goes back through the ingress node from then on.
pub const ASKED_AGAIN: u8 = 0x40;

/// Key of `FLOWS` and `FLOWS_UNCONFIRMED`: a flow as the task sees it. Aligned, so that programs
/// write it in words.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlowKey {
    /// The client's address.
    pub client: Address,
    /// The task's address.
    pub task: Address,
    /// The port that the task takes for the client's, network order.
    pub client_port: u16,
    /// The task's port, network order.
    pub task_port: u16,
    /// The network's VNI, 0 for the ingress network, and in the low eight bits the IP protocol
    /// number, 6 or 17.
    pub protocol: u32,
}

/// Value of `FLOWS` and `FLOWS_UNCONFIRMED`: what the client addressed, and the way back to it.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// The frontend's address: source of the reply.
    pub frontend: Address,
    /// The frontend's port, network order.
    pub frontend_port: u16,
    /// Number of the ingress node; our own number means that the reply leaves here. 0 on an overlay
    /// network, where the client's own address says the way.
    pub node: u16,
    /// The client's own port, network order. The key's is another one where the client uses its
    /// port for two frontends at a time.
    pub client_port: u16,
    /// [`OPEN`], [`FINISHED`] or [`CLOSED`] by the client, with [`UNCONFIRMED`] and
    /// [`ASKED_AGAIN`]. A byte of its own, because both ends may be written at once.
    pub client_end: u8,
    /// The same by the task, and above that the lowest six bits of the number by which the client
    /// acknowledges the end.
    pub task_end: u8,
}

/// Key of `FRAGMENTS`, whose value is both ports as the word that they are in the packet: only the
/// first part of a packet has them.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FragmentKey {
    /// Source address.
    pub source: Address,
    /// Destination address.
    pub destination: Address,
    /// As [`FlowKey::protocol`].
    pub protocol: u32,
    /// The packet's identification.
    pub id: u32,
}

/// Key of `SNAT` and `SNAT_UNANSWERED`: a flow as the outside sees it. Aligned, so that
/// programs write it in words.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SnatKey {
    /// Whom the task addressed.
    pub remote: Address,
    /// At which port, network order; 0 for an echo request.
    pub remote_port: u16,
    /// The flow's source port at the node, or the echo request's identifier, network order.
    pub port: u16,
    /// IP protocol number: 1, 6 or 17.
    pub protocol: u32,
}

/// Value of `SNAT` and `SNAT_UNANSWERED`: whose flow it is, and how it stands.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnatEntry {
    /// Its source address; of a flow to an address of the node itself, that one.
    pub address: Address,
    /// The task's MAC and its own port or identifier, as [`SnatEntry::owner`] joins them.
    pub owner: u64,
    /// When the task sent its last packet, in seconds of the node's clock.
    pub seen: u32,
    /// [`OPEN`], [`FINISHED`] or [`RESET`] by the outside. A byte of its own, because both ends may
    /// be written at once.
    pub remote_end: u8,
    /// 1 once the outside has answered.
    pub answered: u8,
    /// Zero.
    pub pad: u8,
    /// As the outside's, by the task. The last, so that what a new flow has zero lies together.
    pub task_end: u8,
}

impl SnatEntry {
    /// Joins a task's MAC and port, so that programs write and compare them in one word.
    ///
    /// * `port` - network order.
    #[inline(always)]
    #[must_use]
    pub const fn owner(task: Mac, port: u16) -> u64 {
        let ([a, b, c, d, e, f], [g, h]) = (task, port.to_ne_bytes());
        u64::from_ne_bytes([a, b, c, d, e, f, g, h])
    }

    /// The two again.
    #[inline(always)]
    #[must_use]
    pub const fn task(&self) -> (Mac, u16) {
        let [a, b, c, d, e, f, g, h] = self.owner.to_ne_bytes();
        ([a, b, c, d, e, f], u16::from_ne_bytes([g, h]))
    }
}

/// `CONFIG[0]`: what one node's programs must know about themselves.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// [`ABI_VERSION`] of the daemon that made the maps.
    pub abi: u32,
    /// Interface index of the uplink; with [`SEVERAL_UPLINKS`], of the one for all that no route
    /// leads elsewhere.
    pub uplink: u32,
    /// Interface index of the VXLAN device.
    pub vxlan: u32,
    /// UDP port of the underlay's VXLAN, host order.
    pub vxlan_port: u16,
    /// This node's own number.
    pub node: u16,
    /// This node's data-path address: the outer source.
    pub address: Address,
    /// [`DIRECT_RETURN`], [`SEVERAL_UPLINKS`], [`RETURN_BY_XDP`] and [`DIRECT_BY_UPLINK`], or zero;
    /// and see [`Config::address_flags`].
    pub flags: u32,
}

impl Config {
    /// Among the flags: the data-path address serves, and its bits of [`LEFT_TO_HOST`] are there.
    const ADDRESS_SERVES: u32 = 16;

    /// What `ADDRESSES` says of the data-path address, if it serves. Most clients ask there, and
    /// this copy spares their packets a hash.
    #[inline(always)]
    #[must_use]
    pub const fn address_flags(&self) -> Option<u32> {
        match self.flags & Self::ADDRESS_SERVES {
            0 => None,
            _ => Some(self.flags & LEFT_TO_HOST | SERVES),
        }
    }

    /// Makes that copy.
    pub const fn set_address_flags(&mut self, flags: u32) {
        self.flags &= !(Self::ADDRESS_SERVES | LEFT_TO_HOST);
        if flags & SERVES != 0 {
            self.flags |= Self::ADDRESS_SERVES | flags & LEFT_TO_HOST;
        }
    }
}

/// Flag of a node's configuration: replies leave straight to their clients, though the address that
/// they come from is another node's.
pub const DIRECT_RETURN: u32 = 1;
/// Flag of a node's configuration: the kernel's routes say by which interface a packet leaves for a
/// client or the outside. It answers as a router would at the VXLAN device, so forwarding must be
/// on there.
pub const SEVERAL_UPLINKS: u32 = 2;
/// Flag of a node's configuration: XDP runs in the driver, where no packets are merged yet, and may
/// take replies out of the tunnel.
pub const RETURN_BY_XDP: u32 = 4;
/// Flag of a node's configuration: [`DIRECT_RETURN`] holds only at the uplinks that have that flag,
/// too.
pub const DIRECT_BY_UPLINK: u32 = 8;

/// One counter; per CPU in the kernel.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// Packets, each segment of a GSO packet as one.
    pub packets: u64,
    /// Bytes from the inner Ethernet header on.
    pub bytes: u64,
}

const _: () = {
    assert!(size_of::<Frontend>() == 12);
    assert!(size_of::<Uplink>() == 36);
    assert!(8 * size_of::<Client>() == Client::BITS as usize);
    assert!(size_of::<Slot>() == 8);
    assert!((1 + PREVIOUS_OWNERS) * BACKEND_BITS as usize <= 64);
    assert!(size_of::<Backend>() == 26);
    assert!(size_of::<Node>() == 40);
    assert!(size_of::<Endpoint>() == 48);
    assert!(size_of::<PeerKey>() == 24);
    assert!(size_of::<Peer>() == 8);
    assert!(size_of::<EndpointKey>() == 8);
    assert!(size_of::<FlowKey>() == 40);
    assert!(size_of::<Flow>() == 24);
    assert!(size_of::<FragmentKey>() == 40);
    assert!(size_of::<SnatKey>() == 24);
    assert!(size_of::<SnatEntry>() == 32);
    assert!(size_of::<Config>() == 36);
    assert!(size_of::<Counter>() == 16);
};
