//! The stage that keeps a task's data from a caller whom its [policy](crate::policy) no longer
//! allows.
//!
//! Such a segment goes on as a keepalive. The caller acknowledges that, and gets a reset from the
//! stage [`guard`](super::guard). It then responds to the task's retransmission with a reset of its
//! own, so both ends close the connection.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, Stage},
    handover::{Decision, conclude, leave_to, or_drop, weight},
    policy::clearance::Clearance,
    policy::flow::Guarded,
    policy::rules::Ruling,
    respond::segment::{self, Header},
    wire::ip::Family,
    wire::packet::macs_in_words,
    wire::protocol::ACK,
};

/// Decides on a segment for another task's address, which has not been translated yet.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let endpoint = macs_in_words(packet).and_then(|[_, task]| tables.endpoint(task));
    let endpoint = endpoint.ok_or(Reason::TaskSpoofed)?;
    let ip = F::parse(packet).ok().ok_or(Reason::TaskMalformed)?;
    let flow = Guarded { ip: &ip.reversed(), vni: endpoint.vni, interface: endpoint.ifindex };
    let clearance = Clearance::of(flow.call(), ip.protocol, tables);
    if flow.judge(packet, false, tables) != Ruling::Denied {
        clearance.grant(tables);
        return Ok(leave_to(Stage::Forwarder));
    }
    let (header, _) = segment::read::<F, _>(packet);
    let keepalive = Header { sequence: header.sequence.wrapping_sub(1), flags: ACK, ..header };
    if !segment::replace(packet, &ip, keepalive) {
        return Err(Reason::PolicyDropped);
    }
    tables.count(Reason::PolicyWithheld, add);
    Ok(leave_to(Stage::Forwarder))
}
