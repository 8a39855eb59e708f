//! IPv4 and IPv6: what the datapath reads of their headers, and all that differs between them.
//!
//! A hook looks at the frame's type once and goes on with code for that family alone, in which
//! every offset is a constant: Ethernet without a tag, IP without options or extension headers,
//! then TCP or UDP. Whatever looks otherwise is told apart here and never reaches a decision.
//!
//! What is not a whole packet with ports, `headers` makes look like one.

mod v4;
mod v6;

pub use v4::V4;
pub use v6::V6;

use crate::{
    abi::{Address, Backend, Config, Endpoint, PeerKey, Uplink},
    wire::bytes::{put, take},
    wire::checksum,
    wire::layout::{icmp, tcp, udp},
    wire::packet::Packet,
    wire::protocol::{Protocol, both_ports},
};

/// Ethernet's type of IPv4.
pub const ETHERTYPE_IPV4: u16 = 0x0800;
/// Ethernet's type of IPv6.
pub const ETHERTYPE_IPV6: u16 = 0x86dd;

/// The largest value of an IP header's length field.
const LONGEST: u32 = 0xffff;

/// Why a packet is not one that the mesh carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParseError {
    /// Another protocol: none of our business.
    Foreign,
    /// A wrong or missing header, or lengths that contradict each other.
    Malformed,
    /// IP options, or extension headers.
    Options,
    /// A fragment.
    Fragment,
}

/// What a packet with TCP or UDP in it says in its headers. Laid out so that every word that a
/// program makes of several fields is aligned, as the verifier wants it.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ip<F: Family> {
    /// Source address.
    pub source: F::Bits,
    /// Destination address.
    pub destination: F::Bits,
    /// The IP packet's own length in bytes, at most what the frame holds; the most that the header
    /// can tell where segments were merged to more.
    pub length: u32,
    /// Source port, host order.
    pub source_port: u16,
    /// Destination port, host order.
    pub destination_port: u16,
    /// What it carries.
    pub protocol: Protocol,
    /// The two bits of explicit congestion notification.
    pub congestion: u8,
    /// Where all this is read from.
    pub coverage: Coverage,
    /// It is neither a fragment nor quoted. Only such packets take the fast path.
    pub is_plain: bool,
}

/// How much of a packet is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// All that the datapath reads and changes.
    Whole,
    /// The same in the first part of an IPv6 packet, where the header of parts comes before it.
    First,
    /// A part without ports, which the first one told.
    Later,
    /// What an ICMP error quotes of it, seen from the error's sender.
    Quoted,
}

impl<F: Family> Ip<F> {
    /// Headers that say nothing.
    #[inline(always)]
    pub fn none() -> Self {
        Self {
            protocol: Protocol::Tcp,
            length: 0,
            congestion: 0,
            source: F::Bits::default(),
            destination: F::Bits::default(),
            source_port: 0,
            destination_port: 0,
            coverage: Coverage::Later,
            is_plain: false,
        }
    }

    /// The same headers. A plain packet is parsed again, which is cheaper than keeping its fields
    /// on the stack through a lookup.
    #[inline(always)]
    pub(crate) fn reloaded<P: Packet>(&self, packet: &P) -> Option<Self> {
        if self.is_plain { F::parse(packet).ok() } else { Some(*self) }
    }

    /// A packet's headers from the other end.
    #[inline(always)]
    pub(crate) const fn reversed(self) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
            source_port: self.destination_port,
            destination_port: self.source_port,
            ..self
        }
    }

    /// A number that tells most flows between two nodes apart, where no [`hash`](mod@crate::hash)
    /// is at hand.
    #[inline(always)]
    pub(crate) fn spread(&self) -> u32 {
        u32::from(self.source_port ^ self.destination_port)
    }

    /// Both ports as the word that they are in the packet.
    #[inline(always)]
    pub(crate) const fn ports(&self) -> u32 {
        both_ports(self.source_port, self.destination_port)
    }
}

/// A side of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Who asked.
    Client,
    /// Who answers.
    Task,
}

impl Side {
    /// The one that it speaks with.
    #[inline(always)]
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Client => Self::Task,
            Self::Task => Self::Client,
        }
    }
}

/// What changes in a packet.
#[derive(Clone, Copy, Debug)]
pub struct Edit<F: Family> {
    /// Whose packet it is: the client's gets another destination, the task's another source.
    pub side: Side,
    /// That address now, and then.
    pub address: [F::Bits; 2],
    /// Both ports then.
    pub ports: u32,
}

/// An address family.
pub trait Family: Copy {
    /// An address as it is compared and summed.
    type Bits: Copy + PartialEq + Default;

