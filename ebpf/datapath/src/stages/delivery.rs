//! The end of a request's way at its task's node: what each hook does with [`dnat`](crate::stages::dnat)'s
//! result, and [`begin_tc`](crate::stages::begin) in its place.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::{Caller, Config, Counter, Request, Stage},
    handover::{Within, leave_to},
    stages::dnat::{Delivery, NextHop, dnat_to_task, send_on},
    wire::ip::{Family, Ip},
    wire::packet::Tunnel,
};

/// Sends a request to its task, to a previous owner's node, or to the stage that finds out which.
#[inline(always)] // one caller per program
pub(crate) fn deliver<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    (request, within): (&Request, Within),
    config: &Config,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let sent = match dnat_to_task(packet, ip, (request, within), config, tables, add) {
        Ok(Delivery::Task(interface)) => {
            if request.caller == Caller::Mesh {
                // The frame was addressed to the task, not to the VXLAN device.
                packet.claim();
            }
            let reason =
                request.reason(Reason::TcDelivered, Reason::MeshDelivered, Reason::TaskDelivered);
            (Verdict::peer(interface), reason)
        }
        Ok(Delivery::NextHop(next)) => return pass_on(packet, next, request, config),
        Ok(Delivery::Search) if within == Within::Stage => return leave_to(Stage::Affinity),
        Ok(Delivery::Search) => {
            tables.hand_over(request);
            return leave_to(Stage::Begin);
        }
        Err(reason) => return (Verdict::DROP, reason),
    };
    if within == Within::Hook && request.caller.is_ingress() {
        tables.count_service(request.service, add);
    }
    sent
}

/// Sends a request to the node of a previous owner. Only stages do.
#[inline(always)]
pub(crate) fn pass_on<P: Skb>(
    packet: &mut P,
    next: NextHop<'_>,
    request: &Request,
    config: &Config,
) -> (Verdict, Reason) {
    let Some(verdict) = send_on(packet, next, request, config) else {
        return (Verdict::DROP, request.refused());
    };
    let reason = request.reason(Reason::TcSecond, Reason::MeshSecond, Reason::TaskForwarded);
    (verdict, reason)
}

/// Lets a packet go to a task without the route that it has within this host: older kernels would
/// take that along, and what nobody listens for would be refused from here. A tunnel's key takes
/// its place.
#[inline(always)]
pub(crate) fn leave_host<P: Skb>(
    packet: &mut P,
    (verdict, reason): (Verdict, Reason),
    config: &Config,
) -> (Verdict, Reason) {
    let none = Tunnel { vni: 0, remote: config.address };
    match verdict.action {
        Action::Peer if packet.set_tunnel(&none, &config.address) => (verdict, reason),
        Action::Peer | Action::Drop => (Verdict::DROP, Reason::TcRefused),
        _ => (verdict, reason),
    }
}
