//! The stage that answers a SYN with a [cookie](crate::cookie), where XDP has not.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Cookies, Counter},
    cookie::SynAck,
    handover::{Decision, conclude, or_drop, weight},
    lb::select::service_of,
    respond::{segment, tcp_reset},
    tunnel::exit::{by_cached_hop, uplink_to},
    wire::ip::Family,
};

/// Decides on a SYN that `ingress_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let ip =
        F::parse(packet).ok().filter(|ip| tcp_reset::is_due(ip) && ip.source != ip.destination);
    let ip = ip.ok_or(Reason::TcMalformed)?;
    let service = service_of(&ip, tables).ok_or(Reason::NotReady)?;
    let cookies = tables.cookies(service).ok_or(Reason::NotReady)?;
    let SynAck { header, options } =
        SynAck::of(packet, &ip, (cookies, tables.milliseconds()), tables);
    if !segment::reply_with(packet, &ip, header, &options) {
        return Err(Reason::TcRefused);
    }
    tables.count_cookie(service, Cookies::SENT);
    tables.count_service(service, add);
    let config = tables.config().ok_or(Reason::NotReady)?;
    let verdict = Verdict::neighbour(uplink_to::<F, _>(packet, config));
    Ok((by_cached_hop::<F, _, _>(packet, verdict, config, tables), Reason::TcCookie))
}
