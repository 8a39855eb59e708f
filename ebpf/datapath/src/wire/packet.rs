//! A packet as the datapath sees it: who holds the bytes, and what may be done with them.
//!
//! The only bounds check is in the accessors; a reference into the packet ends, by its lifetime,
//! before the packet changes. What the bytes mean is [`ip`](crate::wire::ip)'s to say.

use crate::{
    abi::{Address, Mac},
    wire::bytes::{MacWords, put, put_mac, take, take_mac},
    wire::layout::eth,
};

/// Ethernet's type of ARP.
pub const ETHERTYPE_ARP: u16 = 0x0806;

/// MAC of the loopback, whose own packets have no other.
pub(crate) const LOOPBACK: MacWords = (0, 0);

/// Source MAC of a task's answer on its way to the host's stack, by which it is known on the
/// loopback.
pub(crate) const ANSWER: MacWords = (0x02, 0);

/// Source MAC of a task's packet for its own node.
pub(crate) const FROM_TASK: MacWords = (0x06, 0);

/// Source MAC of a request that has been [spliced](crate::splice). Every other request for a
/// forwarder has got its gateway's.
pub(crate) const SPLICED: MacWords = (0x0a, 0);

/// What the outer headers of a packet in VXLAN say.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunnel {
    /// The far end: the source of what arrived, the destination of what leaves.
    pub remote: Address,
    /// Number of the virtual network.
    pub vni: u32,
}

/// A packet in any hook, from its Ethernet header on.
pub trait Packet {
    /// `N` bytes from a constant offset on; `None` when the packet ends before.
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]>;

    /// The same, to be written.
    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]>;

    /// The first `N` bytes; `None` when the packet has fewer.
    #[inline(always)]
    fn head<const N: usize>(&self) -> Option<&[u8; N]> {
        self.bytes(0)
    }

    /// The first `N` bytes, to be written.
    #[inline(always)]
    fn head_mut<const N: usize>(&mut self) -> Option<&mut [u8; N]> {
        self.bytes_mut(0)
    }

    /// A byte that a driver may have left outside the linear part; all ones beyond the end.
    #[inline(always)]
    fn payload_byte(&self, at: usize) -> u8 {
        self.bytes(at).map_or(u8::MAX, |[byte]| *byte)
    }

    /// Copies so many bytes of TCP options from any offset; false unless they are 1 to 40, and the
    /// packet has them.
    fn copy_options<const N: usize>(&self, at: u32, bytes: u32, to: &mut [u8; N]) -> bool {
        let fits = (1..=40).contains(&bytes) && self.holds(at + bytes);
        for (index, byte) in (at..).zip(to).take(if fits { bytes as usize } else { 0 }) {
            *byte = self.payload_byte(index as usize);
        }
        fits
    }

    /// Whether the packet has this many bytes.
    fn holds(&self, bytes: u32) -> bool;

    /// Bytes of the packet, for the counters.
    fn length(&self) -> u32;

    /// Index of the interface it came in by.
    fn interface(&self) -> u32;
}

/// What the kernel's routes ask of a packet.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug)]
pub struct RouteQuery {
    /// Its source address.
    pub source: Address,
    /// Its destination address.
    pub destination: Address,
    /// Type of its frame.
    pub ethertype: u16,
}

/// A packet in XDP, whose beginning may move.
pub trait Frame: Packet {
    /// Puts `bytes` before the packet; false when there is no room.
    fn grow(&mut self, bytes: u32) -> bool;

    /// Takes `bytes` off its beginning; false when it has no more than these.
    fn shrink(&mut self, bytes: u32) -> bool;

    /// Cuts or extends it at its end to so many bytes; false when there is no room.
    fn set_length(&mut self, bytes: u32) -> bool;

    /// The first twelve bytes of a frame that the kernel's routes lead out of the interface that
    /// this one came in by; `None` where they lead elsewhere, or the next hop is not known.
    ///
    /// * `from` - index of the interface that the kernel takes it to come from.
    fn next_hop(&self, from: u32, way: &RouteQuery) -> Option<[u32; 3]>;

    /// Index of the NIC that it came in by. Unlike [`Packet::interface`], this is never a bond's,
    /// and needs no lookup.
    fn nic(&self) -> u32;

    /// Tells a trace the inner MACs and the node of a request that is about to be
    /// [tagged](crate::bypass).
    fn note_tagged(&self, macs: [MacWords; 2], node: u16);
}

/// The first bytes of a packet. Their bounds were checked once, so each access is free.
pub(crate) struct Head<'a, const LEN: usize> {
    bytes: &'a mut [u8; LEN],
    interface: u32,
}

impl<'a, const LEN: usize> Head<'a, LEN> {
    /// `None` if the packet is shorter.
    ///
    /// * `interface` - the packet's, which XDP would have to look up again.
    #[inline(always)]
    pub(crate) fn of(packet: &'a mut impl Packet, interface: u32) -> Option<Self> {
        Some(Self { interface, bytes: packet.head_mut()? })
    }
}

impl<const LEN: usize> Packet for Head<'_, LEN> {
    #[inline(always)]
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]> {
        self.bytes.get(at..)?.first_chunk()
    }

    #[inline(always)]
    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]> {
        self.bytes.get_mut(at..)?.first_chunk_mut()
    }

    #[inline(always)]
    fn holds(&self, bytes: u32) -> bool {
        bytes <= self.length()
    }

    #[inline(always)]
    fn length(&self) -> u32 {
        u32::try_from(LEN).unwrap_or(u32::MAX)
    }

    #[inline(always)]
    fn interface(&self) -> u32 {
        self.interface
    }
}

/// The frame's type; 0 of a packet too short for one. No `Option`, which programs take apart by
/// reading what was never written.
#[inline(always)]
pub fn ethertype<P: Packet>(packet: &P) -> u16 {
    packet.head::<{ eth::LEN }>().map_or(0, |head| u16::from_be_bytes(take(head, eth::TYPE)))
}

/// Destination and source MAC of the frame.
#[inline(always)]
pub(crate) fn macs<P: Packet>(packet: &P) -> Option<[Mac; 2]> {
    packet
        .head::<{ eth::TYPE }>()
        .map(|head| [take(head, eth::DESTINATION), take(head, eth::SOURCE)])
}

/// The same in words.
#[inline(always)]
pub(crate) fn macs_in_words<P: Packet>(packet: &P) -> Option<[MacWords; 2]> {
    packet
        .head::<{ eth::TYPE }>()
        .map(|head| [take_mac(head, eth::DESTINATION), take_mac(head, eth::SOURCE)])
}

/// Writes destination and source MAC; false where the packet is too short.
#[inline(always)]
pub(crate) fn put_macs<P: Packet>(packet: &mut P, [destination, source]: [MacWords; 2]) -> bool {
    let Some(head) = packet.head_mut::<{ eth::TYPE }>() else {
        return false;
    };
    put_mac(head, eth::DESTINATION, destination);
    put_mac(head, eth::SOURCE, source);
    true
}

/// Writes a frame's header.
#[inline(always)]
pub(crate) fn put_frame<P: Packet>(packet: &mut P, macs: [MacWords; 2], ethertype: u16) -> bool {
    let Some(head) = packet.head_mut::<{ eth::LEN }>() else {
        return false;
    };
    put_mac(head, eth::DESTINATION, macs[0]);
    put_mac(head, eth::SOURCE, macs[1]);
    put(head, eth::TYPE, ethertype.to_be_bytes());
    true
}
