//! The stage that turns a packet of an [external backend](crate::external) into its forwarder's.

use crate::{
    Reason, Side, Skb, Tables, Verdict,
    abi::{Counter, Stage, TaskKey},
    external::binding,
    external::translate::{exceeded_mtu, translate},
    handover::{Decision, conclude, leave_to, or_drop, reject, weight},
    nat::headers::{UPLINK, read},
    nat::snat_port::response_key,
    wire::bytes::mac_words,
    wire::ip::Family,
    wire::packet::put_macs,
    wire::protocol::both_ports,
};

/// Decides on a packet for a bound port, which `ingress_tc` or `host_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let (ip, error) = read::<F, _, _>(packet, UPLINK, tables);
    let key = response_key(&ip);
    let binding = tables.binding(&key).filter(|_| error.is_none()).ok_or(Reason::ExternalNoFlow)?;
    let flow = &binding.flow;
    let forwarder = tables.forwarder(TaskKey::of(flow));
    let Some(forwarder) = forwarder.filter(|it| binding::is_of(&key, flow, it)) else {
        // The host's stack resets the connection.
        return Ok((Verdict::PASS, Reason::TcForeign));
    };
    if let mtu @ 1.. = exceeded_mtu(packet, &ip, &flow.client, forwarder.mtu) {
        return Ok(reject(Reason::TcTooBig, mtu, tables));
    }
    binding::track(packet, (&ip, Side::Task), (&key, binding), tables);
    let ports = both_ports(u16::from_be(flow.task_port), u16::from_be(flow.client_port));
    translate(packet, &ip, ([&flow.task, &flow.client], ports), forwarder.inner_mtu)?;
    // A forwarder is its own gateway.
    if !put_macs(packet, [mac_words(&forwarder.mac); 2]) {
        return Err(Reason::TaskRefused);
    }
    tables.count_forwarded(TaskKey::of(flow), Side::Task, add);
    tables.count(Reason::ExternalReceived, add);
    Ok(leave_to(Stage::Forwarder))
}
