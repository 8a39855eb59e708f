//! Applies packets to the flow table, and reports the connection events that they cause.

use crate::{
    Reason,
    abi::{Counter, Flow, FlowKey, HANDSHAKE},
    conntrack::ConntrackTables,
    conntrack::call::{Call, Sighting},
    conntrack::flow::{is_direct, is_udp, reverse_key},
    conntrack::state::{Events, FlowState, Kind, Segment, stamp},
    conntrack::table::Lookup,
    handover::StageTables,
    node::Clock,
    wire::ip::{Family, Ip, tcp_flags},
    wire::packet::Packet,
    wire::protocol::{FIN, Protocol, RST, SYN},
};
use core::hint::cold_path;

/// Looks a flow up. [`Lookup::Unsure`] then means that it may have an alternate port.
#[inline(always)]
pub(crate) fn lookup<T: ConntrackTables>(key: &FlowKey, into: &mut Flow, tables: &T) -> Lookup {
    let found = tables.probe(key, into);
    if found != Lookup::Unsure {
        return found;
    }
    cold_path();
    let Some(flow) = tables.flow(key) else { return Lookup::Unsure };
    *into = *flow;
    Lookup::Found
}

/// The [`Kind`] of a flow to a published port or a virtual IP.
#[inline(always)]
pub(crate) const fn kind_of(protocol: Protocol) -> Kind {
    match protocol {
        Protocol::Tcp => Kind::Tcp,
        Protocol::Udp => Kind::Udp,
    }
}

/// What a client's packet says, without its ingress node.
#[inline(always)]
pub(crate) fn client_segment<F: Family, P: Packet, T: Clock>(
    packet: &P,
    ip: &Ip<F>,
    tables: &T,
) -> Segment {
    let number = match ip.protocol {
        Protocol::Tcp => F::tcp_numbers(packet).map_or(0, |[_, acknowledged]| acknowledged),
        Protocol::Udp => stamp(tables.now()),
    };
    Segment { flags: tcp_flags(packet, ip), number, ..Segment::default() }
}

/// The flow that a client's packet would open.
#[inline(always)]
pub(crate) fn new_flow<F: Family>(ip: &Ip<F>, kind: Kind, segment: Segment) -> Flow {
    let [client_end, task_end] = FlowState::new(kind, segment).to_bytes();
    Flow {
        frontend: F::wide(ip.destination),
        frontend_port: ip.destination_port.to_be(),
        node: segment.node,
        client_port: ip.source_port.to_be(),
        client_end,
        task_end,
    }
}

/// Reports a flow that has been stored.
#[inline(always)]
pub(crate) fn opened<T: ConntrackTables>(key: &FlowKey, flow: &Flow, tables: &T) {
    if flow.state().has(HANDSHAKE) {
        tables.observe(key, flow, Events::ATTEMPTED);
    } else if key.protocol >> 8 != 0 && is_udp(key) && !is_direct(key, flow) {
        tables.sight(Call::of(key), Sighting::Opened);
    }
}

/// Reports what a client's packet has done to a flow that stays with its ingress node.
#[inline(always)]
pub(crate) fn advanced<T: ConntrackTables + StageTables>(
    key: &FlowKey,
    flow: &Flow,
    events: Events,
    tables: &T,
    add: Counter,
) {
    if events == Events::ATTEMPTED {
        tables.count(Reason::FlowNew, add);
    }
    report(key, flow, events, tables);
}

/// Copies the flow that a task's packet responds to, and applies the packet; false without one.
///
/// # Errors
/// The packet is a reset that the flow [withholds](FlowState::withholds).
#[inline(always)]
pub(crate) fn response<F: Family, P: Packet, T: ConntrackTables>(
    packet: &P,
    ip: &Ip<F>,
    vni: u32,
    flow: &mut Flow,
    tables: &T,
) -> Result<bool, Reason> {
    let key = reverse_key(ip, vni);
    if lookup(&key, flow, tables) != Lookup::Found {
        return Ok(false);
    }
    let flags = tcp_flags(packet, ip);
    if !flow.state().ignores_response(flags) {
        cold_path();
        let [sequence, _] = F::tcp_numbers(packet).unwrap_or_default();
        let [payload, ..] = ip.length.wrapping_sub(F::HEADER + F::tcp_header(packet)).to_le_bytes();
        // The beginning and the end count as one more byte.
        let number =
            sequence.wrapping_add(payload).wrapping_add(u8::from(flags & (SYN | FIN | RST) != 0));
        let segment = Segment { is_from_task: true, flags, number, ..Segment::default() };
        // A connection to a task's own address cannot be at another task.
        let is_withheld = flow.state().withholds(flags) && !is_direct(&key, flow);
        let events = tables.advance(&key, flow, segment).unwrap_or(Events::NONE);
        report(&key, flow, events, tables);
        if is_withheld {
            return Err(Reason::TaskResetWithheld);
        }
    }
    Ok(true)
}

/// Ends a client's connection as if the client had reset it, before a policy refuses its segment.
/// The refusal is sent in the task's name, and must not count as a failure of the task.
#[inline(always)]
pub(crate) fn abandon<T: ConntrackTables>(key: &FlowKey, tables: &T) {
    let Some(mut flow) = tables.flow(key).copied() else { return };
    let was_accepted = !flow.state().has(HANDSHAKE);
    let segment = Segment { flags: RST, node: flow.node, ..Segment::default() };
    if let Some(events) = tables.advance(key, &mut flow, segment).filter(|_| was_accepted) {
        report(key, &flow, events, tables);
    }
}

/// Counts and logs connection events, if there are any.
#[inline(always)]
pub(crate) fn report<T: ConntrackTables>(key: &FlowKey, flow: &Flow, events: Events, tables: &T) {
    if events != Events::NONE {
        tables.observe(key, flow, events);
    }
}
