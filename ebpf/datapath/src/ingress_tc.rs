//! TC at the uplink: gives packets to local tasks, and sends on what XDP left over.
//!
//! Local tasks get requests to their frontends, and what the outside answers to their own.
//!
//! Where XDP cannot run natively, this program alone serves the frontends.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Counter, VNI_INGRESS},
    bytes::mac_words,
    dnat::{Delivery, Drops, Request, dnat_to_task, send_on},
    echo,
    headers::{UPLINK, read},
    ingress::{Choice, Miss, Origin, choose, is_for_frontend, opens},
    ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, ParseError, V4, V6},
    packet::{ethertype, put_macs},
    previous_owners::PreviousOwners,
    probe, snat,
    tunnel::{decapsulate, encapsulate},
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

/// What a hook decides for a packet that is [`answer_tc`](crate::answer_tc)'s. The reason holds if
/// that stage is missing.
pub(crate) const TO_ANSWER: (Verdict, Reason) = (Verdict::ANSWER, Reason::NoStage);

/// Counts a hook's reason, unless a stage will count its own.
#[inline(always)]
pub(crate) fn conclude<T: Tables>(
    (verdict, reason): (Verdict, Reason),
    tables: &T,
    add: Counter,
) -> Verdict {
    if verdict.action != Action::Answer {
        tables.count(reason, add);
    }
    verdict
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let (ip, error) = read::<F, _, _>(packet, UPLINK, tables);
    match error {
        None => {}
        Some(ParseError::Foreign) => {
            return answered(echo::answer_to_task::<F, _, _>(packet, tables));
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
    match choose(&ip, Origin::Network, || opens(packet, &ip), tables) {
        // No wire leads to the loopback's address, which serves the host's own clients.
        Ok(_) if F::is_host_local(ip.destination) => (Verdict::PASS, Reason::TcForeign),
        Ok(choice) => serve(packet, &ip, &choice, tables, add),
        Err(Miss::Foreign) if probe::may_be(packet, &ip, tables) => TO_ANSWER,
        Err(Miss::Foreign) => answered(snat::answer_to_task(packet, &ip, tables)),
        Err(Miss::NotAllowed) => (Verdict::DROP, Reason::TcNotAllowed),
        Err(Miss::NoBackend) => (Verdict::PASS, Reason::TcNoBackend),
        Err(Miss::Unreachable) => (Verdict::PASS, Reason::TcUnreachable),
        Err(Miss::Health) => TO_ANSWER,
    }
}

/// Takes a request to the backend that was chosen for it.
#[inline(always)] // one caller per program
pub(crate) fn serve<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    choice: &Choice<'_>,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let Some(config) = tables.config() else {
        return (Verdict::PASS, Reason::NoConfig);
    };
    if config.node == 0 {
        return (Verdict::PASS, Reason::NoConfig);
    }
    let Choice { service, target_port, hash, slot, backend } = *choice;

    if backend.node == config.node {
        let request = Request {
            mac: backend.mac,
            previous_owners: PreviousOwners::of(slot.previous_owners()),
            is_first_hop: true,
            vni: 0,
            service,
            target_port,
            ingress: config.node,
            own: config.node,
            vxlan_port: config.vxlan_port,
            drops: Drops {
                no_endpoint: Reason::TcNoEndpoint,
                // The ring names the service's own tasks.
                other_service: None,
                refused: Reason::TcRefused,
            },
        };
        let (verdict, reason) = match dnat_to_task(packet, ip, &request, tables, add) {
            Ok(Delivery::Task(interface)) => (Verdict::peer(interface), Reason::TcDelivered),
            Ok(Delivery::NextHop(next)) => {
                if !send_on(packet, next, &request, &config.address) {
                    return (Verdict::DROP, Reason::TcRefused);
                }
                (Verdict::redirect(config.vxlan), Reason::TcSecond)
            }
            Err(reason) => return (Verdict::DROP, reason),
        };
        tables.count_service(service, add);
        return (verdict, reason);
    }

    let node = match tables.node(backend.node) {
        Some(node) if node.address != [0; 16] => node,
        _ => return (Verdict::DROP, Reason::TcNoNode),
    };
    let macs = [mac_words(&backend.mac), PreviousOwners::of(slot.previous_owners()).words()];
    if !put_macs(packet, macs) {
        return (Verdict::DROP, Reason::TcRefused);
    }
    let Some(verdict) = encapsulate(packet, ip, (VNI_INGRESS, hash), node, config) else {
        return (Verdict::DROP, Reason::TcRefused);
    };
    tables.count_service(service, add);
    (verdict, Reason::TcForwarded)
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
