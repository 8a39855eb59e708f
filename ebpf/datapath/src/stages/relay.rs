//! Sends a request on from a stage to another node, for a search or along a daisy chain.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Backend, ENCRYPTED_MAX, Message, NamedBy, PREVIOUS_OWNERS, Request, SENDS_ENCRYPTED, Stage,
        VNI_DAISY_CHAIN,
    },
    conntrack::candidates::Candidates,
    handover::{Decision, leave_to, reject},
    tunnel::encap::{by_device, divert},
    wire::bytes::{MacWords, mac_words},
    wire::ip::Family,
    wire::packet::put_macs,
    wire::previous_owners::PreviousOwners,
};

/// Begins a search: the selected task does not have the flow.
///
/// * `missed` - that task's backend number, or 0.
/// * `is_provisional` - it has the flow, but as a provisional session.
#[inline(always)]
pub(crate) fn report_miss<T: Tables>(
    (missed, is_provisional): (u32, bool),
    tables: &T,
) -> Decision {
    let flags = u8::from(is_provisional) * Message::INCOMPLETE;
    tables.leave_message(&Message { task: missed, flags, ..Message::default() });
    Ok(leave_to(Stage::Query))
}

/// Rejects a client's packet that is too big for the tunnel to a node, so that the client learns
/// the MTU. Its hook has checked only the path to the ring's task, and none if that is local.
///
/// * `length` - see [`longest`](crate::skb::longest).
#[inline(always)]
pub(crate) fn reject_too_big<F: Family, P: Skb, T: Tables>(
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
pub(crate) fn send_message<P: Skb, T: Tables>(
    packet: &mut P,
    node: u16,
    request: &Request,
    tables: &T,
) -> Decision {
    let macs = tables.message().ok_or(Reason::NotReady)?.macs(request.marks);
    relay(packet, (macs, node), request, tables)
}

/// Ends a search: no other task is offered the request, as after the last one of a daisy chain.
///
/// * `open_only` - see [`OPEN_ONLY`](crate::abi::OPEN_ONLY).
#[inline(always)]
pub(crate) fn deliver_finally<P: Skb, T: Tables>(
    packet: &mut P,
    (backend, open_only): (&Backend, bool),
    request: &Request,
    tables: &T,
) -> Decision {
    if tables.config().is_none_or(|config| config.node != backend.node) {
        return pass_on(packet, (backend, Candidates::EMPTY, open_only), request, tables);
    }
    let (mac_start, mac_end) = mac_words(&backend.mac);
    tables.hand_over(&Request {
        mac_start,
        mac_end,
        previous_owners: [0; PREVIOUS_OWNERS],
        named_by: NamedBy::DaisyChain,
        open_only,
        ..*request
    });
    Ok(leave_to(Stage::Begin))
}

/// Sends a request to a task on another node.
///
/// * `rest` - who may be asked after it.
#[inline(always)]
pub(crate) fn pass_on<P: Skb, T: Tables>(
    packet: &mut P,
    (backend, rest, open_only): (&Backend, Candidates, bool),
    request: &Request,
    tables: &T,
) -> Decision {
    let owners = PreviousOwners {
        backends: [rest.first(), rest.rest().first()],
        open_only,
        // The ingress network's VNI says it.
        is_daisy_chained: request.vni != 0,
        ingress_marks: request.marks,
    };
    relay(packet, ([mac_words(&backend.mac), owners.words()], backend.node), request, tables)
}

#[inline(always)]
fn relay<P: Skb, T: Tables>(
    packet: &mut P,
    (macs, node): ([MacWords; 2], u16),
    request: &Request,
    tables: &T,
) -> Decision {
    let (node, config) = tables.live_node(node).zip(tables.config()).ok_or(Reason::FlowUnknown)?;
    if has_lost_headers(packet) || !put_macs(packet, macs) {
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

/// A GRO packet that a program has decapsulated must not be sent: see `decapsulate`. The client
/// retransmits a single segment.
#[inline(always)]
fn has_lost_headers<P: Skb>(packet: &P) -> bool {
    packet.is_decapsulated() && !packet.is_untagged() && packet.segment_size() != 0
}
