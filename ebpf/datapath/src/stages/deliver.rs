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
    abi::{
        Caller, Counter, Endpoint, Flow, FlowKey, Message, MessageKind, NamedBy, Request, Stage,
    },
    conntrack::client_port::ClientPort,
    conntrack::daisy_chain::endpoint_on,
    conntrack::flow::{is_same, is_udp},
    conntrack::hairpin,
    conntrack::state::{Kind, Segment, stamp},
    conntrack::track::{self, kind_of, new_flow},
    handover::{Decision, leave_to},
    lb::pins::Note,
    nat::dnat,
    stages::daisy_chain::candidates_of,
    stages::relay::report_miss,
    wire::bytes::{MacWords, mac_words},
    wire::ip::{Coverage, Family, Ip, V6},
    wire::packet::put_macs,
    wire::protocol::{SYN, begins},
};

/// The port of DNS, whose flows are no sessions: its clients reuse ports so often that they would
/// stay with old tasks.
const DNS: u16 = 53;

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
    let Some(endpoint) = endpoint_on(request.vni, request.mac(), tables) else {
        return without_task(request, (is_udp(&key), segment.flags), tables);
    };
    if request.is_misdirected(endpoint, tables) {
        return Err(Reason::MeshOtherService);
    }
    key.task = F::wide(F::address_of(endpoint).ok_or_else(|| request.no_endpoint())?);
    let is_syn = begins(segment.flags);
    let found = tables.find_client_port(&key, &flow, is_syn);
    if (!found.is_alive() || request.is_renewal())
        && segment.flags & SYN == 0
        && is_miss::<F, _, _>(packet, (&key, found), (request, endpoint), tables)?
    {
        return report_miss((endpoint.backend(), found.is_provisional()), tables);
    }
    let opens = is_syn || is_udp(&key) && !found.is_known(false);
    if opens && request.needs_affinity(endpoint, tables) {
        return Ok(leave_to(Stage::Affinity));
    }
    key.client_port = found.port();
    // Another task may have an open connection with the ports of one that has ended here.
    let has_ended = !is_udp(&key) && found.is_known(false) && found.is_free();
    let takes = match (has_ended, request.is_first_hop()) {
        (false, _) => found.is_known(false),
        (true, true) => found.is_alive(),
        (true, false) => !request.open_only,
    };
    if !takes
        && !is_udp(&key)
        && segment.flags & SYN == 0
        && !candidates_of(request, endpoint.backend()).is_empty()
        && !request.may_search(tables)
    {
        tables.hand_over(&Request { open_only: request.open_only || has_ended, ..*request });
        return Ok(leave_to(Stage::DaisyChain));
    }
    if takes && !request.is_first_hop() {
        tables.count(Reason::FlowSecond, add);
    }
    let task = request.mac();
    if request.vni != 0 && V6::narrow(&key.client) == V6::narrow(&key.task) {
        return open_hairpin(packet, ip, (&mut key, &mut flow), (request, task), tables);
    }
    let (clears, mark) = request.after_search(&key);
    flow.client_end |= mark;
    track_under(&key, &mut flow, (ip.coverage, Segment { clears, ..segment }), tables, add)?;
    // The entry may have become another task's since.
    let is_its = |it: &&Endpoint| F::address_of(it) == Some(F::narrow(&key.task));
    let endpoint =
        endpoint_on(request.vni, task, tables).filter(is_its).ok_or(Reason::FlowUnknown)?;
    if !dnat::to_task(packet, ip, &key, (task, endpoint)) {
        return Err(request.refused());
    }
    Ok(request.delivered(packet, endpoint.ifindex))
}

/// Decides on a request whose destination MAC is of no local task.
#[inline(always)]
fn without_task<T: Tables>(request: &Request, (is_udp, flags): (bool, u8), tables: &T) -> Decision {
    if request.caller == Caller::Mesh && Message::is_in(request) {
        let message = Message::of(request);
        tables.leave_message(&message);
        let is_query = message.kind == MessageKind::Query;
        return Ok(leave_to(if is_query { Stage::Query } else { Stage::Search }));
    }
    if flags & SYN == 0 && (!is_udp || request.open_only) && request.may_search(tables) {
        return report_miss((0, false), tables);
    }
    if candidates_of(request, 0).is_empty() {
        return Err(request.no_endpoint());
    }
    Ok(leave_to(Stage::DaisyChain))
}

/// Whether a packet whose flow is not alive at its task must be searched for. At the end of a
/// search, it updates the flow's [note](crate::lb::pins) instead.
///
/// # Errors
/// The connection has closed since the search found it. If a withheld reset has closed it, this
/// segment would cause one that reaches the client.
#[inline(always)]
fn is_miss<F: Family, P: Skb, T: Tables>(
    packet: &P,
    (key, found): (&FlowKey, ClientPort),
    (request, endpoint): (&Request, &Endpoint),
    tables: &T,
) -> Result<bool, Reason> {
    let is_closed = !is_udp(key) && found.is_known(false);
    if tables.links_of(request.service).is_none() {
        return Ok(false);
    }
    let closed = || Note::closed(F::tcp_acknowledged(packet).unwrap_or_default());
    if request.named_by != NamedBy::Ring {
        if !request.is_first_hop() && (is_udp(key) || is_closed) {
            // A node that does not search yet may have begun a daisy chain.
            if is_closed && request.open_only && request.previous_owners[0] == 0 {
                return Err(Reason::SearchOutdated);
            }
            tables.note(key, if is_closed { closed() } else { Note::NONE });
        }
        return Ok(false);
    }
    if !is_udp(key) {
        return Ok(!(is_closed && tables.is_noted(key, closed())));
    }
    Ok((request.target_port != DNS || request.needs_affinity(endpoint, tables))
        && (request.open_only || tables.is_noted(key, Note::SESSION)))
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
    let endpoint = endpoint_on(request.vni, task, tables).ok_or(Reason::FlowUnknown)?;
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
