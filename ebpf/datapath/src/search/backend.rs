//! A backend node's part of a search. It reports a miss, or looks for the flow at all local tasks
//! of the service. Either way, the packet returns to the ingress node.

use crate::{
    Reason, Skb,
    abi::{
        Caller, CookieCheck, ENDPOINTS_MAX, Flow, FlowKey, Message, MessageKind, Request, Stage,
    },
    conntrack::flow::is_udp,
    conntrack::track::{kind_of, new_flow},
    handover::{Decision, leave_to},
    nat::headers::read,
    search::pins::Note,
    search::relay::{deliver_finally, send_message},
    search::tables::{SearchTables, Sought},
    tunnel::source_check::arrival,
    wire::bytes::mac_words,
    wire::ip::{Family, V4, V6, is_mapped},
    wire::protocol::begins,
};

/// Tasks that one run looks at. It then calls itself, and the kernel allows 33 tail calls.
const TASKS_PER_RUN: u32 = ENDPOINTS_MAX / 16;

/// A result of [`query_task`].
const FOUND: u32 = u32::MAX;

/// Decides on a packet with a query, or with a miss of this node.
#[inline(always)]
pub(crate) fn decide<F: Family, P: Skb, T: SearchTables>(packet: &mut P, tables: &T) -> Decision {
    let (request, message) = tables.handover().zip(tables.message()).ok_or(Reason::NotReady)?;
    let (ip, error) = read::<F, _, _>(packet, request.network(), tables);
    if error.is_some() {
        return Err(Reason::FlowUnknown);
    }
    let mut key = request.key(&ip);
    if message.kind == MessageKind::Query {
        let segment = request.segment(packet, &ip, tables);
        let flow = new_flow(&ip, kind_of(ip.protocol), segment);
        let sought = match () {
            () if begins(segment.flags) => Sought::Client,
            () if is_udp(&key) || request.cookie == CookieCheck::Passed => Sought::Either,
            () => Sought::Flow,
        };
        let response = scan(&mut key, (&flow, sought), request, tables);
        tables.leave_message(&response.ok_or(Reason::NotReady)?);
    } else if is_udp(&key)
        && let Some(task) = tables.endpoint_on(request.vni, request.mac()).and_then(F::address_of)
    {
        key.task = F::wide(task);
        tables.note(&key, Note::SESSION);
    }
    let message = tables.message().ok_or(Reason::NotReady)?;
    if message.kind == MessageKind::Query {
        return Ok(leave_to(Stage::Query));
    }
    if message.kind == MessageKind::Found && message.flags == Message::LAST {
        let backend = tables.backend(message.task).ok_or(Reason::FlowUnknown)?;
        return deliver_finally(packet, (backend, false), request, tables);
    }
    if request.caller != Caller::Mesh || message.flags & Message::OWN != 0 {
        return Ok(leave_to(Stage::Search));
    }
    let config = tables.config().ok_or(Reason::NotReady)?;
    // Two nodes have swapped their addresses, and the one that was meant has not been asked.
    if message.kind == MessageKind::Absent
        && tables
            .backend_of(request.service, message.backend)
            .is_some_and(|it| it.node != config.node)
    {
        tables.leave_message(&Message { flags: message.flags | Message::INCOMPLETE, ..*message });
    }
    let (_, ingress) = arrival(packet, config, tables)?;
    send_message(packet, ingress, request, tables)
}

/// The response to the query, or the query with a cursor if tasks are left.
#[inline(always)]
fn scan<T: SearchTables>(
    key: &mut FlowKey,
    (flow, sought): (&Flow, Sought),
    request: &Request,
    tables: &T,
) -> Option<Message> {
    let (query, node) = (tables.message()?, tables.config()?.node);
    let first = first_local(query.backend, (request.service, node), tables);
    let mut number = if query.cursor == 0 { first } else { query.cursor };
    let (mut kind, mut flags) = (MessageKind::Query, 0);
    for _ in 0..TASKS_PER_RUN {
        let next = tables.query_task(key, (flow, sought), (request.service, number));
        if next == FOUND {
            let kind = MessageKind::Found;
            return Some(Message { task: number, cursor: 0, kind, ..*tables.message()? });
        }
        if next == 0 {
            // The daemon is removing it, unless there is no local task at all.
            (kind, flags) = (MessageKind::Absent, u8::from(number != 0) * Message::INCOMPLETE);
            break;
        }
        if next.wrapping_sub(first) <= number.wrapping_sub(first) {
            kind = MessageKind::Absent;
            break;
        }
        number = next;
    }
    let cursor = if kind == MessageKind::Query { number } else { 0 };
    // It may name a task with a provisional session by now.
    let query = tables.message()?;
    Some(Message { cursor, kind, flags: query.flags | flags, ..*query })
}

/// The local backend to begin with, or 0. The ingress node's tables may be older or newer than this
/// node's, so the backend that it has named may be unknown here.
#[inline(always)]
fn first_local<T: SearchTables>(named: u32, (service, node): (u16, u16), tables: &T) -> u32 {
    if tables.backend_of(service, named).is_some_and(|backend| backend.node == node) {
        return named;
    }
    tables.links_of(service).map_or(0, |links| links.next_local)
}

/// `FOUND` if a local backend's task has the flow, or keeps the client of a new one. Otherwise
/// the next local backend, or 0 if this one is gone. The first task with a provisional session is
/// noted in the message.
#[inline(always)] // the body of a global function
pub fn query_task<T: SearchTables>(
    key: &mut FlowKey,
    (flow, sought): (&Flow, Sought),
    (service, number): (u16, u32),
    tables: &T,
) -> u32 {
    let Some(backend) = tables.backend_of(service, number) else { return 0 };
    // The key has the network above the protocol.
    let endpoint = tables.endpoint_on(key.protocol >> 8, mac_words(&backend.mac));
    let address = match is_mapped(&key.client) {
        true => endpoint.and_then(V4::address_of).map(V4::wide),
        false => endpoint.and_then(V6::address_of).map(V6::wide),
    };
    let Some(address) = address else { return backend.links.next_local };
    key.task = address;
    if sought != Sought::Client {
        let found = tables.find_client_port(key, flow, false);
        if found.is_alive() {
            return FOUND;
        }
        if let Some(query) = tables.message().filter(|it| found.is_provisional() && it.task == 0) {
            tables.leave_message(&Message { task: number, ..*query });
        }
    }
    let has_it = sought != Sought::Flow
        && backend.keeps_clients()
        && tables.visit(key, backend.affinity, false);
    if has_it { FOUND } else { backend.links.next_local }
}
