//! The stage that offers a segment along the daisy chain, in a
//! cluster with an older release.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Endpoint, Request},
    conntrack::candidates::Candidates,
    conntrack::daisy_chain::{endpoint_on, find_owner},
    conntrack::track::{kind_of, new_flow},
    handover::{Decision, conclude, or_drop, weight},
    nat::headers::read,
    skb::longest,
    stages::begin::finish,
    stages::relay::{deliver_finally, pass_on, reject_too_big},
    wire::ip::Family,
};

/// Decides on a request that [`begin`](crate::stages::begin) has handed on.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let sent = or_drop(decide::<F, _, _>(packet, tables));
    conclude(finish(packet, sent, tables, add), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let (request, config) = tables.handover().zip(tables.config()).ok_or(Reason::NotReady)?;
    let (ip, error) = read::<F, _, _>(packet, request.network(), tables);
    if error.is_some() {
        return Err(Reason::FlowUnknown);
    }
    let length = longest(packet, &ip);
    let flow = new_flow(&ip, kind_of(ip.protocol), request.segment(packet, &ip, tables));
    let named = endpoint_on(request.vni, request.mac(), tables).map_or(0, Endpoint::backend);
    let (candidates, open_only) = (candidates_of(request, named), request.open_only);
    let found = find_owner::<F, _>(tables, &mut request.key(&ip), &flow, candidates, open_only);
    let backend = tables.backend(found.first()).ok_or(Reason::FlowUnknown)?;
    if let Some(rejected) =
        reject_too_big::<F, _, _>(packet, (length, backend.node), request, tables)
    {
        return Ok(rejected);
    }
    if backend.node == config.node {
        return deliver_finally(packet, (backend, open_only), request, tables);
    }
    pass_on(packet, (backend, found.rest(), open_only), request, tables)
}

/// Whom to ask when the task does not know the flow. The task where the search began comes last;
/// one without a number could not be found again, so nobody else is asked.
///
/// * `named` - backend number of the request's task; 0 if it is not here.
#[inline(always)]
pub(crate) fn candidates_of(request: &Request, named: u32) -> Candidates {
    let [one, two] = request.previous_owners;
    if !request.is_first_hop() {
        return Candidates::of([one, two, 0]);
    }
    match (one, two, named) {
        (0, ..) | (.., 0) => Candidates::EMPTY,
        (_, 0, home) => Candidates::of([one, home, 0]),
        (.., home) => Candidates::of([one, two, home]),
    }
}
