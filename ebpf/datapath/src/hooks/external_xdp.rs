//! XDP at the uplink: translates the segments of established connections between clients and
//! [external backends](crate::external), where both lie behind the interface that they come in by.
//!
//! TC gets all that changes a flow's state, connections that are spliced or change their IP family,
//! and datagrams, which could not be left to the stack now and then without reordering them.

use crate::{
    Reason, Side, Tables, Verdict,
    abi::{
        Address, Binding, Caller, Config, CookieCheck, Delivery, FORWARDER, Flow, FlowKey,
        INGRESS_MARKS, RETURN_BY_XDP, Request, SnatKey, TaskKey,
    },
    conntrack::flow::is_same,
    conntrack::state::{Kind, Segment},
    conntrack::table::Lookup,
    conntrack::track::new_flow,
    external::translate::{decrement_hop_limit, translate_in_xdp},
    external::{account, binding},
    hooks::reply_xdp::way_back,
    hooks::verdict_xdp::{parse_tcp, pass, weight},
    lb::select::Choice,
    nat::snat_port::response_key,
    tunnel::next_hop,
    wire::bytes::mac_words,
    wire::ip::{ETHERTYPE_IPV6, Family, Ip, V4, V6, is_mapped, tcp_flags},
    wire::layout::eth,
    wire::packet::{Frame, ethertype},
    wire::protocol::both_ports,
};

/// Seconds after which TC gets a request again, to look up the source address and the MTU.
const ROUTE_LIFETIME: u32 = 60;

/// Leaves a request whose backend is a local forwarder to [`to_server_xdp`].
#[inline(always)]
pub(crate) fn leave_to_forwarder<T: Tables>(choice: &Choice<'_>, tables: &T) -> Verdict {
    let (mac_start, mac_end) = mac_words(&choice.backend.mac);
    tables.hand_over(&Request {
        mac_start,
        mac_end,
        service: choice.service,
        vni: 0,
        target_port: choice.target_port,
        ingress: choice.backend.node,
        caller: Caller::Uplink,
        delivery: Delivery::Selected,
        marks: 0,
        cookie: CookieCheck::Pending,
    });
    Verdict::TO_SERVER_XDP
}

/// Decides on such a request.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn to_server_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let sent = match ethertype(packet) {
        ETHERTYPE_IPV6 => request::<V6, _, _>(packet, tables),
        _ => request::<V4, _, _>(packet, tables),
    };
    conclude(packet, sent, [Reason::XdpToServer, Reason::XdpLocal], tables)
}

/// Decides on a segment for a port that SNAT has used.
#[inline(always)] // as above
pub fn from_server_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let sent = match ethertype(packet) {
        ETHERTYPE_IPV6 => response::<V6, _, _>(packet, tables),
        _ => response::<V4, _, _>(packet, tables),
    };
    conclude(packet, sent, [Reason::XdpFromServer, Reason::XdpForeign], tables)
}

#[inline(always)]
fn conclude<P: Frame, T: Tables>(
    packet: &P,
    sent: Option<()>,
    [if_sent, if_passed]: [Reason; 2],
    tables: &T,
) -> Verdict {
    if sent.is_none() {
        return pass(packet, if_passed, tables);
    }
    tables.count_constant(if_sent, None, weight(packet));
    Verdict::TRANSMIT
}

/// `None`, with nothing changed, for a segment that TC must handle.
#[inline(always)]
fn request<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Option<()> {
    let (request, ip) = (tables.handover()?, parse_tcp::<F, _>(packet)?);
    let endpoint = tables.endpoint_on(0, request.mac()).filter(|it| it.ifindex == FORWARDER)?;
    let key = FlowKey { task: F::wide(F::address_of(endpoint)?), ..request.key(&ip) };
    let mut flow = Flow::default();
    (tables.probe(&key, &mut flow) == Lookup::Found).then_some(())?;
    let segment =
        Segment { flags: tcp_flags(packet, &ip), node: request.ingress, ..<_>::default() };
    let is_steady = flow.node == segment.node
        && is_same(&flow, &new_flow(&ip, Kind::Tcp, segment))
        && flow.state().ignores_request(Kind::Tcp, segment);
    (is_steady && F::hop_limit(packet) > 1).then_some(())?;
    let snat = tables.binding_key(&key)?;
    let binding = tables.binding(snat).filter(|it| it.flow.is(&key))?;
    let is_routed = binding.uplink == packet.interface()
        && binding.routed.wrapping_add(ROUTE_LIFETIME) > tables.now()
        && ip.length <= binding.mtu;
    is_routed.then_some(())?;
    let ports = both_ports(u16::from_be(snat.port), u16::from_be(snat.remote_port));
    send::<F, _, _>(
        packet,
        (&ip, Side::Client),
        (snat, binding),
        ([&binding.source, &snat.remote], ports),
        tables,
    )?;
    tables.count_service(request.service, weight(packet));
    decrement_hop_limit::<F, _>(packet)
}

/// As above.
#[inline(always)]
fn response<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Option<()> {
    let ip = parse_tcp::<F, _>(packet)?;
    let snat = response_key(&ip);
    let binding = tables.binding(&snat).filter(|it| F::narrow(&it.source) == ip.destination)?;
    let mut flow = Flow::default();
    (tables.probe(&binding.flow, &mut flow) == Lookup::Found).then_some(())?;
    let config = tables.config()?;
    // A client with marks may be on this host, or behind another interface.
    let is_steady = flow.node == config.node
        && flow.state().ignores_response(tcp_flags(packet, &ip))
        && !flow.state().has(INGRESS_MARKS);
    is_steady.then_some(())?;
    let ports = both_ports(u16::from_be(flow.frontend_port), u16::from_be(flow.client_port));
    let ends = [&flow.frontend, &binding.flow.client];
    send::<F, _, _>(packet, (&ip, Side::Task), (&snat, binding), (ends, ports), tables)
}

/// Gives a segment these addresses and ports, and the MACs of its next hop.
#[inline(always)]
fn send<F: Family, P: Frame, T: Tables>(
    packet: &mut P,
    (ip, side): (&Ip<F>, Side),
    (snat, binding): (&SnatKey, &Binding),
    (ends, ports): ([&Address; 2], u32),
    tables: &T,
) -> Option<()> {
    let config: &Config = tables.config().filter(|it| it.flags & RETURN_BY_XDP != 0)?;
    let is_plain = binding.phase == Binding::CONFIRMED
        && binding.extensions & Binding::SPLICED == 0
        && is_mapped(ends[1]) != F::IS_IPV6;
    is_plain.then_some(())?;
    let when = (tables.milliseconds(), false);
    let macs = way_back::<F, _, _>((packet, packet.interface()), ends, when, config, tables)?;
    next_hop::is_addressed(packet, macs).then_some(())?;
    next_hop::write(packet.head_mut::<{ eth::LEN }>()?, macs);
    translate_in_xdp(packet, ip, (ends, ports))?;
    binding::track(packet, (ip, side), (snat, binding), tables);
    account::note(packet, (ip, side), binding, tables);
    tables.count_forwarded(TaskKey::of(&binding.flow), side, weight(packet));
    Some(())
}
