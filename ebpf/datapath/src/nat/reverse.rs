//! A reply at the node of its task: it leaves as if the frontend had sent it.

use crate::{
    Skb,
    abi::{Flow, FlowKey, HANDSHAKE, OPEN, UNCONFIRMED},
    conntrack::events::Transition,
    conntrack::flow::{ENDS, ending, expecting, flow_protocol, task_end, with_number},
    nat::NatTables,
    nat::rewrite::rewrite,
    wire::ip::{Family, Ip, Side, tcp_flags},
    wire::protocol::{ACK, FIN, RST, SYN, both_ports},
};

/// Key of the flow that a packet from a task would be a reply of. From the packet and not from the
/// task's entry, which may become another's.
#[inline(always)]
pub(crate) fn key_of<F: Family>(ip: &Ip<F>, vni: u32) -> FlowKey {
    FlowKey {
        client: F::wide(ip.destination),
        task: F::wide(ip.source),
        client_port: ip.destination_port.to_be(),
        task_port: ip.source_port.to_be(),
        protocol: flow_protocol(vni, ip.protocol),
    }
}

/// Gives a reply the address and port that its client asked, and the client its own port; notes how
/// the task ends the flow, or what would confirm it. False when the kernel refuses.
///
/// * `flow` - what is remembered under `key`.
#[inline(always)] // one caller per program
pub(crate) fn restore_frontend<F: Family, P: Skb, T: NatTables>(
    packet: &mut P,
    ip: &Ip<F>,
    key: &FlowKey,
    flow: &Flow,
    tables: &T,
) -> bool {
    let frontend = F::narrow(&flow.frontend);
    let ports = both_ports(u16::from_be(flow.frontend_port), u16::from_be(flow.client_port));
    let flags = tcp_flags(packet, ip);
    let is_event = flags & (SYN | FIN | RST) != 0;
    if is_event && tables.observe(key, flow, Transition::of(flow, Side::Task, flags)) {
        tables.end(key, Side::Client, flow.client_end & !HANDSHAKE);
    }
    let is_unconfirmed = flow.client_end & (UNCONFIRMED | ENDS) == UNCONFIRMED;
    if is_event || is_unconfirmed && flags & ACK != 0 {
        let [sequence, _] = F::tcp_numbers(packet).unwrap_or_default();
        let payload = ip.length.wrapping_sub(F::HEADER + F::tcp_header(packet));
        // The beginning and the end count as one more byte.
        let [next, ..] =
            payload.wrapping_add(u32::from(sequence) + u32::from(is_event)).to_le_bytes();
        let end = ending(flags);
        if end > task_end(flow) {
            tables.end(key, Side::Task, with_number(end, next));
        } else if is_unconfirmed && task_end(flow) == OPEN {
            tables.end(key, Side::Task, expecting(next));
        }
    }
    rewrite(packet, ip, Side::Task, frontend, ports)
}
