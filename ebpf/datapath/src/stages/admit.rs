//! The stage that opens a flow for a segment with a valid [cookie](crate::cookie).
//!
//! Only an ACK without data opens one at once. A segment with data may be a retransmission for a
//! connection that another task has, so it is searched for first.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        COOKIE_MARK, CookieCheck, Cookies, Counter, FORWARDER, Flow, FlowKey, Request,
        SENDS_PROXY_HEADER, Stage, UNCONFIRMED,
    },
    conntrack::client_port::ClientPort,
    conntrack::state::{Events, Kind, Segment, stamp},
    conntrack::track::new_flow,
    cookie,
    handover::{Decision, conclude, leave_to, or_drop, weight},
    respond::segment,
    search::miss,
    splice,
    wire::ip::{Family, Ip},
    wire::protocol::{FIN, Protocol},
};

/// Decides on a request that [`begin`](super::begin) has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let request = tables.handover().ok_or(Reason::NotReady)?;
    let lag = match (F::parse(packet), tables.cookies(request.service)) {
        (Ok(ip @ Ip { protocol: Protocol::Tcp, .. }), Some(cookies)) => {
            cookie::lag_if_valid(&ip, segment::read::<F, _>(packet).0, cookies)
        }
        _ => None,
    };
    let cookie = if lag.is_some() { CookieCheck::Passed } else { CookieCheck::Failed };
    tables.hand_over(&Request { cookie, ..*request });
    let Some(lag) = lag else { return Ok(leave_to(Stage::Begin)) };
    open::<F, _, _>(packet, lag, tables, add).unwrap_or(Ok(leave_to(Stage::Begin)))
}

/// `None` if the request goes on as any other does, whether it has a flow now or not.
#[inline(always)]
fn open<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    lag: u32,
    tables: &T,
    add: Counter,
) -> Option<Decision> {
    let (request, ip) = (tables.handover()?, F::parse(packet).ok()?);
    let endpoint = tables.endpoint_on(request.vni, request.mac())?;
    (!request.is_misdirected(endpoint, tables)).then_some(())?;
    let (backend, flags, is_forwarder) =
        (endpoint.backend(), endpoint.flags, endpoint.ifindex == FORWARDER);
    let mut key = FlowKey { task: F::wide(F::address_of(endpoint)?), ..request.key(&ip) };
    let (header, header_bytes) = segment::read::<F, _>(packet);
    let is_bare = ip.length == F::HEADER + header_bytes && header.flags & FIN == 0;
    let marks = Segment { marks: request.marks, node: request.ingress, ..Segment::default() };
    let flow = new_flow(&ip, Kind::Tcp, marks);
    let flow = flow.with_state(flow.state().without(UNCONFIRMED));

    presume_time_wait(&key, tables);
    let found = tables.find_client_port(&key, &flow, true);
    key.client_port = found.port();
    let known = tables.flow(&key).filter(|_| found.is_known()).map(Flow::state);
    // The client's first SYN may have reached the task before the cookies began.
    let confirmed = known.filter(|it| !it.has(UNCONFIRMED));
    if confirmed.is_some_and(|it| !it.has_ended() || !is_bare) {
        return None;
    }
    if !is_bare && miss::may_search(request, tables)
        || miss::is_client_elsewhere(&key, (request, backend), tables)
    {
        return Some(miss::report((backend, false), tables));
    }
    let lingers = confirmed.is_some_and(|it| it.lingers(stamp(tables.now())));
    let found = if lingers { step_aside(&key, &flow, tables)? } else { found };
    key.client_port = found.port();
    if !found.is_known() && !found.is_free() {
        return Some(Err(Reason::FlowClash));
    }
    let has_header = flags & SENDS_PROXY_HEADER != 0;
    if is_forwarder && !splice::begin_by_cookie::<F, _, _>(packet, &key, (has_header, lag), tables)
        || !tables.remember(&key, &flow)
    {
        return Some(Err(Reason::FlowLost));
    }
    if !is_forwarder {
        packet.mark_verified(COOKIE_MARK);
    }
    tables.observe(&key, &flow, Events::BY_COOKIE);
    tables.count_cookie(tables.handover()?.service, Cookies::ACCEPTED);
    tables.count(Reason::FlowNew, add);
    tables.count(Reason::FlowCookie, add);
    None
}

/// Takes a connection that the client has closed on this port for one whose socket lingers. A SYN
/// would find out whether it does, but a cookie's connection would hang.
#[inline(always)]
fn presume_time_wait<T: Tables>(key: &FlowKey, tables: &T) -> Option<bool> {
    let now = stamp(tables.now());
    let ended = tables.flow(key)?;
    let ended = ended.with_state(ended.state().with_crossed_fins(now)?);
    Some(tables.remember(key, &ended))
}

/// Finds an alternate port, because only a SYN would end the `TIME_WAIT` of the task's socket. The
/// ended flow becomes another frontend's, or later segments would take it for theirs.
#[inline(always)]
fn step_aside<T: Tables>(key: &FlowKey, flow: &Flow, tables: &T) -> Option<ClientPort> {
    let ended = Flow { frontend_port: 0, ..*tables.flow(key)? };
    tables.remember(key, &ended).then(|| tables.find_client_port(key, flow, true))
}
