//! The start of a search: the selected task's node decides whether the task may take a request that
//! belongs to none of its flows. If not, the request returns to the ingress node as a `Miss`.

use crate::{
    Reason, Skb,
    abi::{Backend, Caller, Delivery, FlowKey, Message, MessageKind, Request, Stage},
    conntrack::client_port::ClientPort,
    conntrack::flow::is_udp,
    handover::{Decision, leave_to},
    search::pins::Note,
    search::tables::SearchTables,
    wire::ip::Family,
    wire::protocol::SYN,
};

/// Flows to this port are no sessions. DNS clients reuse ports so often that they would stay with
/// old tasks.
const DNS: u16 = 53;

/// Begins a search.
///
/// * `missed` - the selected task's backend number, or 0.
/// * `is_provisional` - whether that task has the flow as a provisional session.
#[inline(always)]
pub(crate) fn report<T: SearchTables>(
    (missed, is_provisional): (u32, bool),
    tables: &T,
) -> Decision {
    let flags = u8::from(is_provisional) * Message::INCOMPLETE;
    tables.leave_message(&Message { task: missed, flags, ..Message::default() });
    Ok(leave_to(Stage::Query))
}

/// Whether a packet must be searched for, if it is no SYN and its flow is not alive at its task. At
/// the end of a search, this updates the flow's [note](super::pins) instead.
///
/// # Errors
/// The connection has closed since the search found it. If a withheld reset has closed it, this
/// segment would cause a reset that reaches the client.
#[inline(always)]
pub(crate) fn is_flow_elsewhere<F: Family, P: Skb, T: SearchTables>(
    packet: &P,
    (key, found): (&FlowKey, ClientPort),
    (request, backend): (&Request, u32),
    tables: &T,
) -> Result<bool, Reason> {
    let is_closed = !is_udp(key) && found.is_known();
    let closed = || Note::closed(F::tcp_acknowledged(packet).unwrap_or_default());
    Ok(match request.delivery {
        Delivery::SearchedPartly if is_closed => return Err(Reason::SearchOutdated),
        Delivery::Searched | Delivery::SearchedPartly => {
            if is_udp(key) || is_closed {
                tables.note(key, if is_closed { closed() } else { Note::NONE });
            }
            false
        }
        _ if !may_search(request, tables) => false,
        _ if !is_udp(key) => !(is_closed && tables.is_noted(key, closed())),
        _ if request.target_port == DNS && !may_have_affinity(backend, tables) => false,
        Delivery::Selected => tables.is_noted(key, Note::SESSION),
        Delivery::Sole | Delivery::MayHaveMoved | Delivery::Renewal => true,
    })
}

/// Whether a new flow's client must be searched for, because of session affinity. If not, the task
/// keeps the client from now on, unless an incomplete search has chosen it.
#[inline(always)]
pub(crate) fn is_client_elsewhere<T: SearchTables>(
    key: &FlowKey,
    (request, backend): (&Request, u32),
    tables: &T,
) -> bool {
    let Some(backend) = tables.backend(backend).filter(|it| it.node != 0) else {
        // The task is so new that it keeps no client, and this node has not written its backend.
        return tables.any_backend(request.service).is_some_and(Backend::is_sticky)
            && may_search(request, tables);
    };
    let searches = backend.is_sticky() && may_search(request, tables);
    let admits = !searches && request.delivery != Delivery::SearchedPartly;
    let is_kept = backend.keeps_clients() && tables.visit(key, backend.affinity, admits);
    searches && !is_kept
}

/// Whether the task's service may have session affinity. The ingress node can hear of a task a
/// moment before the task's own node has written its backend.
#[inline(always)]
pub(crate) fn may_have_affinity<T: SearchTables>(backend: u32, tables: &T) -> bool {
    tables.backend(backend).is_none_or(|it| it.affinity != 0 || it.node == 0)
}

/// Decides on a request whose destination MAC belongs to no local task. Either it carries a
/// message, or its task is gone.
#[inline(always)]
pub(crate) fn without_task<P: Skb, T: SearchTables>(
    packet: &P,
    request: &Request,
    (is_udp, flags): (bool, u8),
    tables: &T,
) -> Decision {
    if request.caller == Caller::Mesh && Message::is_in(request) {
        let message = Message::read(packet).ok_or(Reason::MeshMalformed)?;
        tables.leave_message(&message);
        let is_query = message.kind == MessageKind::Query;
        return Ok(leave_to(if is_query { Stage::Query } else { Stage::Search }));
    }
    let is_new = flags & SYN != 0 || is_udp && request.delivery == Delivery::Selected;
    if is_new || !may_search(request, tables) {
        return Err(request.no_endpoint());
    }
    report((0, false), tables)
}

/// Whether a ring has selected the task, and this node knows the tasks that a search would query.
#[inline(always)]
pub(crate) fn may_search<T: SearchTables>(request: &Request, tables: &T) -> bool {
    matches!(request.delivery, Delivery::Selected | Delivery::MayHaveMoved | Delivery::Renewal)
        && tables.links_of(request.service).is_some()
}
