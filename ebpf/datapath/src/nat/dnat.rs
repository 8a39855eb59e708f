//! DNAT of requests at their task's node, and its reverse for responses.
//!
//! Both return false when the kernel refuses, with the packet half-changed.

use crate::{
    Skb,
    abi::{Endpoint, Flow, FlowKey},
    nat::rewrite::rewrite,
    wire::bytes::{MacWords, mac_words},
    wire::ip::{Family, Ip, Side},
    wire::packet::put_macs,
    wire::protocol::both_ports,
};

/// Gives a request the address and ports of its flow's key, and the MACs of its task's link.
#[inline(always)]
pub(crate) fn to_task<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    key: &FlowKey,
    (task, endpoint): (MacWords, &Endpoint),
) -> bool {
    let ports = both_ports(u16::from_be(key.client_port), u16::from_be(key.task_port));
    put_macs(packet, [task, mac_words(&endpoint.gateway)])
        && rewrite(packet, ip, Side::Client, F::narrow(&key.task), ports)
}

/// Gives a response the address and port that its client connected to, and the client's own port.
#[inline(always)]
pub(crate) fn reverse<F: Family, P: Skb>(packet: &mut P, ip: &Ip<F>, flow: &Flow) -> bool {
    let ports = both_ports(u16::from_be(flow.frontend_port), u16::from_be(flow.client_port));
    rewrite(packet, ip, Side::Task, F::narrow(&flow.frontend), ports)
}
