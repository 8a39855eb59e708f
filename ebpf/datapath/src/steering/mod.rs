//! NAT inside a task, for a server that does not listen where its published ports lead.
//!
//! The host delivers a client's packet to the task's ingress address of the client's IP family.
//! These programs run on the task's side of that veth, and only in a task that needs them:
//!
//! | The server listens only on | Its clients | Programs |
//! | --- | --- | --- |
//! | `0.0.0.0` | of IPv6 appear at a pseudo IPv4 address | [`nat64`] |
//! | its hostname, which is an overlay address | of IPv4 appear as they are | [`ipv4_clients`] |
//! | IPv6 | of IPv4 appear inside an IPv6 prefix | [`ipv4_clients`] |
//!
//! The task's sockets decide for each packet: it goes to the form of it that has the best
//! [`Receiver`]. So each port may differ, and a server that opens another listener keeps its
//! connections.

pub mod ipv4_clients;
pub mod nat64;

use crate::{
    Reason, Verdict,
    abi::Address,
    wire::{ip::Family, protocol::Protocol},
};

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
