//! Forwarders, and their flows to external backends.

use super::flows::{Flow, FlowKey, SnatKey};
use super::own_node::Counter;
use super::wire::{Address, Mac};

/// Entries of `BINDINGS` and `BINDING_KEYS`. The daemon creates both for a node's first forwarder.
/// `ACCOUNTS` and `SPLICES` have as many, and are created when a forwarder first needs them.
pub const BINDINGS_MAX: u32 = 1 << 19;
/// Entries of `ENDED_FLOWS`, where closed accounts wait for the daemon.
pub const ENDED_FLOWS_MAX: u32 = 1 << 14;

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
    pub phase: u8,
    /// [`Self::ACCOUNTED`] and [`Self::SPLICED`], or zero.
    pub extensions: u8,
    /// [`OPEN`](super::OPEN), [`FINISHED`](super::FINISHED) or [`CLOSED`](super::CLOSED).
    pub client_end: u8,
    /// The same by the server. Both may be written at once.
    pub server_end: u8,
}

impl Binding {
    /// The server has not responded.
    pub const NEW: u8 = 0;
    /// It has, but the client's address may be forged.
    pub const ANSWERED: u8 = 1;
    /// The client has completed the handshake, or sent another datagram.
    pub const CONFIRMED: u8 = 2;
    /// The daemon has given the connection up, so the segments of both ends get resets. It also
    /// clears [`Self::routed`], which keeps requests off the fast path.
    pub const ABORTED: u8 = 3;

    /// An extension: the flow's packets are counted in an [`Account`].
    pub const ACCOUNTED: u8 = 1;
    /// An extension: the connection has a [`Splice`].
    pub const SPLICED: u8 = 2;
}

/// `ACCOUNTS[flow]`: what the access log will say about a flow. A closed one moves to
/// `ENDED_FLOWS`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The flow as its forwarder has it.
    pub key: FlowKey,
    /// The same as its client has it.
    pub flow: Flow,
    /// The server and the SNAT port.
    pub snat: SnatKey,
    /// The SNAT address.
    pub source: Address,
    /// The milliseconds of its first and of its last packet, by the monotonic clock.
    pub times_ms: [u64; 2],
    /// The payload from the client and from the server, with retransmissions.
    pub bytes: [u64; 2],
    /// [`OPEN`](super::OPEN), [`FINISHED`](super::FINISHED) or [`CLOSED`](super::CLOSED), by the
    /// client and by the server.
    pub ends: [u8; 2],
    /// 1 if the server has sent the first FIN.
    pub is_closed_by_server: u8,
    /// 1 once the server has sent anything but a reset.
    pub is_answered: u8,
    /// 1 if the daemon has reset the connection, or has ended its forwarder.
    pub is_aborted: u32,
}

/// `SPLICES[flow]`: how the two halves of a [spliced](crate::splice) connection differ.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Splice {
    /// The timestamps with which the server must get the header: the client's, and the echo of the
    /// server's. Both are 0 on a connection without any.
    pub header_stamps: [u32; 2],
    /// The sequence number of the client's first byte.
    pub client_start: u32,
    /// That of the server's first byte, as the client knows it.
    pub shown_start: u32,
    /// The same as the server knows it.
    pub server_start: u32,
    /// What the server has last acknowledged.
    pub acknowledged: u32,
    /// By how much the server's timestamps exceed those that the client sees. Until the server has
    /// answered, this is the timestamp of the cookie's SYN-ACK.
    pub stamp_shift: u32,
    /// The window in the last segment of the client's handshake.
    pub window: u16,
    /// [`Self::CONNECTING`], [`Self::ANSWERED`], [`Self::CONFIRMED`] or [`Self::OPEN`].
    pub phase: u8,
    /// The length of the PROXY header; 0 without one.
    pub header: u8,
    /// As in [`Account`].
    pub ends: [u8; 2],
    /// 1 if a cookie has completed the client's handshake.
    pub is_by_cookie: u8,
    /// With a cookie, the window scale of the server's SYN-ACK, as in
    /// [`Offer`](crate::wire::options::Offer).
    pub server_scale: u8,
    /// How many segments of the server were answered with the header.
    pub repeats: u32,
}

impl Splice {
    /// The server has not answered the SYN.
    pub const CONNECTING: u8 = 0;
    /// It has, but the client has not acknowledged that.
    pub const ANSWERED: u8 = 1;
    /// Both have, but the server has not acknowledged the header.
    pub const CONFIRMED: u8 = 2;
    /// Only numbers are translated from now on.
    pub const OPEN: u8 = 3;
}
