//! A packet as the datapath sees it: who holds the bytes, and what may be done with them.
//!
//! The only bounds check is in the accessors; a reference into the packet ends, by its lifetime,
//! before the packet changes. What the bytes mean is [`ip`](crate::ip)'s to say.

use crate::{
    abi::{Address, Mac, Stage},
    bytes::{MacWords, put_mac, take, take_mac},
};

/// Ethernet's type of ARP.
pub const ETHERTYPE_ARP: u16 = 0x0806;

/// What a hook does with a packet.
///
/// No `enum` that holds the interface: where there is none, nothing would be written, and the
/// compiler lets programs read it all the same, which Linux before 6.3 refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// What to do.
    pub action: Action,
    /// Index of the interface that it goes to, or the stage's number; 0 where the action names
    /// neither.
    pub interface: u32,
}

/// What can be done with a packet.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leave it to whoever comes next: TC after XDP, the host's stack after TC.
    Pass,
    /// Send it out of an interface as it is.
    Redirect,
    /// Hand it to the other end of a veth, as if it had arrived there.
    Peer,
    /// Send it out of an interface to the next hop that the kernel knows.
    Neighbour,
    /// Hand it to this host's own stack, as if it had come over the loopback.
    Host,
    /// Drop it.
    Drop,
    /// Send it back out of the interface it came from.
    Transmit,
    /// It came out of a tunnel: let [`mesh_tc`](crate::mesh_tc) decide.
    Inside,
    /// Let a [`Stage`] decide.
    Stage,
    /// Free it: it was for the programs themselves, so it is not lost.
    Consume,
}

impl Action {
    /// All of them, by their numbers.
    pub const ALL: [Self; 10] = [
        Self::Pass,
        Self::Redirect,
        Self::Peer,
        Self::Neighbour,
        Self::Host,
        Self::Drop,
        Self::Transmit,
        Self::Inside,
        Self::Stage,
        Self::Consume,
    ];
}

impl Verdict {
    /// See [`Action::Pass`].
    pub const PASS: Self = Self::of(Action::Pass, 0);
    /// See [`Action::Drop`].
    pub const DROP: Self = Self::of(Action::Drop, 0);
    /// See [`Action::Transmit`].
    pub const TRANSMIT: Self = Self::of(Action::Transmit, 0);
    /// See [`Action::Host`].
    pub const HOST: Self = Self::of(Action::Host, 0);
    /// See [`Action::Inside`].
    pub const INSIDE: Self = Self::of(Action::Inside, 0);
    /// See [`Action::Consume`].
    pub const CONSUME: Self = Self::of(Action::Consume, 0);

    /// See [`Action::Redirect`].
    #[inline(always)]
    pub const fn redirect(interface: u32) -> Self {
        Self::of(Action::Redirect, interface)
    }

    /// See [`Action::Peer`].
    #[inline(always)]
    pub const fn peer(interface: u32) -> Self {
        Self::of(Action::Peer, interface)
    }

    /// See [`Action::Neighbour`].
    #[inline(always)]
    pub const fn neighbour(interface: u32) -> Self {
        Self::of(Action::Neighbour, interface)
    }

    /// See [`Action::Stage`].
    #[inline(always)]
    pub const fn stage(stage: Stage) -> Self {
        Self::of(Action::Stage, stage as u32)
    }

    #[inline(always)]
    const fn of(action: Action, interface: u32) -> Self {
        Self { action, interface }
    }
}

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
    /// The first `N` bytes; `None` when the packet has fewer.
    fn head<const N: usize>(&self) -> Option<&[u8; N]>;

    /// The first `N` bytes, to be written.
    fn head_mut<const N: usize>(&mut self) -> Option<&mut [u8; N]>;

    /// Whether the packet has this many bytes.
    fn holds(&self, bytes: u32) -> bool;

    /// Bytes of the packet, for the counters.
    fn length(&self) -> u32;

    /// Index of the interface it came in by.
    fn interface(&self) -> u32;

    /// A number that packets of the same moment hardly share.
    fn draw(&self) -> u16;
}

/// What the kernel's routes ask of a packet.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug)]
pub struct RouteQuery {
    /// Its source address.
    pub source: Address,
    /// Its destination address.
    pub destination: Address,
    /// Bytes of the IP packet, as its header has room for.
    pub length: u32,
    /// Type of its frame.
    pub ethertype: u16,
}

/// A packet in XDP, whose beginning may move.
pub trait Frame: Packet {
    /// Puts `bytes` before the packet; false when there is no room.
    fn grow(&mut self, bytes: u32) -> bool;

    /// Takes `bytes` off its beginning; false when it has no more than these.
    fn shrink(&mut self, bytes: u32) -> bool;

    /// Destination and source MAC of a packet that the kernel's routes lead out of the interface
    /// that it came in by; `None` where they lead elsewhere, the next hop is not known, or it is
    /// too big for the way.
    ///
    /// * `from` - index of the interface that the kernel takes it to come from.
    fn next_hop(&self, from: u32, way: &RouteQuery) -> Option<[Mac; 2]>;
}

/// The frame's type; 0 of a packet too short for one. No `Option`, which programs take apart by
/// reading what was never written.
#[inline(always)]
pub(crate) fn ethertype<P: Packet>(packet: &P) -> u16 {
    packet.head::<14>().map_or(0, |head| u16::from_be_bytes(take(head, 12)))
}

/// Destination and source MAC of the frame.
#[inline(always)]
pub(crate) fn macs<P: Packet>(packet: &P) -> Option<[Mac; 2]> {
    packet.head::<12>().map(|head| [take(head, 0), take(head, 6)])
}

/// The same in words.
#[inline(always)]
pub(crate) fn macs_in_words<P: Packet>(packet: &P) -> Option<[MacWords; 2]> {
    packet.head::<12>().map(|head| [take_mac(head, 0), take_mac(head, 6)])
}

/// Writes destination and source MAC; false where the packet is too short.
#[inline(always)]
pub(crate) fn put_macs<P: Packet>(packet: &mut P, [destination, source]: [MacWords; 2]) -> bool {
    let Some(head) = packet.head_mut::<12>() else {
        return false;
    };
    put_mac(head, 0, destination);
    put_mac(head, 6, source);
    true
}
