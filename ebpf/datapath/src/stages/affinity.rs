//! The stage that keeps clients with their task when their ring slot moves.
//!
//! It gets the SYNs and unknown datagrams of services with session affinity. If the ring's task
//! does not keep the client, a [search](super::search) looks for one that does.
//!
//! In a cluster with an older release, the packet is offered along the
//! daisy chain instead: the first task that has the client or the
//! flow takes it, or else the ring's. A previous owner that drains or is suspected is not asked.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Backend, Counter, Endpoint, Flow, FlowKey, NamedBy, PREVIOUS_OWNERS, Request, Stage},
    conntrack::candidates::Candidates,
    conntrack::daisy_chain::endpoint_on,
    conntrack::flow::is_udp,
    conntrack::track::{kind_of, new_flow},
    handover::{Decision, conclude, leave_to, or_drop, weight},
    nat::headers::read,
    skb::longest,
    stages::begin::finish,
    stages::daisy_chain::candidates_of,
    stages::relay::{pass_on, reject_too_big, report_miss},
    wire::bytes::{MacWords, mac_words},
    wire::ip::Family,
};

/// Decides on a request that [`begin`](crate::stages::begin) has handed on.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = decide::<F, _, _>(packet, tables, add);
    let sent = or_drop(decided);
    conclude(finish(packet, sent, tables, add), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let (request, config) = tables.handover().zip(tables.config()).ok_or(Reason::NotReady)?;
    let (ip, error) = read::<F, _, _>(packet, request.network(), tables);
    if error.is_some() {
        return Err(Reason::FlowUnknown);
    }
    let length = longest(packet, &ip);
    let flow = new_flow(&ip, kind_of(ip.protocol), request.segment(packet, &ip, tables));
    let mut key = request.key(&ip);
    let named = endpoint_on(request.vni, request.mac(), tables).map_or(0, Endpoint::backend);
    // Too few for a loop, whose shape Linux 6.1's verifier may refuse.
    const { assert!(PREVIOUS_OWNERS == 2) };
    let searches = request.may_search(tables);
    let is_last = request.is_first_hop() || request.previous_owners[0] == 0;
    if is_last && tables.backend(named).is_none_or(|backend| backend.node == 0) {
        // The task is so new that it keeps no client, and this node has not written its backend.
        if searches && tables.any_backend(request.service).is_some_and(Backend::is_sticky) {
            return report_miss((named, false), tables);
        }
        return take(request.mac(), (request, &key), tables);
    }
    let first = if searches { Candidates::EMPTY } else { candidates_of(request, named) };
    let (second, third) = (first.rest(), first.rest().rest());
    let mut offer = Offer { request, key: &mut key, flow: &flow, node: config.node, searches };
    let found = offer
        .to::<F, _>(named, first, tables)
        .or_else(|| offer.to::<F, _>(first.first(), second, tables))
        .or_else(|| offer.to::<F, _>(second.first(), third, tables))
        .or_else(|| offer.to::<F, _>(third.first(), Candidates::EMPTY, tables));
    if searches && found.is_none() {
        return report_miss((named, false), tables);
    }
    let (number, rest) = found.ok_or(Reason::FlowUnknown)?;
    let backend = tables.backend(number).ok_or(Reason::FlowUnknown)?;
    if let Some(rejected) =
        reject_too_big::<F, _, _>(packet, (length, backend.node), request, tables)
    {
        return Ok(rejected);
    }
    if backend.node != config.node {
        return pass_on(packet, (backend, rest, false), request, tables);
    }
    if !rest.is_empty() && (number != named || !request.is_first_hop()) {
        tables.count(Reason::FlowSecond, add);
    }
    take(mac_words(&backend.mac), (request, &key), tables)
}

/// Has a local task take the packet.
#[inline(always)]
fn take<T: Tables>(
    (mac_start, mac_end): MacWords,
    (request, key): (&Request, &FlowKey),
    tables: &T,
) -> Decision {
    let (named_by, previous_owners) = (NamedBy::Affinity, [0; PREVIOUS_OWNERS]);
    // A search misses the task that has got an earlier SYN, if that keeps no clients any more.
    let open_only = request.open_only | (!is_udp(key) & !request.is_first_hop());
    tables.hand_over(&Request {
        mac_start,
        mac_end,
        previous_owners,
        named_by,
        open_only,
        ..*request
    });
    Ok(leave_to(Stage::Begin))
}

/// A packet that looks for its task.
struct Offer<'a> {
    request: &'a Request,
    key: &'a mut FlowKey,
    flow: &'a Flow,
    /// This node's number.
    node: u16,
    /// Whether a search follows if the ring's task does not take it.
    searches: bool,
}

impl Offer<'_> {
    /// Gives the backend and the rest back if it takes the packet, or its node must be asked.
    ///
    /// * `rest` - who comes after it. The last one is the ring's.
    #[inline(always)]
    fn to<F: Family, T: Tables>(
        &mut self,
        number: u32,
        rest: Candidates,
        tables: &T,
    ) -> Option<(u32, Candidates)> {
        let is_asked = |it: &&Backend| it.node != 0 && (it.affinity != 0 || rest.is_empty());
        let backend = tables.backend(number).filter(is_asked)?;
        if backend.node != self.node {
            let node = tables.node(backend.node)?;
            return (node.address != [0; 16]).then_some((number, rest));
        }
        let endpoint = endpoint_on(self.request.vni, mac_words(&backend.mac), tables)?;
        self.key.task = F::wide(F::address_of(endpoint)?);
        let is_last = rest.is_empty() && !(self.searches && backend.is_sticky());
        let takes = is_last
            || is_udp(self.key)
                && tables.find_client_port(self.key, self.flow, false).is_known(false);
        let is_provisional = self.request.open_only && !self.request.is_first_hop();
        let keeps = backend.keeps_clients()
            && tables.visit(self.key, backend.affinity, takes && !is_provisional);
        (keeps || takes).then_some((number, rest))
    }
}
