//! The way of a request and its response, in the order in which they travel.
//!
//! | Node | Hook | Step |
//! | --- | --- | --- |
//! | ingress | `ingress_tc` | [`forward_request`] |
//! | backend | `ingress_tc` decapsulates, then `mesh_tc` | [`deliver_request`] |
//! | backend | `task_tc` | [`return_response`] |
//! | ingress | `ingress_tc` decapsulates, then `mesh_tc` | [`send_response`] |
//!
//! Calls are what costs, above all on CPUs whose returns are mitigated. So a packet from the middle
//! of a flow reads arrays where it can, whose lookups the verifier inlines, and calls helpers to
//! resize the packet, to update its checksum and to redirect it.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Caller, Config, CookieCheck, Counter, DIRECT_RETURN, Delivery, EGRESS, Endpoint, Flow,
        FlowKey, INGRESS_MARKS, NODE_LOCAL, PROVISIONAL, Request, Slot, Stage, UNCONFIRMED,
        VIA_INGRESS, VNI_INGRESS, VNI_RETURN,
    },
    conntrack::flow::is_same,
    conntrack::state::{Kind, Segment, stamp},
    conntrack::table::Lookup,
    conntrack::track::{self, kind_of, new_flow},
    handover::{Decision, leave_to, reject},
    lb::select::Choice,
    nat::{dnat, snat},
    policy::egress_stage,
    search::miss::may_have_affinity,
    search::pins::Note,
    skb::longest,
    tunnel::encap::encapsulate,
    tunnel::exit::{by_cached_hop, direct_uplink, to_client},
    wire::bytes::mac_words,
    wire::inner_source::InnerSource,
    wire::ip::{Family, Ip},
    wire::packet::put_macs,
    wire::protocol::{Protocol, begins},
};
use core::hint::cold_path;

/// Sends a client's packet to the backend that the ring has [chosen](crate::lb::select::choose).
#[inline(always)]
pub(crate) fn forward_request<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    (choice, caller): (&Choice<'_>, Caller),
    tables: &T,
    add: Counter,
) -> Decision {
    let Some(config) = tables.config().filter(|config| config.node != 0) else {
        return Ok((Verdict::PASS, Reason::NoConfig));
    };
    let Choice { service, target_port, hash, slot, backend, marks, .. } = *choice;
    let marks =
        marks | if caller == Caller::Uplink { ingress_marks(packet, config, tables) } else { 0 };
    let source = InnerSource { ingress_marks: marks, ..InnerSource::in_slot(slot) };
    let (mac_start, mac_end) = mac_words(&backend.mac);
    if backend.node == config.node {
        let request = Request {
            mac_start,
            mac_end,
            service,
            vni: 0,
            target_port,
            ingress: config.node,
            caller,
            delivery: if slot.has(Slot::SOLE) { Delivery::Sole } else { source.delivery() },
            marks,
            cookie: CookieCheck::Pending,
        };
        return deliver_request(packet, ip, &request, config, tables, add);
    }
    let node = tables.live_node(backend.node).ok_or(Reason::TcNoNode)?;
    if node.inner_mtu != 0 && longest(packet, ip) > node.inner_mtu {
        return Ok(reject(Reason::TcTooBig, node.inner_mtu, tables));
    }
    // The inner MACs name the task and its ring slot's previous owners.
    if !put_macs(packet, [(mac_start, mac_end), source.words()]) {
        return Err(Reason::TcRefused);
    }
    let sent = encapsulate(packet, ip, (VNI_INGRESS, hash), (node, config), tables);
    let verdict = sent.ok_or(Reason::TcRefused)?;
    tables.count_service(service, add);
    Ok((verdict, Reason::TcForwarded))
}

/// Tracks a request and translates it for its local task. One that needs a search, for its task
/// or an alternate port, goes unchanged to [`Stage::Begin`].
#[inline(always)]
pub(crate) fn deliver_request<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    request: &Request,
    config: &Config,
    tables: &T,
    add: Counter,
) -> Decision {
    // The task's response, which says what a stranger wants, would enter another node's tunnel.
    if request.vni == 0 && ip.protocol == Protocol::Udp && ip.source_port == config.vxlan_port {
        return Err(Reason::FlowReflected);
    }
    let is_searched = request.delivery.is_searched();
    let request = &Request { delivery: T::untracked(request.delivery), ..*request };
    if ip.is_plain
        && !is_searched
        && let Some(endpoint) = tables.endpoint_on(request.vni, request.mac())
        && let Some(address) = F::address_of(endpoint)
        && let key = (FlowKey { task: F::wide(address), ..request.key(ip) })
        && track_request(packet, ip, (request, endpoint), &key, tables, add)
    {
        if !dnat::to_task(packet, ip, &key, (request.mac(), endpoint)) {
            return Err(request.refused());
        }
        if request.caller.is_ingress() {
            tables.count_service(request.service, add);
        }
        return Ok(request.delivered(packet, endpoint));
    }
    cold_path();
    tables.hand_over(request);
    Ok(leave_to(Stage::Begin))
}

