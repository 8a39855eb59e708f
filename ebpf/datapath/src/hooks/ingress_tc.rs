//! TC at the uplink: gives packets to local tasks, and sends on what XDP left over.
//!
//! Local tasks get requests to their frontends, and responses to their own egress flows.
//!
//! Where XDP cannot run natively, this program alone serves the frontends.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Caller, Counter, Slot, Stage},
    handover::{conclude, leave_to, or_drop, reject, weight},
    hooks::fast_path::forward_request,
    lb::floating,
    lb::screening::{Miss, Origin},
    lb::select::choose,
    nat::snat,
    nat::snat_port::is_response,
    respond::{heartbeat, probe, tcp_reset},
    tunnel::decap::decapsulate,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::packet::ethertype,
    wire::protocol::{Protocol, frontend_index},
};

/// Decides on a packet from the uplink.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn ingress_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    // Behind a tag is another network, with addresses of its own.
    let is_untagged = packet.vlan().is_none_or(|vlan| vlan == 0);
    let is_ours = packet.is_for_this_host() && is_untagged;
    let (verdict, reason) = match ethertype(packet) {
        ETHERTYPE_IPV4 if is_ours => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 if is_ours => decide::<V6, _, _>(packet, tables, add),
        _ if is_untagged && heartbeat::may_be(packet, tables) => leave_to(Stage::Answer),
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
    if decapsulate::<F, _, _>(packet, tables) {
        return (Verdict::INSIDE, Reason::TcUnwrapped);
    }
    let Ok(ip) = F::parse(packet) else { return leave_to(Stage::Uplink) };
    let decided = by_port(packet, &ip, tables, add);
    let port = || F::destination_port(packet).map_or(0, |(of, port, _)| frontend_index(of, port));
    guard_floating::<F, _, _>(packet, port, decided, tables)
}

/// Keeps a packet for a floating IP out of the host's stack.
///
/// * `port` - the index of its frontend; 0 without ports.
#[inline(always)]
pub(crate) fn guard_floating<F: Family, P: Skb, T: Tables>(
    packet: &P,
    port: impl FnOnce() -> u32,
    decided: (Verdict, Reason),
    tables: &T,
) -> (Verdict, Reason) {
    if decided.0.action == Action::Pass && floating::is_closed::<F, _, _>(packet, port, tables) {
        return reject(Reason::TcNotPublished, 0, tables);
    }
    decided
}

/// Decides on a packet whose ports are known.
#[inline(always)]
pub(crate) fn by_port<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    match choose(ip, Origin::Network, packet, || is_response(ip, tables), tables) {
        // No wire leads to the loopback's address, which serves the host's own clients.
        Ok(_) if F::is_host_local(ip.destination) => (Verdict::PASS, Reason::TcForeign),
        Ok(choice) if choice.slot.has(Slot::COOKIES) => leave_to(Stage::Challenge),
        Ok(choice) => or_drop(forward_request(packet, ip, (&choice, Caller::Uplink), tables, add)),
        Err(Miss::Foreign) if may_be_tagged(ip, tables) => leave_to(Stage::Untag),
        Err(Miss::Foreign) if probe::may_be(packet, ip, tables) => leave_to(Stage::Answer),
        Err(Miss::Foreign) => answered(snat::answer_to_task(packet, ip, tables)),
        Err(Miss::NotAllowed) => (Verdict::DROP, Reason::TcNotAllowed),
        Err(Miss::Denied) => (Verdict::DROP, Reason::TcDenied),
        Err(Miss::OverRate | Miss::Uncharged) => (Verdict::DROP, Reason::TcRateLimited),
        Err(Miss::OverClientRate) => (Verdict::DROP, Reason::TcClientRateLimited),
        Err(Miss::NoBackend | Miss::Unreachable) if tcp_reset::is_syn(packet, ip) => {
            leave_to(Stage::Answer)
        }
        Err(Miss::NoBackend | Miss::Unreachable) if tcp_reset::is_due(ip) => {
            reject(Reason::TcNoTask, 0, tables)
        }
        Err(Miss::NoBackend | Miss::Unreachable) => (Verdict::PASS, Reason::TcNoBackend),
        Err(Miss::Health) => leave_to(Stage::Answer),
    }
}

/// Whether a packet is for the port of the [tunnel bypass](crate::bypass).
#[inline(always)]
fn may_be_tagged<F: Family, T: Tables>(ip: &Ip<F>, tables: &T) -> bool {
    ip.protocol == Protocol::Tcp
        && tables
            .config()
            .is_some_and(|config| config.bypass_port == u32::from(ip.destination_port))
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
