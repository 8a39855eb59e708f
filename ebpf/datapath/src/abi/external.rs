//! Forwarders, and their flows to external backends.

use super::flows::FlowKey;
use super::own_node::Counter;
use super::wire::{Address, Mac};

/// Entries of `BINDINGS` and `BINDING_KEYS`. The daemon creates both for a node's first forwarder.
pub const BINDINGS_MAX: u32 = 1 << 19;

/// [`Endpoint::ifindex`](super::Endpoint) of a forwarder, which has no interface.
pub const FORWARDER: u32 = 0;

/// `FORWARDERS[task]`, per CPU: a local task that stands for a server outside the cluster.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forwarder {
    /// The server's address.
    pub server: Address,
    /// The forwarder's own MAC.
    pub mac: Mac,
    /// The server's port, network order; 0 for the flow's target port.
    pub port: u16,
    /// The largest response that can leave this node.
    pub mtu: u32,
    /// The largest packet that fits the tunnel, to which the MSS is clamped.
    pub inner_mtu: u32,
    /// A digest of the task's id, by which a restarted daemon finds the entry.
    pub task: u64,
    /// Requests, then responses. Only these differ between CPUs.
    pub traffic: [Counter; 2],
}

/// `BINDINGS[key]`: the client's flow that has a SNAT port towards a server. `BINDING_KEYS` leads
/// from the flow to that key.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Binding {
    /// The flow as its forwarder has it.
    pub flow: FlowKey,
    /// The address of this node that the server sees.
    pub source: Address,
    /// The interface that leads to the server; 0 if that is this host.
    pub uplink: u32,
    /// Its MTU.
    pub mtu: u32,
    /// The second in which these three were last looked up.
    pub routed: u32,
    /// The second of the last packet.
    pub seen: u32,
    /// The sequence number of the server's SYN-ACK, or the number of unanswered datagrams.
    pub sequence: u32,
    /// [`Self::NEW`], [`Self::ANSWERED`], [`Self::CONFIRMED`] or [`Self::ABORTED`].
    pub phase: u16,
    /// [`OPEN`](super::OPEN), [`FINISHED`](super::FINISHED) or [`CLOSED`](super::CLOSED).
    pub client_end: u8,
    /// The same by the server. Both may be written at once.
    pub server_end: u8,
}

impl Binding {
    /// The server has not responded.
    pub const NEW: u16 = 0;
    /// It has, but the client's address may be forged.
    pub const ANSWERED: u16 = 1;
    /// The client has completed the handshake, or sent another datagram.
    pub const CONFIRMED: u16 = 2;
    /// The daemon has given the connection up, so the segments of both ends get resets. It also
    /// clears [`Self::routed`], which keeps requests off the fast path.
    pub const ABORTED: u16 = 3;
}
