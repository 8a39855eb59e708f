//! The wire format: addresses, ports, VNIs and the inner source MAC.

/// An IPv6 address in network order, or an IPv4 one as `::ffff:a.b.c.d`.
pub type Address = [u8; 16];
/// An Ethernet address.
pub type Mac = [u8; 6];

/// First of the source ports that tasks' egress flows try first; 65535 is the last. Linux
/// gives its own clients 32768 to 60999, so that a host's connection and a task's do not meet.
pub const SNAT_PORT_MIN: u16 = 61_000;

/// Where a task asks for names, at port 53: `127.0.0.11`, as in Docker.
pub const NAME_SERVER: [u8; 4] = [127, 0, 0, 11];
/// Its address in a container where a Docker Engine's DNS server may have that one.
pub const NAME_SERVER_BEHIND_ENGINE: [u8; 4] = [127, 128, 0, 11];
/// The port of that address on which the task's name server listens, so that the task may have port
/// 53 of all its addresses for itself. No protocol is assigned to it.
pub const NAME_SERVER_PORT: u16 = 10;

/// The /24 from which tasks' flows reach their host, on the [host link](crate::nat::host_link).
pub const HOST_LINK_NETWORK: [u8; 4] = [169, 254, 237, 0];
/// The MAC of that interface.
pub const HOST_LINK_MAC: Mac = [0x02, 0, 0, 0, 0, 4];

/// First VNI of an overlay network.
pub const VNI_OVERLAY_MIN: u32 = 4_096;
/// Last VNI of an overlay network.
pub const VNI_OVERLAY_MAX: u32 = 0xef_ffff;
/// VNI of packets on their way from the ingress node to the backend node.
pub const VNI_INGRESS: u32 = 0xF0_0001;
/// VNI of replies on their way back through the ingress node.
pub const VNI_RETURN: u32 = 0xF0_0002;
/// VNI of the [path test](crate::tunnel::path_test).
pub const VNI_PATH_TEST: u32 = 0xF0_0003;
/// First of the VNIs of packets that a [search](crate::search) relays. The low 16 bits are the
/// number of the ingress node, which need not be the outer source.
pub const VNI_RELAY: u32 = 0xF1_0000;

/// Bytes that the mesh puts before a packet: Ethernet, IPv4, UDP and VXLAN.
pub const OVERHEAD: u32 = 14 + 20 + 8 + 8;
/// The same between nodes with IPv6 addresses.
pub const OVERHEAD_IPV6: u32 = OVERHEAD + 20;
/// Both MACs of the Ethernet header that packets of a layer-3 interface are given.
pub const L3_MAC: Mac = [0x02, 0, 0, 0, 0, 3];
/// First byte of the inner source MAC of a packet on its way to a task: of local use, to one
/// station. Linux 6.10 and later drop VXLAN packets whose inner source is no valid unicast address.
/// [`INGRESS_MARKS`](super::INGRESS_MARKS) are added to it.
///
/// The second byte has the marks [`MAY_BE_ELSEWHERE`] and [`RELAYED`], and above them the upper
/// three bits of two backend numbers, the first number's lower. The last four have the numbers'
/// lower 16 bits, most significant byte first. The numbers are the previous owners of the packet's
/// ring slot, or 0. Only a [renewal](super::Delivery::Renewal) has a second without a first.
pub const INNER_SOURCE: u8 = 0x02;
/// Mark: another task may have the packet's flow. [`Delivery`](super::Delivery) says what follows.
pub const MAY_BE_ELSEWHERE: u8 = 1;
/// Mark: a search has relayed the packet. Overlay networks need it, because their VNI cannot say so.
pub const RELAYED: u8 = 2;
/// Inner source MAC of a packet that has no previous owners.
pub const NO_PREVIOUS_OWNERS: Mac = [INNER_SOURCE, 0, 0, 0, 0, 0];
