//! TC at the uplink: gives packets to local tasks, and sends on what XDP left over.
//!
//! Local tasks get requests to their frontends, and responses to their own egress flows.
//!
//! Where XDP cannot run natively, this program alone serves the frontends.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Caller, Config, Counter, INGRESS_MARKS, NamedBy, Request, Stage, VNI_INGRESS},
    handover::{Within, conclude, leave_to, reject},
    lb::floating,
    lb::host_network::evades_screening,
    lb::screening::{Miss, Origin},
    lb::select::{Choice, choose, is_for_frontend, opens},
    nat::headers::{UPLINK, read},
    nat::snat_port::is_response,
    nat::{icmp_echo, snat},
    respond::{probe, tcp_reset},
    skb::longest,
    stages::delivery::deliver,
    tunnel::decap::decapsulate,
    tunnel::encap::encapsulate,
    tunnel::source_check,
    wire::bytes::mac_words,
    wire::ip::{Coverage, ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, ParseError, V4, V6},
    wire::packet::{ethertype, put_macs},
    wire::previous_owners::PreviousOwners,
    wire::protocol::Protocol,
};

/// Decides on a packet from the uplink.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn ingress_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments().into(), bytes: packet.length().into() };
    // Behind a tag is another network, with addresses of its own.
    let is_ours = packet.is_for_this_host() && packet.vlan().is_none_or(|vlan| vlan == 0);
    let (verdict, reason) = match ethertype(packet) {
        ETHERTYPE_IPV4 if is_ours && decapsulate(packet, tables) => {
            (Verdict::INSIDE, Reason::TcUnwrapped)
        }
        ETHERTYPE_IPV4 if is_ours => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 if is_ours => decide::<V6, _, _>(packet, tables, add),
        _ => (Verdict::PASS, Reason::TcForeign),
    };
    conclude((verdict, reason), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let decided = by_port::<F, _, _>(packet, tables, add);
    if decided.0.action == Action::Pass && floating::is_closed::<F, _, _>(packet, tables) {
        return reject(Reason::TcNotPublished, 0, tables);
    }
    decided
}

#[inline(always)]
fn by_port<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let (ip, error) = read::<F, _, _>(packet, UPLINK, tables);
    match error {
        None => {}
        Some(ParseError::Foreign) => {
            return answered(icmp_echo::answer_to_task::<F, _, _>(packet, tables));
        }
        Some(ParseError::Options | ParseError::Fragment)
            if evades_screening::<F, _, _>(packet, tables) =>
        {
            return (Verdict::DROP, Reason::TcUnscreened);
        }
        // The stack has no listener there and says so, which is better than silence.
        Some(ParseError::Options) => return (Verdict::PASS, Reason::TcOptions),
        Some(error) => {
            if !is_for_frontend::<F, _, _>(packet, tables) {
                return (Verdict::PASS, Reason::TcForeign);
            }
            let fragment = matches!(error, ParseError::Fragment);
            let reason = if fragment { Reason::TcFragment } else { Reason::TcMalformed };
            return (Verdict::DROP, reason);
        }
    }
    match choose(&ip, Origin::Network, || opens(packet, &ip), || is_response(&ip, tables), tables) {
        // No wire leads to the loopback's address, which serves the host's own clients.
        Ok(_) if F::is_host_local(ip.destination) => (Verdict::PASS, Reason::TcForeign),
        Ok(choice) => serve(packet, &ip, &choice, Caller::Uplink, tables, add),
        Err(Miss::Foreign) if probe::may_be(packet, &ip, tables) => leave_to(Stage::Answer),
        Err(Miss::Foreign) => {
            let task = snat::answer_to_task(packet, &ip, tables);
            let is_datagram = ip.protocol == Protocol::Udp && ip.coverage == Coverage::Whole;
            if F::NUMBER == V6::NUMBER && is_datagram && task.is_none() {
                source_check::verify_ipv6(packet, tables);
            }
            answered(task)
        }
        Err(Miss::NotAllowed) => (Verdict::DROP, Reason::TcNotAllowed),
        Err(Miss::Denied) => (Verdict::DROP, Reason::TcDenied),
        Err(Miss::OverRate | Miss::Uncharged) => (Verdict::DROP, Reason::TcRateLimited),
        Err(Miss::OverClientRate) => (Verdict::DROP, Reason::TcClientRateLimited),
        Err(Miss::NoBackend | Miss::Unreachable) if tcp_reset::is_syn(packet, &ip) => {
            leave_to(Stage::Answer)
        }
        Err(Miss::NoBackend | Miss::Unreachable) if tcp_reset::is_due(&ip) => {
            reject(Reason::TcNoTask, 0, tables)
        }
        Err(Miss::NoBackend | Miss::Unreachable) => (Verdict::PASS, Reason::TcNoBackend),
        Err(Miss::Health) => leave_to(Stage::Answer),
    }
}

/// Takes a request to the backend that was chosen for it.
#[inline(always)] // one caller per program
pub(crate) fn serve<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    choice: &Choice<'_>,
    caller: Caller,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let Some(config) = tables.config() else {
        return (Verdict::PASS, Reason::NoConfig);
    };
    if config.node == 0 {
        return (Verdict::PASS, Reason::NoConfig);
    }
    let Choice { service, target_port, hash, slot, backend, .. } = *choice;
    let marks = if caller == Caller::Uplink { ingress_marks(packet, config, tables) } else { 0 };

    if backend.node == config.node {
        let (mac_start, mac_end) = mac_words(&backend.mac);
        let request = Request {
            mac_start,
            mac_end,
            service,
            previous_owners: slot.previous_owners(),
            vni: 0,
            target_port,
            ingress: config.node,
            caller,
            named_by: NamedBy::Ring,
            open_only: false,
            marks,
        };
        return deliver(packet, ip, (&request, Within::Hook), config, tables, add);
    }

    let node = match tables.node(backend.node) {
        Some(node) if node.address != [0; 16] => node,
        _ => return (Verdict::DROP, Reason::TcNoNode),
    };
    if node.inner_mtu != 0 && longest(packet, ip) > node.inner_mtu {
        return reject(Reason::TcTooBig, node.inner_mtu, tables);
    }
    let owners =
        PreviousOwners { ingress_marks: marks, ..PreviousOwners::of(slot.previous_owners()) };
    if !put_macs(packet, [mac_words(&backend.mac), owners.words()]) {
        return (Verdict::DROP, Reason::TcRefused);
    }
    let Some(verdict) = encapsulate(packet, ip, (VNI_INGRESS, hash), node, config) else {
        return (Verdict::DROP, Reason::TcRefused);
    };
    tables.count_service(service, add);
    (verdict, Reason::TcForwarded)
}

/// The marks of a flow that arrives by this packet's uplink. The default uplink has none.
#[inline(always)]
fn ingress_marks<P: Skb, T: Tables>(packet: &P, config: &Config, tables: &T) -> u8 {
    if packet.interface() == config.uplink {
        return 0;
    }
    tables.uplink(packet.interface()).map_or(0, |it| it.flags.to_le_bytes()[0] & INGRESS_MARKS)
}

/// What is for no frontend: a task's, or the host's.
#[inline(always)]
pub(crate) fn answered(by: Option<Verdict>) -> (Verdict, Reason) {
    match by {
        Some(Verdict { action: Action::Drop, .. }) => (Verdict::DROP, Reason::TcRefused),
        Some(verdict) => (verdict, Reason::TcAnswered),
        None => (Verdict::PASS, Reason::TcForeign),
    }
}
