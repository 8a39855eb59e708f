//! Counts who calls a local task on an overlay network, whether or not the task has a policy.
//!
//! A TCP connection counts when the task accepts it, so a scan of closed ports leaves no trace. A
//! UDP flow counts at its first datagram.

use crate::{
    abi::{CallEvent, CallKey, Peer, Port},
    conntrack::call::{Call, Sighting},
    policy::exchanges::{Exchange, Opener},
    policy::tables::PolicyTables,
    wire::protocol::{TCP, UDP},
};

/// What the peer's address of a [`Call`] stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerKind {
    Task,
    /// It is a virtual IP. Only responses come from such an address.
    Service,
    /// It may belong to a task that this node has not heard of yet, or that it takes for ended.
    Unknown,
}

impl PeerKind {
    #[inline(always)]
    pub(crate) fn of<T: PolicyTables>(call: Call, tables: &T) -> Self {
        match tables.peer(&call.peer_key()) {
            Some(peer) if peer.backend != 0 => Self::Task,
            Some(Peer { state: 0 | Peer::UNREACHABLE, .. }) => Self::Service,
            _ => Self::Unknown,
        }
    }
}

/// The steps of [`sight`]. The kernel has each as a function of its own, because the hooks have no
/// stack for all of them at once.
pub trait Steps {
    /// See [`look_up`].
    fn look_up(&self, call: Call, sighting: Sighting) -> Exchange;
    /// See [`begin`].
    fn begin(&self, call: Call, sighting: Sighting, exchange: Exchange) -> bool;
    /// See [`count_begun`].
    fn count_begun(&self, call: Call, sighting: Sighting);
}

/// Notes what a hook has seen, and counts the call if that begins one.
#[inline(always)] // the body of a global function
pub fn sight<T: Steps>(tables: &T, call: Call, sighting: Sighting) {
    let exchange = tables.look_up(call, sighting);
    if exchange.is_new() && tables.begin(call, sighting, exchange) {
        tables.count_begun(call, sighting);
    }
}

/// Finds the UDP flow between the two tasks' own addresses. Any other sighting is of a new flow.
#[inline(always)] // the body of a global function
pub fn look_up<T: PolicyTables>(tables: &T, call: Call, sighting: Sighting) -> Exchange {
    match sighting {
        Sighting::Accepted | Sighting::Opened => Exchange(0),
        Sighting::Sent | Sighting::Received => Exchange::find(call, tables),
    }
}

/// Notes a new flow, and returns whether it is a call to the task.
#[inline(always)] // the body of a global function
pub fn begin<T: PolicyTables>(
    tables: &T,
    call: Call,
    sighting: Sighting,
    exchange: Exchange,
) -> bool {
    let opener = match sighting {
        Sighting::Accepted => return true,
        Sighting::Sent => Opener::Task,
        // With a policy, only the stage `guard` knows whether a datagram is let in.
        _ if tables.guard(call.interface()).is_some() => return false,
        Sighting::Opened => return true,
        Sighting::Received if PeerKind::of(call, tables) == PeerKind::Service => return false,
        Sighting::Received => Opener::Peer,
    };
    exchange.open(call, opener, tables);
    opener == Opener::Peer
}

/// Counts a call that has begun.
#[inline(always)] // the body of a global function
pub fn count_begun<T: PolicyTables>(tables: &T, call: Call, sighting: Sighting) {
    let protocol = if sighting == Sighting::Accepted { TCP } else { UDP };
    count(call, Port::new(protocol, call.task_port()), CallEvent::Accepted, tables);
}

/// Counts an event of a call to the task.
#[inline(always)]
pub(crate) fn count<T: PolicyTables>(call: Call, port: Port, event: CallEvent, tables: &T) {
    let (interface, remote) = (call.interface(), call.peer());
    tables.count_call(CallKey { interface, remote, port, event: event as u32 });
}
