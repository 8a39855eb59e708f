//! The stage that turns a packet of an [external backend](crate::external) into its forwarder's.

use crate::{
    Reason, Side, Skb, Tables, Verdict,
    abi::{Binding, Counter, Stage, TaskKey},
    conntrack::flow::is_udp,
    external::translate::{exceeded_mtu, translate},
    external::{account, binding},
    handover::{Decision, conclude, leave_to, or_drop, reject, weight},
    nat::headers::{UPLINK, read},
    nat::snat_port::response_key,
    respond::segment,
    wire::bytes::mac_words,
    wire::ip::{Coverage, Family, tcp_flags},
    wire::layout::icmp,
    wire::packet::put_macs,
    wire::protocol::{RST, both_ports},
};

/// The ICMP type "destination unreachable".
const UNREACHABLE_IPV4: u8 = 3;
/// Its code for a packet that was too big.
const FRAGMENTATION_NEEDED: u8 = 4;
/// The same type in `ICMPv6`, where a packet that was too big has its own.
const UNREACHABLE_IPV6: u8 = 1;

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
    let is_error = ip.coverage == Coverage::Quoted;
    if is_error {
        if is_udp(flow) && is_unreachable::<F, _>(packet) {
            tables.note_unreachable(TaskKey::of(flow), key.remote_port);
        }
    } else if binding.phase == Binding::ABORTED && !is_keepalive::<F, _>(packet, binding) {
        return Ok(reject(Reason::ExternalAbortedResponse, 0, tables));
    }
    if let mtu @ 1.. = exceeded_mtu(packet, &ip, &flow.client, forwarder.mtu) {
        return Ok(reject(Reason::TcTooBig, mtu, tables));
    }
    binding::track(packet, (&ip, Side::Task), (&key, binding), tables);
    // A splice may answer a reset, and accounts for those that it passes on.
    if binding.extensions & Binding::SPLICED == 0 || tcp_flags(packet, &ip) & RST == 0 {
        account::note(packet, (&ip, Side::Task), binding, tables);
    }
    let ports = both_ports(u16::from_be(flow.task_port), u16::from_be(flow.client_port));
    translate(packet, &ip, ([&flow.task, &flow.client], ports), forwarder.inner_mtu)?;
    // A forwarder is its own gateway.
    if !put_macs(packet, [mac_words(&forwarder.mac); 2]) {
        return Err(Reason::TaskRefused);
    }
    // The daemon takes responses for a sign that the server is alive.
    if !is_error {
        tables.count_forwarded(TaskKey::of(flow), Side::Task, add);
    }
    tables.count(Reason::ExternalReceived, add);
    let is_spliced = binding.extensions & Binding::SPLICED != 0;
    Ok(leave_to(if is_spliced { Stage::SpliceDown } else { Stage::Forwarder }))
}

/// Whether an ICMP error says that the port, the host or its network is unreachable.
#[inline(always)]
fn is_unreachable<F: Family, P: Skb>(packet: &P) -> bool {
    match packet.bytes(F::TRANSPORT + icmp::TYPE) {
        Some([kind, _]) if F::IS_IPV6 => *kind == UNREACHABLE_IPV6,
        Some([kind, code]) => *kind == UNREACHABLE_IPV4 && *code != FRAGMENTATION_NEEDED,
        None => false,
    }
}

/// Whether it is the segment by which the daemon makes an idle client respond, and so get its
/// reset. That has the sequence number of the server's SYN-ACK.
#[inline(always)]
fn is_keepalive<F: Family, P: Skb>(packet: &P, binding: &Binding) -> bool {
    segment::read::<F, _>(packet).0.sequence == binding.sequence
}
