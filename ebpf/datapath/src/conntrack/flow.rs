//! The state of a flow, a conntrack entry: whose it is, and whether it still lives.

use crate::{
    abi::{
        CLOSED, FINISHED, Flow, FlowKey, HANDSHAKE, INGRESS_MARKS, NODE_LOCAL, OPEN, UNCONFIRMED,
    },
    hash,
    wire::protocol::{ACK, FIN, Protocol, RST, SYN, UDP},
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
        && (known.node == flow.node || known.client_end & NODE_LOCAL == 0)
}

/// Marks beside how the client's end stands.
const MARKS: u8 = UNCONFIRMED | HANDSHAKE | INGRESS_MARKS;

/// Bits that tell how an end stands.
pub(crate) const ENDS: u8 = 0b11;

/// How the client's end stands, and the marks beside it.
#[inline(always)]
pub(crate) const fn client_end(flow: &Flow) -> (u8, u8) {
    (flow.client_end & !MARKS, flow.client_end & MARKS)
}

/// How the task's end stands, without the number beside it.
#[inline(always)]
pub(crate) const fn task_end(flow: &Flow) -> u8 {
    flow.task_end & ENDS
}

/// Whether nothing more is to come: both ends have finished, or one has reset the connection.
#[inline(always)]
pub(crate) fn has_ended(flow: &Flow) -> bool {
    client_end(flow).0 + task_end(flow) >= FINISHED + FINISHED
}

/// Whether the client has not acknowledged the task's end yet, as far as one can tell.
#[inline(always)]
pub(crate) fn awaits_last(flow: &Flow) -> bool {
    client_end(flow).0 == FINISHED && task_end(flow) == FINISHED
}

/// What is remembered of the task's end.
///
/// * `number` - the lowest byte of the number by which the client will acknowledge it.
#[inline(always)]
pub(crate) const fn with_number(end: u8, number: u8) -> u8 {
    end | number << ENDS.count_ones()
}

/// Whether this number, of which the lowest byte is enough, acknowledges the task's end.
#[inline(always)]
pub(crate) fn is_acknowledged_by(flow: &Flow, number: u8) -> bool {
    flow.task_end == with_number(FINISHED, number)
}

/// What is remembered of the task's open end until the client confirms the flow. Never [`OPEN`]
/// alone, which says that the task has not responded.
///
/// * `number` - the lowest byte of the number by which the client will acknowledge a segment.
#[inline(always)]
#[must_use]
pub const fn expecting(number: u8) -> u8 {
    with_number(OPEN, number % 63 + 1)
}

/// Whether a client's packet shows that it gets the task's: a segment must acknowledge the last
/// one. Of datagrams, nothing tells.
#[inline(always)]
pub(crate) fn confirms(key: &FlowKey, known: &Flow, flags: u8, acknowledged: u8) -> bool {
    is_udp(key) || flags & (SYN | ACK | RST) == ACK && known.task_end == expecting(acknowledged)
}

/// Seconds are counted in steps of eight for [`stamp`].
const STAMP_SHIFT: u32 = 3;
/// Steps after which a UDP flow is idle: 24 to 32 seconds.
const IDLE_STEPS: u8 = 4;

/// What a new flow has as the task's end. With UDP that is the time, which wraps after 512 s.
#[inline(always)]
pub(crate) fn stamp(protocol: Protocol, now: impl FnOnce() -> u32) -> u8 {
    match protocol {
        Protocol::Tcp => OPEN,
        Protocol::Udp => with_number(OPEN, (now() >> STAMP_SHIFT).to_le_bytes()[0]),
    }
}

/// Whether a UDP flow has been silent for so long that a new one may take its port.
#[inline(always)]
pub(crate) const fn is_idle(known: &Flow, new: &Flow) -> bool {
    new.task_end.wrapping_sub(known.task_end) >= with_number(OPEN, IDLE_STEPS)
}

/// Whether a flow is one of datagrams.
#[inline(always)]
pub(crate) const fn is_udp(key: &FlowKey) -> bool {
    key.protocol & 0xff == UDP as u32
}

/// What TCP's flags say of the sender's end of the flow.
#[inline(always)]
pub(crate) fn ending(flags: u8) -> u8 {
    if flags & RST != 0 {
        CLOSED
    } else if flags & FIN != 0 {
        FINISHED
    } else {
        OPEN
    }
}

const _: () = assert!(CLOSED >= FINISHED + FINISHED);
