//! The stage for requests that need more than a lookup.
//!
//! Those are packets whose flow the named task does not have under the client's own port, new flows
//! whose port is taken or whose service has session affinity, fragments and ICMP errors.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Caller, CookieCheck, Counter, Request, Stage},
    handover::{conclude, or_drop, weight},
    nat::headers::read,
    stages::deliver::deliver,
    tunnel::exit::leave_host,
    wire::ip::Family,
};

/// Decides on a request that a hook has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let Some(request) = tables.handover() else {
        tables.count(Reason::NotReady, Counter { packets: 1, bytes: packet.length().into() });
        return Verdict::DROP;
    };
    if request.cookie == CookieCheck::Pending && tables.cookies(request.service).is_some() {
        return Verdict::stage(Stage::Admit);
    }
    let add = weight(packet);
    let sent = decide::<F, _, _>(packet, request, tables, add);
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
    or_drop(deliver(packet, &ip, request, tables, add))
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
