//! The identity of a flow: its key, and when two flows are the same.

use crate::{
    abi::{Flow, FlowKey, NODE_LOCAL},
    conntrack::state::{Events, FlowState, Kind, Segment},
    hash,
    wire::ip::{Family, Ip, V6},
    wire::protocol::{Protocol, UDP},
};

/// What a flow's key says of protocol and network.
#[inline(always)]
pub(crate) const fn flow_protocol(vni: u32, protocol: Protocol) -> u32 {
    vni << 8 | protocol.number() as u32
}

/// A port by which the task may know the client instead of its own, network order.
#[inline(never)] // rare, and the search has little stack space
pub(crate) fn alternate_port(flow: &Flow, turn: u8) -> u16 {
    let (port, frontend_port) = (u16::from_be(flow.client_port), u16::from_be(flow.frontend_port));
    hash::alternate_port(port, &flow.frontend, frontend_port, turn).to_be()
}

/// Whether two flows are one to their client, who may come through another node by now.
#[inline(always)]
pub(crate) fn is_same(known: &Flow, flow: &Flow) -> bool {
    known.frontend == flow.frontend
        && known.frontend_port == flow.frontend_port
        && known.client_port == flow.client_port
        && (known.node == flow.node || !known.state().has(NODE_LOCAL))
}

/// Whether a flow is one of datagrams.
#[inline(always)]
pub(crate) const fn is_udp(key: &FlowKey) -> bool {
    key.protocol & 0xff == UDP as u32
}

/// Key of the flow of a client's packet that needs no translation.
#[inline(always)]
pub(crate) fn request_key<F: Family>(ip: &Ip<F>, vni: u32) -> FlowKey {
    FlowKey {
        client: F::wide(ip.source),
        task: F::wide(ip.destination),
        client_port: ip.source_port.to_be(),
        task_port: ip.destination_port.to_be(),
        protocol: flow_protocol(vni, ip.protocol),
    }
}

/// Key of the flow that a task's packet would respond to. From the packet and not from the task's
/// entry, which may become another's.
#[inline(always)]
pub(crate) fn reverse_key<F: Family>(ip: &Ip<F>, vni: u32) -> FlowKey {
    request_key(&ip.reversed(), vni)
}

impl Flow {
    /// Its state.
    #[inline(always)]
    #[must_use]
    pub const fn state(&self) -> FlowState {
        FlowState::from_bytes([self.client_end, self.task_end])
    }

    /// The same flow in another state.
    #[inline(always)]
    #[must_use]
    pub const fn with_state(self, state: FlowState) -> Self {
        let [client_end, task_end] = state.to_bytes();
        Self { client_end, task_end, ..self }
    }

    /// The same flow after a packet, and the connection events that this causes.
    #[inline(always)]
    #[must_use]
    pub fn after(self, key: &FlowKey, segment: Segment) -> (Self, Events) {
        let kind = if is_udp(key) {
            Kind::Udp
        } else if is_direct(key, &self) {
            Kind::Direct
        } else {
            Kind::Tcp
        };
        let node = if segment.is_from_task { self.node } else { segment.node };
        let (state, events) = self.state().after(kind, segment, node != self.node);
        (Self { node, ..self }.with_state(state), events)
    }
}

/// Whether a flow is to the task's own address.
#[inline(always)]
pub(crate) fn is_direct(key: &FlowKey, flow: &Flow) -> bool {
    V6::narrow(&flow.frontend) == V6::narrow(&key.task)
}
