//! Finds the task and the port for a request that its hook could not deliver.
//!
//! The task sees its clients' own addresses, and all that tells two flows of one client apart is
//! the client's port, because all published addresses become the task's one. But a client chooses
//! its port for each server anew, so it may use one port for two published addresses at a time:
//!
//! * A new TCP connection gets an [alternate port](crate::conntrack::alternate_port), by which the
//!   task tells the two apart. The reply gets the client's own port back. Where all alternates are
//!   taken, too, the SYN is dropped: better than to break a connection that stands.
//! * Once a connection has ended, its port is free.
//! * A segment of a connection that nobody knows gets an alternate port, too, where the task
//!   refuses it. It is of a task that is gone, and must not break the connection that has the port.
//! * A datagram gets an alternate port, too. Nothing tells when a UDP flow ends, so its port is
//!   free once its client has been silent for half a minute. Where all are taken, the datagram
//!   takes its own port over.

use crate::{
    Reason, Skb, Tables,
    abi::{Backend, Config, Counter, Endpoint, Flow, FlowKey, Request, Stage, VNI_DAISY_CHAIN},
    conntrack::candidates::Candidates,
    conntrack::client_port::ClientPort,
    conntrack::daisy_chain::{endpoint_on, find_owner},
    conntrack::flow::{is_same, is_udp},
    conntrack::state::{Kind, Segment},
    conntrack::track::{self, kind_of, new_flow},
    handover::{Decision, leave_to},
    nat::dnat,
    tunnel::encap::{by_device, divert},
    wire::bytes::mac_words,
    wire::ip::{Coverage, Family, Ip},
    wire::packet::put_macs,
    wire::previous_owners::PreviousOwners,
    wire::protocol::{SYN, begins},
};

/// Gives a request to the task that it names or to a previous owner, here or on another node.
#[inline(always)]
pub(crate) fn search_and_deliver<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    request: &Request,
    config: &Config,
    tables: &T,
    add: Counter,
) -> Decision {
    let segment = request.segment(packet, ip, tables);
    let mut flow = new_flow(ip, kind_of(ip.protocol), segment);
    let mut key = request.key(ip);
    let mut open_only = request.open_only;
    let mut candidates = Candidates::EMPTY;
    if let Some(endpoint) = endpoint_on(request.vni, request.mac(), tables) {
        if request.is_misdirected(endpoint, tables) {
            return Err(Reason::MeshOtherService);
        }
        key.task = F::wide(F::address_of(endpoint).ok_or_else(|| request.no_endpoint())?);
        let is_syn = begins(segment.flags);
        let found = tables.find_client_port(&key, &flow, is_syn);
        let opens = is_syn || is_udp(&key) && !found.is_known(false);
        if opens && request.needs_affinity(endpoint, tables) {
            return Ok(leave_to(Stage::Affinity));
        }
        key.client_port = found.port();
        let mut takes = found.is_known(false);
        if takes && found.is_free() && !is_udp(&key) {
            // Its flow has ended. A previous owner may have an open one with the same port.
            takes = match request.is_first_hop() {
                true => tables.flow(&key).is_some_and(|it| it.state().awaits_last()),
                false => !open_only,
            };
            open_only |= request.is_first_hop();
        }
        if !takes && !is_udp(&key) && segment.flags & SYN == 0 {
            candidates = candidates_of(request, endpoint.backend());
        } else if takes && !request.is_first_hop() {
            tables.count(Reason::FlowSecond, add);
        }
    } else {
        candidates = candidates_of(request, 0);
        if request.is_first_hop() || candidates.is_empty() {
            return Err(request.no_endpoint());
        }
    }

    let mut task = request.mac();
    if !candidates.is_empty() {
        let found = find_owner::<F, _>(tables, &mut key, &flow, candidates, open_only);
        let backend = tables.backend(found.first()).ok_or(Reason::FlowUnknown)?;
        if backend.node != config.node {
            return pass_on(packet, (backend, found.rest(), open_only), request, config, tables);
        }
        task = mac_words(&backend.mac);
        if ClientPort::of(&key, tables.flow(&key), &flow).is_known(open_only) {
            tables.count(Reason::FlowSecond, add);
        }
    }

    track_under(&key, &mut flow, (ip.coverage, segment), tables, add)?;
    // The entry may have become another task's since.
    let is_its = |it: &&Endpoint| F::address_of(it) == Some(F::narrow(&key.task));
    let endpoint =
        endpoint_on(request.vni, task, tables).filter(is_its).ok_or(Reason::FlowUnknown)?;
    if !dnat::to_task(packet, ip, &key, (task, endpoint)) {
        return Err(request.refused());
    }
    Ok(request.delivered(packet, endpoint.ifindex))
}

/// Applies a request to its flow, or opens that, under the key that the search has found.
#[inline(always)]
fn track_under<T: Tables>(
    key: &FlowKey,
    flow: &mut Flow,
    (coverage, segment): (Coverage, Segment),
    tables: &T,
    add: Counter,
) -> Result<(), Reason> {
    let reason = match tables.flow(key) {
        Some(known) if is_same(known, flow) => {
            let kind = if is_udp(key) { Kind::Udp } else { Kind::Tcp };
            let is_steady =
                known.node == segment.node && known.state().ignores_request(kind, segment);
            // An error says nothing of the flow's future.
            if !is_steady && coverage != Coverage::Quoted {
                *flow = *known;
                let has_moved = flow.node != segment.node;
                let events = tables.advance(key, flow, segment);
                if has_moved {
                    flow.node = segment.node;
                    tables.count(Reason::FlowMoved, add);
                    track::report(key, flow, events, tables);
                } else {
                    track::advanced(key, flow, events, tables, add);
                }
            }
            return Ok(());
        }
        _ if matches!(coverage, Coverage::Later | Coverage::Quoted) => {
            return Err(Reason::FlowUnknown);
        }
        // A datagram takes the port: the other flow is idle, or no port is left.
        Some(other) if !other.state().has_ended() && !is_udp(key) => return Err(Reason::FlowClash),
        _ if key.client_port != flow.client_port => Reason::FlowAlternate,
        Some(_) => Reason::FlowMoved,
        None => Reason::FlowNew,
    };
    if !tables.remember(key, flow) {
        return Err(Reason::FlowLost);
    }
    track::opened(key, flow, tables);
    tables.count(reason, add);
    Ok(())
}

/// Sends a request to the node of a previous owner.
///
/// * `rest` - who may be asked after it.
#[inline(always)]
pub(crate) fn pass_on<P: Skb, T: Tables>(
    packet: &mut P,
    (backend, rest, open_only): (&Backend, Candidates, bool),
    request: &Request,
    config: &Config,
    tables: &T,
) -> Decision {
    let node = tables.live_node(backend.node).ok_or(Reason::FlowUnknown)?;
    let owners = PreviousOwners {
        backends: [rest.first(), rest.rest().first()],
        open_only,
        // The ingress network's VNI says it.
        is_daisy_chained: request.vni != 0,
        ingress_marks: request.marks,
    };
    if !put_macs(packet, [mac_words(&backend.mac), owners.words()]) {
        return Err(request.refused());
    }
    let vni =
        if request.vni == 0 { VNI_DAISY_CHAIN | u32::from(request.ingress) } else { request.vni };
    let verdict = match divert(packet, vni, node, config) {
        Some(verdict) => verdict,
        None => by_device(packet, vni, node, config).ok_or_else(|| request.refused())?,
    };
    Ok((verdict, request.reason(Reason::TcSecond, Reason::MeshSecond, Reason::TaskForwarded)))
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
