//! Finds the task and the port for a request that its hook could not deliver.
//!
//! The task sees its clients' own addresses, and all that tells two flows of one client apart is
//! the client's port, because all published addresses become the task's one. But a client chooses
//! its port for each server anew, so it may use one port for two published addresses at a time:
//!
//! * A new TCP connection gets an [alternate port](crate::conntrack::alternate_port), by which the
//!   task tells the two apart. The reply gets the client's own port back. Where all alternates are
//!   taken, too, the SYN is dropped: better than to break a connection that stands.
//! * Once a connection has ended, its port is free. While the task's socket is in `TIME_WAIT`, a
//!   connection of another origin gets an alternate port.
//! * A segment of a connection that nobody knows gets an alternate port, too, where the task
//!   refuses it. It is of a task that is gone, and must not break the connection that has the port.
//! * A datagram gets an alternate port, too. Nothing tells when a UDP flow ends, so its port is
//!   free once its client has been silent for half a minute. Where all are taken, the datagram
//!   takes its own port over.

use crate::{
    Reason, Skb, Tables,
    abi::{Caller, Counter, Delivery, Endpoint, Flow, FlowKey, PROVISIONAL, Request},
    conntrack::flow::{is_same, is_udp},
    conntrack::hairpin,
    conntrack::state::{Kind, Segment, stamp},
    conntrack::track::{self, kind_of, new_flow},
    handover::Decision,
    nat::dnat,
    search::miss,
    wire::bytes::{MacWords, mac_words},
    wire::ip::{Coverage, Family, Ip, V6},
    wire::packet::put_macs,
    wire::protocol::{SYN, begins},
};

/// Gives a request to the task that it names, or has it searched for.
#[inline(always)]
pub(crate) fn deliver<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    request: &Request,
    tables: &T,
    add: Counter,
) -> Decision {
    let segment = request.marked(request.segment(packet, ip, tables));
    let mut flow = new_flow(ip, kind_of(ip.protocol), segment);
    let mut key = request.key(ip);
    let Some(endpoint) = tables.endpoint_on(request.vni, request.mac()) else {
        return miss::without_task(packet, request, (is_udp(&key), segment.flags), tables);
    };
    if request.is_misdirected(endpoint, tables) {
        return Err(Reason::MeshOtherService);
    }
    key.task = F::wide(F::address_of(endpoint).ok_or_else(|| request.no_endpoint())?);
    // An endpoint is in one of two maps. If the pointer were kept, Linux 7.3 would verify all that
    // follows for each of them, and give up.
    let backend = endpoint.backend();
    let is_syn = begins(segment.flags);
    let found = tables.find_client_port(&key, &flow, is_syn);
    if (!found.is_alive() || request.delivery == Delivery::Renewal)
        && segment.flags & SYN == 0
        && miss::is_flow_elsewhere::<F, _, _>(packet, (&key, found), (request, backend), tables)?
    {
        return miss::report((backend, found.is_provisional()), tables);
    }
    if is_syn || is_udp(&key) && !found.is_known() {
        if miss::is_client_elsewhere(&key, (request, backend), tables) {
            return miss::report((backend, false), tables);
        }
    } else if found.is_known() && request.delivery.is_searched() {
        tables.count(Reason::FlowSecond, add);
    }
    key.client_port = found.port();
    let task = request.mac();
    if request.vni != 0 && V6::narrow(&key.client) == V6::narrow(&key.task) {
        return open_hairpin(packet, ip, (&mut key, &mut flow), (request, task), tables);
    }
    let if_datagram_is = |delivery| u8::from(is_udp(&key) & (request.delivery == delivery));
    flow.client_end |= if_datagram_is(Delivery::SearchedPartly) * PROVISIONAL;
    let clears = if_datagram_is(Delivery::Searched) * PROVISIONAL;
    track_under(&key, &mut flow, (ip.coverage, Segment { clears, ..segment }), tables, add)?;
    // The entry may have become another task's since.
    let is_its = |it: &&Endpoint| F::address_of(it) == Some(F::narrow(&key.task));
    let endpoint =
        tables.endpoint_on(request.vni, task).filter(is_its).ok_or(Reason::FlowUnknown)?;
    if !dnat::to_task(packet, ip, &key, (task, endpoint)) {
        return Err(request.refused());
    }
    Ok(request.delivered(packet, endpoint))
}

/// Opens a flow whose task is its own client.
#[inline(always)]
fn open_hairpin<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    (key, flow): (&mut FlowKey, &mut Flow),
    (request, task): (&Request, MacWords),
    tables: &T,
) -> Decision {
    (key.client, key.client_port) = (flow.frontend, flow.client_port);
    *flow = hairpin::flow_of(key);
    if !tables.remember(key, flow) {
        return Err(Reason::FlowLost);
    }
    let endpoint = tables.endpoint_on(request.vni, task).ok_or(Reason::FlowUnknown)?;
    // As the task has sent it: a search may have changed them.
    if !put_macs(packet, [mac_words(&endpoint.gateway), task]) {
        return Err(request.refused());
    }
    if request.caller == Caller::Mesh {
        packet.claim();
    }
    hairpin::return_to::<F, _>(packet, ip.coverage, endpoint)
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
                let segment = Segment { time: stamp(tables.now()), ..segment };
                let events = tables.advance(key, flow, segment).ok_or(Reason::FlowLost)?;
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
