//! Applies a task's policy to a TCP connection or a UDP flow on an overlay network.
//!
//! The rules apply to the flows that a peer has begun. Those that the task has begun always pass.

use crate::{
    Skb,
    abi::{CallEvent, FORWARDER, Port},
    conntrack::call::Call,
    conntrack::flow::request_key,
    policy::calls::{self, PeerKind},
    policy::exchanges::{Exchange, Opener},
    policy::rules::Ruling,
    policy::tables::PolicyTables,
    skb::SocketState,
    wire::ip::{Family, Ip},
    wire::protocol::Protocol,
};

/// A flow of a task with a policy.
pub(crate) struct Guarded<'i, F: Family> {
    /// The headers of a packet from the peer to the task.
    pub(crate) ip: &'i Ip<F>,
    pub(crate) vni: u32,
    /// The task's [`Endpoint::ifindex`](crate::abi::Endpoint).
    pub(crate) interface: u32,
}

impl<F: Family> Guarded<'_, F> {
    #[inline(always)]
    pub(crate) fn call(&self) -> Call {
        Call::to_task(self.ip, self.vni)
    }

    #[inline(always)]
    pub(crate) const fn port(&self) -> Port {
        Port::new(self.ip.protocol.number(), self.ip.destination_port)
    }

    /// Judges the flow, and counts it if it is new or logged.
    ///
    /// * `opens` - the packet is a SYN.
    #[inline(always)]
    pub(crate) fn judge<P: Skb, T: PolicyTables>(
        &self,
        packet: &P,
        opens: bool,
        tables: &T,
    ) -> Ruling {
        let call = self.call();
        // The flag of the endpoint is cleared before its guard is removed.
        let Some(guard) = tables.guard(call.interface()) else { return Ruling::Allowed };
        let ruling = Ruling::of(guard, &call.peer(), self.port(), tables);
        // A forwarder begins no flows.
        let is_incoming = opens || self.interface == FORWARDER;
        if self.ip.protocol == Protocol::Tcp {
            if ruling == Ruling::Allowed || !is_incoming && !self.is_accepted(packet, tables) {
                return Ruling::Allowed;
            }
        } else {
            let exchange = Exchange::find(call, tables);
            let is_new = exchange.is_new();
            if exchange.opener() == Opener::Task && !is_incoming
                || is_new && PeerKind::of(call, tables) == PeerKind::Service
            {
                return Ruling::Allowed;
            }
            if is_new && ruling != Ruling::Denied {
                exchange.open(call, Opener::Peer, tables);
                calls::count(call, self.port(), CallEvent::Accepted, tables);
            }
        }
        if ruling == Ruling::Logged {
            calls::count(call, self.port(), CallEvent::Logged, tables);
        }
        ruling
    }

    /// Whether the peer has begun this TCP connection. Neither test suffices alone: the flow table
    /// may have evicted a connection to the task's own address, and a server may have closed its
    /// listener, or run in a nested container.
    #[inline(always)]
    fn is_accepted<P: Skb, T: PolicyTables>(&self, packet: &P, tables: &T) -> bool {
        // No connection has the port 0, so that lookup finds the listener.
        tables.flow(&request_key(self.ip, self.vni)).is_some()
            || self.has_socket(packet, 0, SocketState::Listening, tables)
    }

    /// Whether the task has a socket in this state for the flow, if that came from `peer_port`.
    #[inline(always)]
    pub(crate) fn has_socket<P: Skb, T: PolicyTables>(
        &self,
        packet: &P,
        peer_port: u16,
        state: SocketState,
        tables: &T,
    ) -> bool {
        let Some(guard) = tables.guard(self.call().interface()) else { return false };
        packet.has_socket_in(guard.namespace, &Ip { source_port: peer_port, ..*self.ip }, state)
    }
}
