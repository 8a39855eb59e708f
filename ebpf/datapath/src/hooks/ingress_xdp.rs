//! XDP at the uplink: a client's packet for a task on another node leaves at once, in VXLAN, and
//! the task's reply [to the client](crate::hooks::reply_xdp).
//!
//! The packet itself is not touched: 50 bytes come before it, whose inner destination MAC names the
//! task and whose inner source MAC names the slot's previous owners. Everything else is passed on
//! and TC decides: local tasks (after GRO, which XDP comes before), fragments, options, packets too
//! big for the path.

use crate::{
    Reason, Tables, Verdict,
    abi::{Counter, OVERHEAD, SENDS_ENCRYPTED, VNI_INGRESS},
    hooks::reply_xdp::return_reply,
    lb::screening::{Miss, Origin},
    lb::select::{Choice, choose, opens},
    nat::snat_port::is_response,
    tunnel::encap::Outer,
    wire::bytes::mac_words,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, ParseError, V4, V6},
    wire::layout::eth,
    wire::packet::{Frame, ethertype, macs},
    wire::previous_owners::PreviousOwners,
};

/// Decides on a packet from the uplink.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn ingress_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let bytes = u64::from(packet.length());
    let sent = match ethertype(packet) {
        ETHERTYPE_IPV4 => match forward::<V4, _, _>(packet, tables) {
            // The tunnel's port is no frontend's.
            Err((_, Reason::XdpForeign)) if return_reply(packet, tables) => {
                tables.count(Reason::XdpReturned, Counter { packets: 1, bytes });
                return Verdict::TRANSMIT;
            }
            sent => sent,
        },
        ETHERTYPE_IPV6 => forward::<V6, _, _>(packet, tables),
        _ => Err((Verdict::PASS, Reason::XdpForeign)),
    };
    match sent {
        Ok(sent) => {
            tables.count_service(sent.service, sent.add);
            tables.count(Reason::XdpForwarded, sent.add);
            Verdict::TRANSMIT
        }
        Err((verdict, reason)) => {
            tables.count(reason, Counter { packets: 1, bytes });
            verdict
        }
    }
}

/// A packet that is on its way.
struct Sent {
    service: u16,
    add: Counter,
}

#[inline(always)]
fn forward<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> Result<Sent, (Verdict, Reason)> {
    let ip = match F::parse(packet) {
        Ok(ip) => ip,
        Err(ParseError::Foreign) => return Err((Verdict::PASS, Reason::XdpForeign)),
        Err(ParseError::Malformed) => return Err((Verdict::PASS, Reason::XdpMalformed)),
        Err(ParseError::Options) => return Err((Verdict::PASS, Reason::XdpOptions)),
        Err(ParseError::Fragment) => return Err((Verdict::PASS, Reason::XdpFragment)),
    };
    let choice = match choose(
        &ip,
        Origin::NetworkAtXdp,
        || opens(packet, &ip),
        || is_response(&ip, tables),
        tables,
    ) {
        // No wire leads to the loopback's address, which serves the host's own clients.
        Ok(_) if F::is_host_local(ip.destination) => {
            return Err((Verdict::PASS, Reason::XdpForeign));
        }
        Ok(choice) => choice,
        Err(Miss::Foreign) => return Err((Verdict::PASS, Reason::XdpForeign)),
        Err(Miss::NotAllowed) => return Err((Verdict::DROP, Reason::XdpNotAllowed)),
        Err(Miss::Denied) => return Err((Verdict::DROP, Reason::XdpDenied)),
        Err(Miss::OverRate) => return Err((Verdict::DROP, Reason::XdpRateLimited)),
        Err(Miss::OverClientRate) => return Err((Verdict::DROP, Reason::XdpClientRateLimited)),
        Err(Miss::Uncharged) => return Err((Verdict::PASS, Reason::XdpMetered)),
        Err(Miss::NoBackend) => return Err((Verdict::PASS, Reason::XdpNoBackend)),
        Err(Miss::Unreachable) => return Err((Verdict::PASS, Reason::XdpUnreachable)),
        Err(Miss::Health) => return Err((Verdict::PASS, Reason::XdpHealth)),
    };
    let Some(config) = tables.config() else {
        return Err((Verdict::PASS, Reason::NoConfig));
    };
    if config.node == 0 {
        return Err((Verdict::PASS, Reason::NoConfig));
    }
    let Choice { service, hash, slot, backend, .. } = choice;
    if backend.node == config.node {
        return Err((Verdict::PASS, Reason::XdpLocal));
    }
    if config.encryption & SENDS_ENCRYPTED != 0 {
        return Err((Verdict::PASS, Reason::XdpEncrypted));
    }
    let Some(node) = tables.node(backend.node) else {
        return Err((Verdict::PASS, Reason::XdpNoNextHop));
    };
    // No interface has index 0, which stands for a next hop that is not known.
    if node.ifindex != packet.interface() {
        return Err((Verdict::PASS, Reason::XdpNoNextHop));
    }
    let macs_inside = [mac_words(&backend.mac), PreviousOwners::of(slot.previous_owners()).words()];
    let outer = Outer::of(&ip, hash, VNI_INGRESS);
    let Some(outer) = outer.filter(|outer| u32::from(outer.length) <= node.mtu) else {
        let reason = if node.mtu == 0 { Reason::XdpNoNextHop } else { Reason::XdpTooBig };
        return Err((Verdict::PASS, reason));
    };
    // A flooded or mirrored frame is another host's: a copy would reach the task twice.
    if macs(packet).is_none_or(|macs| mac_words(&macs[0]) != mac_words(&node.source)) {
        return Err((Verdict::PASS, Reason::XdpOtherHost));
    }
    if !packet.grow(OVERHEAD) {
        return Err((Verdict::PASS, Reason::XdpNoRoom));
    }
    if !outer.write::<F, _>(packet, Some(macs_inside), node, config) {
        return Err((Verdict::DROP, Reason::XdpRefused));
    }
    Ok(Sent { service, add: Counter { packets: 1, bytes: u64::from(eth::BYTES + ip.length) } })
}
