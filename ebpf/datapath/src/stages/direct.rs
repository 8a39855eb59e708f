//! The stage for flows to a task's own address on an overlay network, whose port may be in use.
//!
//! Such packets need no translation. But a client may use one port for a task's own address and for
//! its service's, and the task could not tell these flows apart. So each connection is remembered
//! when it begins, and whichever flow comes second gets an alternate
//! port. The segments of other connections look nothing up.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, Endpoint, Flow, Mark, UNCONFIRMED},
    conntrack::flow::request_key,
    conntrack::state::Kind,
    conntrack::track::{self, client_segment, new_flow},
    handover::{conclude, weight},
    nat::headers::read,
    nat::rewrite::rewrite,
    wire::ip::{Coverage, Family, Side},
    wire::packet::macs_in_words,
    wire::protocol::{Protocol, begins, both_ports},
};

/// Decides on a packet that `mesh_tc` or `overlay_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let is_from_tunnel = packet.tunnel().is_some();
    let of_hook = |mesh, task| if is_from_tunnel { mesh } else { task };
    let Some(endpoint) = macs_in_words(packet).and_then(|[task, _]| tables.endpoint(task)) else {
        tables.count(of_hook(Reason::MeshNoEndpoint, Reason::TaskNoEndpoint), add);
        return Verdict::DROP;
    };
    let verdict = Verdict::endpoint(endpoint);
    let tracked = track::<F, _, _>(packet, endpoint, tables, add);
    if let Err(reason) = tracked {
        tables.count(reason, add);
        return Verdict::DROP;
    }
    let reason = of_hook(Reason::MeshDelivered, Reason::TaskDelivered);
    conclude((verdict, reason), tables, add)
}

/// Remembers a flow that begins, and gives a packet the port that the task knows its flow by.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
fn track<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    endpoint: &Endpoint,
    tables: &T,
    add: Counter,
) -> Result<(), Reason> {
    // Without a virtual IP, nothing can clash.
    let has_ring = tables.backend(endpoint.backend()).is_some_and(|it| it.service != 0);
    let (ip, error) = read::<F, _, _>(packet, endpoint.vni, tables);
    if !has_ring || error.is_some() || ip.coverage != Coverage::Whole {
        return Ok(());
    }
    let mut key = request_key(&ip, endpoint.vni);
    let is_tcp = ip.protocol == Protocol::Tcp;
    let segment = client_segment(packet, &ip, tables);
    let mut flow = new_flow(&ip, if is_tcp { Kind::Direct } else { Kind::Udp }, segment);
    let begins = begins(segment.flags);
    let found = tables.find_client_port(&key, &flow, begins);
    let is_known = found.is_known();
    if is_tcp && !begins && !is_known {
        return Ok(());
    }
    if is_tcp && !is_known && !found.is_free() {
        return Err(Reason::FlowClash);
    }
    key.client_port = found.port();
    let is_alternate = key.client_port != flow.client_port;
    // A retransmitted SYN, or a datagram with the same timestamp.
    let is_repeated =
        |it: &Flow| it.state().without(UNCONFIRMED) == flow.state().without(UNCONFIRMED);
    if !is_known || (begins || !is_tcp) && !tables.flow(&key).is_some_and(is_repeated) {
        // One with its own port loses little by an eviction.
        if is_alternate {
            flow = flow.with_state(flow.state().without(UNCONFIRMED));
        }
        if !tables.remember(&key, &flow) {
            return Err(Reason::FlowLost);
        }
        track::opened(&key, &flow, tables);
    }
    if !is_alternate {
        return Ok(());
    }
    if !is_known {
        tables.count(Reason::FlowAlternate, add);
    }
    if is_tcp {
        tables.mark(Mark::Alternate, ip.source_port);
    }
    let ports = both_ports(u16::from_be(key.client_port), ip.destination_port);
    rewrite(packet, &ip, Side::Client, ip.destination, ports)
        .then_some(())
        .ok_or(Reason::TaskRefused)
}
