//! The stage that applies a task's egress rules, before [`egress`](super::egress).
//!
//! That stage sees each flow's first packet in every second, and lets the hook translate the rest.
//! A flow that is refused here is not renewed there, so all of its later packets are refused too.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{CallKey, InterfaceKey, Port, Stage},
    handover::{Decision, conclude, leave_to, or_drop, reject, weight},
    nat::headers::read,
    nat::snat::CLIENT_PORT_MIN,
    policy::rules::Ruling,
    wire::ip::{Family, tcp_flags},
    wire::packet::macs,
    wire::protocol::{ACK, RST},
};

/// Decides on a packet that `task_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let (ip, error) = read::<F, _, _>(packet, 0, tables);
    let flags = tcp_flags(packet, &ip);
    let port = match error {
        None => Port::new(ip.protocol.number(), ip.destination_port),
        Some(_) => Port::new(F::protocol(packet).unwrap_or_default(), 0),
    };
    // This may be a response at a published port, whose flow returns with the client's next packet.
    let may_be_response = flags & ACK != 0 && ip.source_port < CLIENT_PORT_MIN;
    let [_, task] = macs(packet).ok_or(Reason::TaskMalformed)?;
    let [_, destination] = F::addresses(packet).ok_or(Reason::TaskMalformed)?;
    let (interface, remote) = (InterfaceKey::egress(task), F::wide(destination));
    let Some(guard) = tables.guard(interface) else { return Ok(leave_to(Stage::Egress)) };
    let ruling = Ruling::of(guard, &remote, port, tables);
    let is_call = !may_be_response && flags & RST == 0;
    if ruling != Ruling::Allowed && is_call {
        tables.count_call(CallKey { interface, remote, port, event: ruling.event() as u32 });
    }
    match ruling {
        Ruling::Allowed | Ruling::Logged => Ok(leave_to(Stage::Egress)),
        Ruling::Denied if is_call => Ok(reject(Reason::EgressDenied, 0, tables)),
        Ruling::Denied => Err(Reason::TaskNoFlow),
    }
}
