//! The stage that gives a flow to an external backend its SNAT port, and looks its route up once a
//! second.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Address, Binding, CLOSED, Config, FlowKey, HAS_ACCESS_LOG, OPEN, SENDS_PROXY_HEADER,
        SnatEntry, SnatKey, Stage, TaskKey,
    },
    conntrack::flow::is_udp,
    external::{account, binding, port},
    handover::{Decision, conclude, discard, leave_to, weight},
    nat::snat::uplink_of,
    stages::to_server::read_request,
    wire::ip::{Coverage, Family, V4, V6, is_mapped, tcp_flags},
    wire::packet::macs_in_words,
    wire::protocol::{RST, UDP, begins},
};

/// No packet on the loopback interface is longer.
const LOOPBACK_MTU: u32 = 1 << 16;

/// Decides on a request that [`to_server`](super::to_server) has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = decide::<F, _, _>(packet, tables);
    conclude(decided.unwrap_or_else(|reason| discard(reason, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let now = tables.now();
    let mut new = Binding { routed: now, seen: now, ..Binding::default() };
    let (ip, forwarder) = read_request::<F, _, _>(packet, &mut new.flow, tables);
    let (forwarder, flags) = (forwarder.ok_or(Reason::ExternalNoFlow)?, tcp_flags(packet, &ip));
    // A segment of an unknown connection gets a port too, and so a reset from the server.
    let may_open = flags & RST == 0 && matches!(ip.coverage, Coverage::Whole | Coverage::First);
    let config = tables.config().ok_or(Reason::NotReady)?;
    let routed = route(packet, &forwarder.server, &mut new, config, tables);
    let found = binding::find(&new.flow, forwarder, tables);
    if let Some((key, _)) = found.filter(|(_, it)| it.phase == Binding::ABORTED) {
        after_abort(key, flags, tables)?;
    }
    routed.ok_or(Reason::ExternalNoRoute)?;
    new.extensions = extensions(packet, &new.flow, tables);
    if let Some((key, known)) = found {
        // A server knows a connection by its address, whatever the routes say now.
        let keeps = !is_udp(&new.flow) && !begins(flags) && tables.is_own(&known.source);
        tables.edit_binding(
            key,
            #[inline(always)]
            |it| {
                if !keeps {
                    it.source = new.source;
                }
                (it.uplink, it.mtu, it.routed) = (new.uplink, new.mtu, new.routed);
                it.extensions = it.extensions & Binding::SPLICED | new.extensions;
            },
        );
        return Ok(leave_to(Stage::ToServer));
    }
    if !may_open {
        return Err(Reason::ExternalNoFlow);
    }
    let mut key = binding::key_of(&new.flow, forwarder);
    // Through a virtual IP, a task chooses the port.
    let is_chosen = forwarder.port == 0 && new.flow.protocol >> 8 != 0;
    let is_target =
        || tables.published(SnatEntry::owner(forwarder.mac, new.flow.task_port)).is_some();
    if is_chosen && !is_target() || is_for_tunnel(&key, config, tables) {
        return Err(Reason::ExternalForbidden);
    }
    // An earlier forwarder of this address may have left one.
    tables.unbind(&new.flow);
    // The account of an evicted binding has that one's port.
    account::close(&new.flow, tables);
    port::bind(&mut key, &new, tables)
        .then_some(leave_to(Stage::ToServer))
        .ok_or(Reason::ExternalNoPort)
}

/// The extensions that a flow needs now.
#[inline(always)]
fn extensions<P: Skb, T: Tables>(packet: &P, flow: &FlowKey, tables: &T) -> u8 {
    let endpoint = macs_in_words(packet).and_then(|[task, _]| tables.endpoint(task));
    let flags = endpoint.map_or(0, |it| it.flags);
    let is_accounted = flags & HAS_ACCESS_LOG != 0 || tables.logs_ends(TaskKey::of(flow));
    let is_spliced =
        !is_udp(flow) && (flags & SENDS_PROXY_HEADER != 0 || tables.splice(flow).is_some());
    (u8::from(is_accounted) * Binding::ACCOUNTED) | (u8::from(is_spliced) * Binding::SPLICED)
}

/// Applies a request to an aborted connection. Only a SYN goes on, and begins a new one.
#[inline(always)]
fn after_abort<T: Tables>(key: &SnatKey, flags: u8, tables: &T) -> Result<(), Reason> {
    // An ICMP error has no flags, and must not get a response.
    (flags != 0).then_some(()).ok_or(Reason::ExternalNoFlow)?;
    let now = tables.now();
    tables.edit_binding(
        key,
        #[inline(always)]
        |it| {
            if begins(flags) {
                (it.phase, it.client_end, it.server_end) = (Binding::NEW, OPEN, OPEN);
            } else {
                (it.client_end, it.seen) = (CLOSED, now);
            }
        },
    );
    begins(flags).then_some(()).ok_or(Reason::ExternalAborted)
}

/// Writes source address, uplink and MTU for a server.
#[inline(always)]
fn route<P: Skb, T: Tables>(
    packet: &P,
    server: &Address,
    into: &mut Binding,
    config: &Config,
    tables: &T,
) -> Option<()> {
    if tables.is_own(server) {
        (into.source, into.mtu) = (*server, LOOPBACK_MTU);
        return Some(());
    }
    let route = packet.route_to(server, config.vxlan);
    match is_mapped(server) {
        true => by_uplink::<V4, _>(uplink_of::<V4>(route, config), into, tables),
        false => by_uplink::<V6, _>(uplink_of::<V6>(route, config), into, tables),
    }
}

#[inline(always)]
fn by_uplink<G: Family, T: Tables>(interface: u32, into: &mut Binding, tables: &T) -> Option<()> {
    let uplink = tables.uplink(interface)?;
    let source = G::narrow(G::snat_address(uplink));
    (into.source, into.uplink, into.mtu) = (G::wide(source), interface, uplink.mtu);
    (source != G::Bits::default()).then_some(())
}

/// Whether another node would take the flow's packets for those of this node's tunnel.
#[inline(always)]
fn is_for_tunnel<T: Tables>(key: &SnatKey, config: &Config, tables: &T) -> bool {
    let port = u16::from_be(key.remote_port);
    match key.protocol == u32::from(UDP) {
        true => port == config.vxlan_port,
        false => u32::from(port) == config.bypass_port && tables.node_at(&key.remote).is_some(),
    }
}