/// Applies a request to its flow, or opens one; false, with nothing written, if it needs a search.
#[inline(always)]
fn track_request<F: Family, P: Skb, T: Tables>(
    packet: &P,
    ip: &Ip<F>,
    (request, endpoint): (&Request, &Endpoint),
    key: &FlowKey,
    tables: &T,
    add: Counter,
) -> bool {
    let kind = kind_of(ip.protocol);
    let mut flow = Flow::default();
    let found = track::lookup(key, &mut flow, tables);
    let Some(ip) = &ip.reloaded(packet) else { return false };
    let segment = request.segment(packet, ip, tables);
    let is_known = found == Lookup::Found
        && flow.node == segment.node
        && is_same(&flow, &new_flow(ip, kind, segment));
    if is_known && flow.state().ignores_request(kind, segment) {
        return true;
    }
    cold_path();
    let is_session = || flow.state().is_session(segment.number) && !flow.state().has(PROVISIONAL);
    if kind == Kind::Udp
        && !(is_known && is_session() && request.delivery != Delivery::Renewal)
        && (!request.delivery.is_settled() || tables.is_noted(key, Note::SESSION))
    {
        return false;
    }
    let opens = begins(segment.flags) || kind == Kind::Udp && !is_known;
    let needs_search = match opens {
        true => {
            may_have_affinity(endpoint.backend(), tables)
                || request.is_misdirected(endpoint, tables)
        }
        // After a connection's end, its port's segments may be those of another task.
        // A repeated SYN may have got a cookie, although the first has reached the task.
        false => {
            !is_known
                || flow.state().has_ended() && !flow.state().awaits_last()
                || flow.state().has(UNCONFIRMED) && tables.cookies(request.service).is_some()
        }
    };
    if needs_search {
        return false;
    }
    if is_known {
        let segment = Segment { time: stamp(tables.now()), ..request.marked(segment) };
        let Some(events) = tables.try_advance(key, &mut flow, segment) else { return false };
        track::advanced(key, &flow, events, tables, add);
        return true;
    }
    flow = new_flow(ip, kind, request.marked(segment));
    let is_free = found == Lookup::Missing || found == Lookup::Unsure && kind == Kind::Udp;
    let is_opened = is_free && tables.try_remember(key, &flow);
    if is_opened {
        track::opened(key, &flow, tables);
        tables.count(Reason::FlowNew, add);
    }
    is_opened
}

/// Translates a task's response back, and sends it to the ingress node or to its client. A packet
/// without a flow is egress.
#[inline(always)]
pub(crate) fn return_response<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    endpoint: &Endpoint,
    tables: &T,
) -> Decision {
    let mut flow = Flow::default();
    let is_response = track::response(packet, ip, 0, &mut flow, tables)?;
    let ip = &ip.reloaded(packet).ok_or(Reason::TaskMalformed)?;
    let config = tables.config().ok_or(Reason::NotReady)?;
    // Another node would take it for a tagged packet of this one.
    let port = if is_response { u16::from_be(flow.client_port) } else { ip.destination_port };
    if u32::from(port) == config.bypass_port
        && ip.protocol == Protocol::Tcp
        && tables.node_at(&F::wide(ip.destination)).is_some()
    {
        return Ok(reject(Reason::TaskBypassPort, 0, tables));
    }
    if !is_response {
        if endpoint.flags & EGRESS == 0 {
            return Err(Reason::TaskNoFlow);
        }
        return Ok(match snat::snat_known(packet, ip, tables) {
            snat::Exit::Stage => leave_to(egress_stage(endpoint)),
            exit => exit.send(packet, config.uplink, tables),
        });
    }
    if config.node == 0 || config.uplink == 0 {
        return Err(Reason::NotReady);
    }
    let ingress = match flow.node == config.node {
        true => None,
        false => Some(tables.live_node(flow.node).ok_or(Reason::TaskNoNode)?),
    };
    let hash = ip.spread();
    if !dnat::reverse(packet, ip, &flow) {
        return Err(Reason::TaskRefused);
    }
    let verdict = match ingress {
        None => to_client::<F, _>(packet, F::addresses(packet).ok_or(Reason::TaskRefused)?, config),
        Some(node) => {
            if config.flags & DIRECT_RETURN != 0
                && !flow.state().has(VIA_INGRESS)
                && !flow.state().has(NODE_LOCAL)
                && let Some(uplink) = direct_uplink::<F, _, _>(packet, node, config, tables)
            {
                Verdict::neighbour(uplink)
            } else {
                let sent = encapsulate(packet, ip, (VNI_RETURN, hash), (node, config), tables);
                return Ok((sent.ok_or(Reason::TaskRefused)?, Reason::TaskTunneled));
            }
        }
    };
    Ok((by_cached_hop::<F, _, _>(packet, verdict, config, tables), Reason::TaskReplied))
}

/// Sends a response out of the tunnel to its client, if its source is this node's address.
#[inline(always)]
pub(crate) fn send_response<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    config: &Config,
    tables: &T,
) -> Decision {
    let addresses = F::addresses(packet).ok_or(Reason::MeshMalformed)?;
    if !tables.serves(&F::wide(addresses[0])) {
        return Err(Reason::MeshForeignSource);
    }
    if config.uplink == 0 {
        return Err(Reason::NotReady);
    }
    let verdict = to_client::<F, _>(packet, addresses, config);
    Ok((by_cached_hop::<F, _, _>(packet, verdict, config, tables), Reason::MeshReturned))
}

/// The marks of a flow that arrives by this packet's uplink. The default uplink has none.
#[inline(always)]
fn ingress_marks<P: Skb, T: Tables>(packet: &P, config: &Config, tables: &T) -> u8 {
    if packet.interface() == config.uplink {
        return 0;
    }
    tables.uplink(packet.interface()).map_or(0, |it| it.flags.to_le_bytes()[0] & INGRESS_MARKS)
}