    /// The kernel's number of the family.
    const NUMBER: u8;
    /// What the IP header begins with.
    const VERSION: u16;
    /// Whether it is IPv6.
    const IS_IPV6: bool = Self::VERSION == 6;
    /// Ethernet's type of it.
    const ETHERTYPE: u16;
    /// Bytes of its header.
    const HEADER: u32;
    /// Where TCP or UDP begins.
    const TRANSPORT: usize;
    /// Number of the family's ICMP in the IP header.
    const ICMP: u8;
    /// ICMP's types of an echo request and of its answer.
    const ECHO: [u8; 2];
    /// Bytes up to the quoted packet's ports and four more.
    const QUOTED: u32;
    /// Whether a sum over the whole packet, as some hardware gives it, stays the same when an
    /// address and the checksum over it change. With IPv4 the header's own checksum changes, too.
    const KEEPS_SUM: bool;

    /// Reads the headers.
    ///
    /// # Errors
    /// What keeps the packet from being carried.
    fn parse<P: Packet>(packet: &P) -> Result<Ip<Self>, ParseError>;

    /// Reads one part of a packet, and its identification.
    fn part<P: Packet>(packet: &P) -> Option<(Ip<Self>, u32)>;

    /// Source and destination of a packet, whatever it carries, whole or in part.
    fn addresses<P: Packet>(packet: &P) -> Option<[Self::Bits; 2]>;

    /// Number of what IP carries.
    fn protocol<P: Packet>(packet: &P) -> Option<u8>;

    /// TCP's flags.
    #[inline(always)]
    fn tcp_flags<P: Packet>(packet: &P) -> Option<u8> {
        packet.bytes::<{ tcp::WINDOW }>(Self::TRANSPORT).map(|header| header[tcp::FLAGS])
    }

    /// The lowest bytes of TCP's sequence number and of what it acknowledges.
    #[inline(always)]
    fn tcp_numbers<P: Packet>(packet: &P) -> Option<[u8; 2]> {
        let header = packet.bytes::<{ tcp::WINDOW }>(Self::TRANSPORT)?;
        Some([header[tcp::SEQUENCE + 3], header[tcp::ACKNOWLEDGED + 3]])
    }

    /// TCP's acknowledgement number.
    #[inline(always)]
    fn tcp_acknowledged<P: Packet>(packet: &P) -> Option<u32> {
        let header = packet.bytes::<{ tcp::WINDOW }>(Self::TRANSPORT)?;
        Some(u32::from_be_bytes(take(header, tcp::ACKNOWLEDGED)))
    }

    /// Offset of a protocol's checksum in a packet.
    #[inline(always)]
    #[must_use]
    fn checksum_at(protocol: Protocol) -> usize {
        match protocol {
            Protocol::Tcp => Self::TRANSPORT + tcp::CHECKSUM,
            Protocol::Udp => Self::TRANSPORT + udp::CHECKSUM,
        }
    }

    /// Bytes of TCP's header; 0 where the packet is too short for one.
    #[inline(always)]
    fn tcp_header<P: Packet>(packet: &P) -> u32 {
        let header = packet.bytes::<{ tcp::WINDOW }>(Self::TRANSPORT);
        header.map_or(0, |header| u32::from(header[tcp::DATA_OFFSET] >> 4) * 4)
    }

    /// Writes an address, and keeps IPv4's own checksum right. False where the packet is too short.
    fn write_address<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool;

    /// Writes both ports. False where the packet is too short.
    #[inline(always)]
    fn write_ports<P: Packet>(packet: &mut P, ports: u32) -> bool {
        packet.bytes_mut(Self::TRANSPORT).map(|both| *both = ports.to_be_bytes()).is_some()
    }

    /// Writes address and ports into the [first part](Coverage::First) of a datagram, and keeps the
    /// checksum over all parts right. False where the packet is too short.
    fn write_first<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool;

    /// Reads the headers of the packet that an ICMP error quotes; `None` where it is no error, or
    /// one about another packet than its receiver's.
    fn quoted<P: Packet>(packet: &P) -> Option<Ip<Self>>;

    /// Writes address and ports into an ICMP error and the packet that it quotes, and keeps all its
    /// checksums right. False where the packet is too short.
    fn write_quoted<P: Packet>(packet: &mut P, edit: &Edit<Self>) -> bool;

    /// Protocol, port and address that a packet was meant for of which only a part is there, or
    /// right; `None` where that part says nothing of it.
    fn destination_port<P: Packet>(packet: &P) -> Option<(Protocol, u16, Address)>;

    /// Identifier and destination of the echo request that an ICMP error is about; `None` for other
    /// messages.
    fn quoted_echo<P: Packet>(packet: &P) -> Option<(u16, Self::Bits)>;

