//! The stage for requests that need a search: for the [client's port](crate::conntrack::alternate_port), or for a
//! [previous owner](crate::conntrack::daisy_chain).
//!
//! Those are SYNs, TCP segments whose flow the named task does not have under the client's own
//! port, and datagrams whose port is another flow's or whose service has session affinity. The
//! hook has made all its checks and chosen the task.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Caller, Counter, Request},
    handover::{Within, conclude},
    nat::headers::read,
    stages::delivery::{deliver, leave_host},
    wire::ip::{ETHERTYPE_IPV4, Family, V4, V6},
    wire::packet::ethertype,
};

/// Decides on a request that a hook has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn begin_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let Some(request) = tables.handover() else {
        tables.count(Reason::NotReady, Counter { packets: 1, bytes: packet.length().into() });
        return Verdict::DROP;
    };
    let add = Counter { packets: packet.segments_inside().into(), bytes: packet.length().into() };
    let sent = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, request, tables, add),
        _ => decide::<V6, _, _>(packet, request, tables, add),
    };
    conclude(finish(packet, sent, tables, add), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    request: &Request,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let (ip, error) = read::<F, _, _>(packet, request.network(), tables);
    // Since the hook read it, the ports of a fragment may have been evicted.
    if error.is_some() {
        return (Verdict::DROP, Reason::FlowUnknown);
    }
    let Some(config) = tables.config() else {
        return (Verdict::DROP, Reason::NotReady);
    };
    deliver(packet, &ip, (request, Within::Stage), config, tables, add)
}

/// Does what hooks do after a delivery. It looks everything up again, because values that are kept
/// through the searches take room on the stack.
#[inline(always)]
pub(crate) fn finish<P: Skb, T: Tables>(
    packet: &mut P,
    sent: (Verdict, Reason),
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    // Its task is not chosen yet.
    if matches!(sent.1, Reason::NoStage) {
        return sent;
    }
    let (Some(request), Some(config)) = (tables.handover(), tables.config()) else {
        return sent;
    };
    if request.caller.is_ingress() && sent.0.action != Action::Drop {
        tables.count_service(request.service, add);
    }
    if request.caller == Caller::Host { leave_host(packet, sent, config) } else { sent }
}
