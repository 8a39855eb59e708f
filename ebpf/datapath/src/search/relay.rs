//! Sends a request from node to node during a search, and to its task at the end.

use crate::{
    Reason, Skb, Verdict,
    abi::{
        Backend, CookieCheck, Delivery, ENCRYPTED_MAX, Request, SENDS_ENCRYPTED, Stage, VNI_RELAY,
    },
    handover::{Decision, leave_to, reject},
    search::tables::SearchTables,
    tunnel::encap::{by_device, divert},
    wire::bytes::{MacWords, mac_words},
    wire::inner_source::InnerSource,
    wire::ip::Family,
    wire::packet::put_macs,
};

/// Rejects a client's packet that is too big for the tunnel to a node, so that the client learns
/// the MTU. Its hook has checked only the path to the ring's task, and none if that is local.
///
/// * `length` - see [`longest`](crate::skb::longest).
#[inline(always)]
pub(crate) fn reject_too_big<F: Family, P: Skb, T: SearchTables>(
    packet: &P,
    (length, node): (u32, u16),
    request: &Request,
    tables: &T,
) -> Option<(Verdict, Reason)> {
    let config = tables.config().filter(|it| it.node == request.ingress && it.node != node)?;
    // WireGuard fragments, on IPv6 too.
    let is_encrypted = config.encryption & SENDS_ENCRYPTED != 0;
    let mtu = if is_encrypted { ENCRYPTED_MAX } else { tables.live_node(node)?.inner_mtu };
    if mtu == 0 || length <= mtu || has_lost_headers(packet) {
        return None;
    }
    // The error's source, which another node may have written.
    let [_, frontend] = F::addresses(packet)?;
    tables.serves(&F::wide(frontend)).then(|| reject(Reason::TcTooBig, mtu, tables))
}

/// Sends a request to a node, with the message that was left for it.
#[inline(always)]
pub(crate) fn send_message<P: Skb, T: SearchTables>(
    packet: &mut P,
    node: u16,
    request: &Request,
    tables: &T,
) -> Decision {
    let macs = tables.message().ok_or(Reason::NotReady)?.macs(request.marks);
    relay(packet, (macs, node), request, tables)
}

/// Ends a search, and sends the request to its task.
///
/// * `is_incomplete` - whether the search has left tasks out.
#[inline(always)]
pub(crate) fn deliver_finally<P: Skb, T: SearchTables>(
    packet: &mut P,
    (backend, is_incomplete): (&Backend, bool),
    request: &Request,
    tables: &T,
) -> Decision {
    let task @ (mac_start, mac_end) = mac_words(&backend.mac);
    if tables.config().is_some_and(|config| config.node == backend.node) {
        let delivery = if is_incomplete { Delivery::SearchedPartly } else { Delivery::Searched };
        let cookie = CookieCheck::Pending;
        tables.hand_over(&Request { mac_start, mac_end, delivery, cookie, ..*request });
        return Ok(leave_to(Stage::Begin));
    }
    let source = InnerSource {
        may_be_elsewhere: is_incomplete,
        // On the ingress network, the VNI says so.
        is_relayed: request.vni != 0,
        ingress_marks: request.marks,
        ..InnerSource::default()
    };
    relay(packet, ([task, source.words()], backend.node), request, tables)
}

#[inline(always)]
fn relay<P: Skb, T: SearchTables>(
    packet: &mut P,
    (macs, node): ([MacWords; 2], u16),
    request: &Request,
    tables: &T,
) -> Decision {
    let (node, config) = tables.live_node(node).zip(tables.config()).ok_or(Reason::FlowUnknown)?;
    if has_lost_headers(packet) || !put_macs(packet, macs) {
        return Err(request.refused());
    }
    let vni = if request.vni == 0 { VNI_RELAY | u32::from(request.ingress) } else { request.vni };
    let verdict = match divert(packet, vni, node, config) {
        Some(verdict) => verdict,
        None => by_device(packet, vni, node, config).ok_or_else(|| request.refused())?,
    };
    Ok((verdict, request.reason(Reason::TcSecond, Reason::MeshSecond, Reason::TaskForwarded)))
}

/// A GRO packet that a program has decapsulated must not be sent: see `decapsulate`. The client
/// retransmits a single segment.
#[inline(always)]
fn has_lost_headers<P: Skb>(packet: &P) -> bool {
    packet.is_decapsulated() && !packet.is_untagged() && packet.segment_size() != 0
}
