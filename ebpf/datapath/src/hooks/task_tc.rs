//! TC at the host's side of a task's veth: a reply gets its frontend's address and goes back.
//!
//! A task speaks with its own addresses only. Each of its interfaces is on one network; this one is
//! the ingress network's, where it has clients and no peers, or leads to external networks alone.
//! What answers no client goes to external networks, if the task has a way there.
//!
//! Invariant: nothing from a task reaches the host's stack as it is, so there is no verdict `Pass`
//! here. What is for the host comes there by the host link, translated. ARP never does: the task's
//! gateway is a permanent neighbour and no prefix is on its link, so nothing of ours asks, while
//! each question would cost the host an entry of its neighbour table, of which there is one for all
//! namespaces.

use crate::{
    Skb, Tables, Verdict,
    abi::Stage,
    handover::{Decision, conclude, leave_to, or_drop, weight},
    hooks::fast_path::return_response,
    hooks::sender::{not_ip, sender},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, V4, V6},
    wire::packet::ethertype,
};

/// Decides on a packet from a task.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn task_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables),
        other => Err(not_ip(other)),
    };
    conclude(or_drop(decided), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let (endpoint, _) = sender::<F, _, _>(packet, tables)?;
    let Ok(ip) = F::parse(packet) else { return Ok(leave_to(Stage::Task)) };
    return_response(packet, &ip, endpoint, tables)
}
