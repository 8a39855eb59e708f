//! The stage for flows to a task's own address on an overlay network, whose port may be in use.
//!
//! Such packets need no translation. But a client may use one port for a task's own address and for
//! its service's, and the task could not tell these flows apart. So each connection is remembered
//! when it begins, and whichever flow comes second gets an [alternate port](crate::conntrack::alternate_port).
//! The segments of other connections look nothing up.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, Endpoint, FINISHED, Flow, FlowKey, HANDSHAKE, Mark, OPEN, UNCONFIRMED},
    conntrack::events::Transition,
    conntrack::flow::{flow_protocol, stamp},
    nat::headers::read,
    nat::rewrite::rewrite,
    wire::ip::{Coverage, ETHERTYPE_IPV4, Family, Ip, Side, V4, V6, tcp_flags},
    wire::layout::ports,
    wire::packet::{Packet, ethertype, macs_in_words},
    wire::protocol::{Protocol, SYN, TCP, UDP, begins, both_ports},
};

/// Whether a hook must leave a packet for a local task's own address to this stage.
#[inline(always)]
pub(crate) fn is_needed<F: Family, P: Packet, T: Tables>(packet: &P, vni: u32, tables: &T) -> bool {
    match F::protocol(packet) {
        Some(TCP) => {
            F::tcp_flags(packet).is_some_and(begins)
                || tables.is_marked(Mark::Alternate, source_port::<F, _>(packet))
        }
        Some(UDP) => is_port_taken::<F, _, _>(packet, vni, tables),
        _ => false,
    }
}

/// What lies where a whole packet has its source port.
#[inline(always)]
fn source_port<F: Family, P: Packet>(packet: &P) -> u16 {
    packet.bytes(F::TRANSPORT + ports::SOURCE).map_or(0, |port| u16::from_be_bytes(*port))
}

/// Whether a flow to another address has a datagram's port.
#[inline(never)] // its key would take room on the hooks' stack
fn is_port_taken<F: Family, P: Packet, T: Tables>(packet: &P, vni: u32, tables: &T) -> bool {
    let Ok(ip) = F::parse(packet) else {
        return false;
    };
    let flow = tables.flow(&key_of(&ip, vni));
    flow.is_some_and(|flow| F::narrow(&flow.frontend) != ip.destination)
}

#[inline(always)]
fn key_of<F: Family>(ip: &Ip<F>, vni: u32) -> FlowKey {
    FlowKey {
        client: F::wide(ip.source),
        task: F::wide(ip.destination),
        client_port: ip.source_port.to_be(),
        task_port: ip.destination_port.to_be(),
        protocol: flow_protocol(vni, ip.protocol),
    }
}

/// Decides on a packet that `mesh_tc` or `overlay_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn direct_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments_inside().into(), bytes: packet.length().into() };
    let is_from_tunnel = packet.tunnel().is_some();
    let of_hook = |mesh, task| if is_from_tunnel { mesh } else { task };
    let Some(endpoint) = macs_in_words(packet).and_then(|[task, _]| tables.endpoint(task)) else {
        tables.count(of_hook(Reason::MeshNoEndpoint, Reason::TaskNoEndpoint), add);
        return Verdict::DROP;
    };
    let interface = endpoint.ifindex;
    let tracked = match ethertype(packet) {
        ETHERTYPE_IPV4 => track::<V4, _, _>(packet, endpoint, tables, add),
        _ => track::<V6, _, _>(packet, endpoint, tables, add),
    };
    if let Err(reason) = tracked {
        tables.count(reason, add);
        return Verdict::DROP;
    }
    if is_from_tunnel {
        // The frame was addressed to the task, not to the VXLAN device.
        packet.claim();
    }
    tables.count(of_hook(Reason::MeshDelivered, Reason::TaskDelivered), add);
    Verdict::peer(interface)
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
    let mut key = key_of(&ip, endpoint.vni);
    let is_tcp = ip.protocol == Protocol::Tcp;
    let mut flow = Flow {
        frontend: key.task,
        frontend_port: key.task_port,
        node: 0,
        client_port: key.client_port,
        // Nobody looks how the client ends it: it is over when the task says so.
        client_end: if is_tcp { FINISHED } else { OPEN },
        task_end: stamp(ip.protocol, || tables.now()),
    };
    let begins = begins(tcp_flags(packet, &ip));
    let found = tables.find_client_port(&key, &flow, begins);
    let is_known = found.is_known(false);
    if is_tcp && !begins && !is_known {
        return Ok(());
    }
    if is_tcp && !is_known && !found.is_free() {
        return Err(Reason::FlowClash);
    }
    key.client_port = found.port();
    let is_alternate = key.client_port != flow.client_port;
    let there = tables.flow(&key);
    if begins || !is_known {
        // One with its own port loses little by an eviction.
        if !is_alternate {
            flow.client_end |= UNCONFIRMED;
        }
        if begins {
            let is_repeated = is_known
                && there.is_some_and(|it| it.client_end & HANDSHAKE != 0 && it.task_end == OPEN);
            if !is_repeated {
                tables.observe(&key, &flow, Transition::first(SYN));
            }
            flow.client_end |= HANDSHAKE;
        }
        if !tables.remember(&key, &flow) {
            return Err(Reason::FlowLost);
        }
    } else if !is_tcp && there.is_some_and(|there| there.task_end != flow.task_end) {
        tables.end(&key, Side::Task, flow.task_end);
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
