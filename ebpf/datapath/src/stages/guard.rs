//! The stage that every packet on an overlay network passes last, if its task has a
//! [policy](crate::policy).
//!
//! A refused flow gets the response of a closed port. If a change of the rules forbids an open
//! connection, its next segment with data reaches the task as a reset. The caller retransmits that
//! segment, and then gets a reset too.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::Port,
    conntrack::call::Call,
    handover::{Decision, conclude, or_drop, reject, weight},
    nat::headers::read,
    policy::calls::{self, PeerKind},
    policy::clearance::{Clearance, has_data},
    policy::flow::Guarded,
    policy::rules::Ruling,
    respond::segment::{self, Header},
    skb::SocketState,
    wire::echo::Icmp,
    wire::ip::{Coverage, Family, Ip, tcp_flags},
    wire::packet::macs_in_words,
    wire::protocol::{ACK, RST, SYN},
};

/// Decides on a packet that is addressed to its task, in its MAC and IP headers.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let endpoint = macs_in_words(packet).and_then(|[task, _]| tables.endpoint(task));
    let endpoint = endpoint.ok_or(Reason::TaskNoEndpoint)?;
    let (interface, vni) = (endpoint.ifindex, endpoint.vni);
    let passed = Ok((Verdict::task(interface), Reason::PolicyPassed));
    let (ip, error) = read::<F, _, _>(packet, vni, tables);
    // A later fragment is of no use without the first one, which is judged. An error is about a
    // packet that the task has sent.
    if ip.length != 0 && matches!(ip.coverage, Coverage::Later | Coverage::Quoted) {
        return passed;
    }
    if error.is_some() {
        return judge_portless::<F, _, _>(packet, vni, tables).and(passed);
    }
    let flags = tcp_flags(packet, &ip);
    let (flow, opens) = (Guarded { ip: &ip, vni, interface }, flags & (SYN | ACK) == SYN);
    let clearance = Clearance::of(flow.call(), ip.protocol, tables);
    if flags & RST != 0 || !opens && clearance.is_granted(tables) {
        return passed;
    }
    if flow.judge(packet, opens, tables) != Ruling::Denied {
        clearance.grant(tables);
        return passed;
    }
    // A new task of an allowed service tries again, until this node has heard of it.
    if PeerKind::of(flow.call(), tables) != PeerKind::Task {
        return Err(Reason::PolicyDropped);
    }
    calls::count(flow.call(), flow.port(), Ruling::Denied.event(), tables);
    if !has_data(packet, &ip)
        || !flow.has_socket(packet, ip.source_port, SocketState::Established, tables)
    {
        return Ok(reject(Reason::PolicyDenied, 0, tables));
    }
    let (header, _) = segment::read::<F, _>(packet);
    let reset = Header { acknowledged: 0, flags: RST, ..header };
    match segment::replace(packet, &ip, reset) || segment::overwrite(packet, &ip, reset) {
        true => Ok((Verdict::peer(interface), Reason::PolicyReset)),
        false => Err(Reason::PolicyDropped),
    }
}

/// Judges a packet without ports that the datapath can read. Only a rule for all protocols allows
/// it, unless it is the reply to a ping.
#[inline(always)]
fn judge_portless<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    vni: u32,
    tables: &T,
) -> Result<(), Reason> {
    let icmp = Icmp::of::<F, _>(packet);
    if icmp == Icmp::LaterFragment || icmp.echo::<F, _>(packet).is_reply::<F>() {
        return Ok(());
    }
    let [source, destination] = F::addresses(packet).ok_or(Reason::TaskMalformed)?;
    let call = Call::to_task(&Ip::<F> { source, destination, ..Ip::none() }, vni);
    let Some(guard) = tables.guard(call.interface()) else { return Ok(()) };
    let port = Port::new(F::protocol(packet).unwrap_or_default(), 0);
    let ruling = Ruling::of(guard, &call.peer(), port, tables);
    if ruling != Ruling::Allowed {
        calls::count(call, port, ruling.event(), tables);
    }
    if ruling == Ruling::Denied { Err(Reason::PolicyDropped) } else { Ok(()) }
}
