//! NAT inside a task, for a server that does not listen where its published ports lead.
//!
//! The host delivers a client's packet to the task's ingress address of the client's IP family.
//! These programs run on the task's side of that veth, and only in a task that needs them:
//!
//! | The server listens only on | Its clients | Programs |
//! | --- | --- | --- |
//! | IPv4 | of IPv6 appear at a pseudo IPv4 address | [`nat64`] |
//! | IPv6 | of IPv4 appear inside an IPv6 prefix | [`redirect`] |
//! | its hostname, which is an overlay address | of that family appear as they are | [`redirect`] |
//!
//! The task's sockets decide for each packet: it goes to the form of it that has the best
//! [`Receiver`]. So each port may differ, and a server that opens another listener keeps its
//! connections. A packet without any socket stays as it is, because the task may forward it.

pub mod nat64;
pub mod redirect;

use crate::{
    Reason, Verdict,
    abi::Address,
    wire::{ip::Family, protocol::Protocol},
};

/// The addresses of one task. They are constants of its programs, and zero where they are not used.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskAddresses {
    /// Its IPv6 address on the ingress network, if a server listens only on IPv6.
    pub ipv6: Address,
    /// The overlay address of IPv6 at which a server listens.
    pub hostname6: Address,
    /// Its IPv4 address on the ingress network, in host order.
    pub ipv4: u32,
    /// The overlay address of IPv4 at which a server listens, in host order.
    pub hostname: u32,
}

const _: () = assert!(size_of::<TaskAddresses>() == 40);

/// The socket that would get a packet, from the worst to the best.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Receiver {
    /// There is none.
    None,
    /// A TCP listener, or any UDP socket.
    Listener,
    /// The socket of this TCP connection, in any state.
    Connection,
}

/// The sockets of the task that a packet is in.
pub trait Sockets {
    /// Looks up the socket for an incoming packet with this source, destination and ports.
    fn receiver<F: Family>(&self, protocol: Protocol, ends: [&Address; 2], ports: u32) -> Receiver;
}

/// Only the limit of translation between IP families clamps the MSS.
const NO_MTU: u32 = u32::MAX;

/// A packet that could not be translated may be half-changed.
#[inline(always)]
const fn verdict(translated: Result<(), Reason>) -> Verdict {
    if translated.is_ok() { Verdict::PASS } else { Verdict::DROP }
}
