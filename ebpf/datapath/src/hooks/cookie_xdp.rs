//! XDP at the uplink: answers a SYN with a [cookie](crate::cookie), or leaves that to TC.

use crate::{
    Reason, Tables, Verdict,
    abi::{Cookies, RETURN_BY_XDP},
    cookie::SynAck,
    hooks::reply_xdp::way_back,
    hooks::verdict_xdp::{parse_tcp, pass, weight},
    lb::select::service_of,
    respond::{segment, tcp_reset},
    tunnel::next_hop,
    wire::ip::{ETHERTYPE_IPV6, Family, V4, V6},
    wire::layout::eth,
    wire::packet::{Frame, ethertype},
};

/// A longer SYN may lie in several pages.
const LONGEST: u32 = 1_500;

/// Decides on a SYN whose ring slot asks for a cookie.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn cookie_xdp<P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let verdict = match ethertype(packet) {
        ETHERTYPE_IPV6 => answer::<V6, _, _>(packet, tables),
        _ => answer::<V4, _, _>(packet, tables),
    };
    verdict.unwrap_or_else(|| pass(packet, Reason::XdpNoNextHop, tables))
}

/// `None`, with nothing changed, for a SYN that TC must handle.
#[inline(always)]
fn answer<F: Family, P: Frame, T: Tables>(packet: &mut P, tables: &T) -> Option<Verdict> {
    let config = tables.config().filter(|it| it.flags & RETURN_BY_XDP != 0)?;
    if !config.may_send_cookies(tables.now()) {
        return Some(Verdict::GENERAL_XDP);
    }
    let ip = parse_tcp::<F, _>(packet)?;
    (tcp_reset::is_due(&ip) && ip.source != ip.destination && ip.length <= LONGEST).then_some(())?;
    let service = service_of(&ip, tables)?;
    let ends = [&F::wide(ip.destination), &F::wide(ip.source)];
    let now = tables.milliseconds();
    let macs =
        way_back::<F, _, _>((packet, packet.interface()), ends, (now, true), config, tables)?;
    next_hop::is_addressed(packet, macs).then_some(())?;
    let cookies = tables.cookies(service)?;
    next_hop::write(packet.head_mut::<{ eth::LEN }>()?, macs);
    // Before the reply, across which these values would need too much stack.
    tables.count_cookie(service, Cookies::SENT);
    tables.count_service(service, weight(packet));
    let SynAck { header, options } = SynAck::of(packet, &ip, (cookies, now), tables);
    if segment::reply_in_xdp(packet, &ip, header, &options).is_none() {
        tables.count_constant(Reason::XdpRefused, None, weight(packet));
        return Some(Verdict::DROP);
    }
    tables.count_constant(Reason::XdpCookie, None, weight(packet));
    Some(Verdict::TRANSMIT)
}