    /// Writes the address and identifier of who sent that request into the error and into what it
    /// quotes, and keeps all checksums right. False where the packet is too short.
    fn write_quoted_echo<P: Packet>(packet: &mut P, address: [Self::Bits; 2], id: u16) -> bool;

    /// Lets source and destination address change places, which leaves every checksum right.
    fn swap_addresses<P: Packet>(packet: &mut P) -> bool;

    /// What a sum over the address grows by when it becomes another: a ones' complement sum of
    /// words as they lie in memory.
    fn difference(from: Self::Bits, to: Self::Bits) -> u32;

    /// The address in 16 bytes.
    fn wide(address: Self::Bits) -> Address;

    /// The address that 16 bytes hold.
    fn narrow(address: &Address) -> Self::Bits;

    /// A task's address on its network; `None` where it has none of this family.
    fn address_of(endpoint: &Endpoint) -> Option<Self::Bits>;

    /// Whether a packet to this address is for the link alone: questions for neighbours and
    /// routers, and who listens to them. IPv4 has ARP for that.
    fn is_for_neighbours(destination: Self::Bits) -> bool;

    /// `127.0.0.1` or `::1`.
    const LOCALHOST: Self::Bits;

    /// [`Config::address4`]. In IPv6, an address that ends in it and leads nowhere.
    fn node_address(config: &Config) -> Self::Bits;

    /// The source address of tasks' flows that leave by an interface; all zero where it has none of
    /// this family.
    fn snat_address(uplink: &Uplink) -> &Address;

    /// Whether no host's packets to an address ever leave it: the loopback's, and "this host".
    fn is_host_local(address: Self::Bits) -> bool;

    /// Whether an address may be of the same network as a task's own, as far as this family says.
    fn are_neighbours(own: Self::Bits, other: Self::Bits) -> bool;

    /// Whether a backend has an address of this family.
    fn reaches(backend: &Backend) -> bool;

    /// How many hops a packet may still go.
    fn hop_limit<P: Packet>(packet: &P) -> u8;

    /// Whether an ICMP error says that packets are too big for the path.
    fn is_too_big<P: Packet>(packet: &P) -> bool;

    /// Where `PEERS` has an address of a network: an IPv6 one under the IPv4 one that it ends in.
    fn peer(address: Self::Bits, vni: u32) -> PeerKey;
}

/// TCP's flags; none for UDP, and where a packet's own are not there.
#[inline(always)]
pub(crate) fn tcp_flags<F: Family, P: Packet>(packet: &P, ip: &Ip<F>) -> u8 {
    match ip.protocol {
        Protocol::Tcp if ip.coverage == Coverage::Whole => F::tcp_flags(packet).unwrap_or_default(),
        _ => 0,
    }
}

/// Writes the identifier of the echo message at a constant offset, whose checksum stays right.
///
/// * `of_address` - what the sum grows by for a changed address; IPv4's covers none.
#[inline(always)]
pub(crate) fn put_id<const N: usize>(to: &mut [u8; N], at: usize, of_address: u32, id: u16) {
    let [old, id] = [u16::from_ne_bytes(take(to, at + icmp::REST)), id.to_be()];
    let of_id = checksum::difference(old.into(), id.into());
    let difference = checksum::wrap(u64::from(of_address) + u64::from(of_id));
    let sum = u16::from_ne_bytes(take(to, at + icmp::CHECKSUM));
    put(to, at + icmp::CHECKSUM, checksum::grow(sum, difference).to_ne_bytes());
    put(to, at + icmp::REST, id.to_ne_bytes());
}

/// What IPv6 addresses begin with that stand for a host and its tasks within the host itself, where
/// they have no others. The rest is an IPv4 address. They are never on a wire.
pub const WITHIN: [u8; 12] = [0xfd, b's', b'h', b'o', b'a', b'l', 0, 0, 0, 0, 0, 0];

/// An IPv4 address in 16 bytes.
#[inline(always)]
#[must_use]
pub const fn mapped(address: [u8; 4]) -> Address {
    // As one number, whose halves are stored: for zero bytes the compiler would call a loop.
    let address = u32::from_le_bytes(address) as u128;
    (address << 96 | 0xffff << 80).to_le_bytes()
}

/// The IPv4 address in 16 bytes, or the last four bytes of an IPv6 one.
#[inline(always)]
#[must_use]
pub const fn unmapped(address: &Address) -> [u8; 4] {
    [address[12], address[13], address[14], address[15]]
}

/// Whether 16 bytes hold an IPv4 address.
#[inline(always)]
#[must_use]
pub const fn is_mapped(address: &Address) -> bool {
    u128::from_le_bytes(*address) << 32 == 0xffff << 112
}
