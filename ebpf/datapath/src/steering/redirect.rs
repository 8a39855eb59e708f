//! Leads clients to a server that listens only on its hostname, and IPv4 clients to one on IPv6.
//!
//! Neither translation has state: a response is known by its addresses.

use super::{NO_MTU, Receiver, Sockets, TaskAddresses, verdict};
use crate::{
    Rewritable, Side, Verdict,
    abi::Address,
    external::translate::translate,
    nat::rewrite::rewrite,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6, mapped, unmapped},
    wire::packet::ethertype,
};

/// The first 96 bits of the address that an IPv6 server sees: RFC 2765's `::ffff:0:0:0/96`.
/// Programs trust a unique local prefix as internal, and `64:ff9b::/96` may lead to a real gateway.
const EMBEDDED: u128 = 0xffff << 48;

/// Returns the address that an IPv6 server sees for an IPv4 client, which is in host order.
#[inline(always)]
#[must_use]
pub const fn embedded(client: u32) -> Address {
    (EMBEDDED | client as u128).to_be_bytes()
}

/// Translates an incoming packet, if its socket is at another of the task's addresses.
#[inline(always)]
pub fn steer_in_tc<P: Rewritable, T: Sockets>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Verdict {
    let steered = match ethertype(packet) {
        ETHERTYPE_IPV4 => of_ipv4(packet, own, task),
        ETHERTYPE_IPV6 if is_set(&own.hostname6) => of_ipv6(packet, own, task),
        _ => None,
    };
    steered.unwrap_or(Verdict::PASS)
}

#[inline(always)]
fn of_ipv4<P: Rewritable, T: Sockets>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Option<Verdict> {
    let (ip, as_it_is) = unsettled::<V4, _, _>(packet, task)?;
    if own.hostname != 0 && receiver_at(&ip, own.hostname, task) > as_it_is {
        return Some(rewritten(packet, &ip, Side::Client, own.hostname));
    }
    let client = embedded(ip.source);
    let is_better = |address: &Address| {
        is_set(address)
            && task.receiver::<V6>(ip.protocol, [&client, address], ip.ports()) > as_it_is
    };
    let server = match () {
        () if !ip.is_plain => return None,
        () if is_better(&own.ipv6) => own.ipv6,
        () if is_better(&own.hostname6) => own.hostname6,
        () => return None,
    };
    Some(verdict(translate(packet, &ip, ([&client, &server], ip.ports()), NO_MTU)))
}

#[inline(always)]
fn of_ipv6<P: Rewritable, T: Sockets>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Option<Verdict> {
    let (ip, as_it_is) = unsettled::<V6, _, _>(packet, task)?;
    let hostname = V6::narrow(&own.hostname6);
    (receiver_at(&ip, hostname, task) > as_it_is)
        .then(|| rewritten(packet, &ip, Side::Client, hostname))
}

/// Returns a client's packet and its socket, unless that is a connection.
#[inline(always)]
fn unsettled<F: Family, P: Rewritable, T: Sockets>(
    packet: &mut P,
    task: &T,
) -> Option<(Ip<F>, Receiver)> {
    packet.reach(F::QUOTED);
    let ip = match F::parse(packet) {
        Ok(ip) => ip,
        // The server needs the errors about its packets to find the path MTU.
        Err(_) => F::quoted(packet)?.reversed(),
    };
    let as_it_is = receiver_at(&ip, ip.destination, task);
    (as_it_is != Receiver::Connection).then_some((ip, as_it_is))
}

#[inline(always)]
fn receiver_at<F: Family, T: Sockets>(ip: &Ip<F>, address: F::Bits, task: &T) -> Receiver {
    task.receiver::<F>(ip.protocol, [&F::wide(ip.source), &F::wide(address)], ip.ports())
}

/// Gives an outgoing packet the addresses that its client knows.
#[inline(always)]
pub fn steer_out_tc<P: Rewritable>(packet: &mut P, own: &TaskAddresses) -> Verdict {
    match ethertype(packet) {
        ETHERTYPE_IPV4 if own.hostname != 0 => {
            from_hostname::<V4, _>(packet, own.hostname, own.ipv4)
        }
        ETHERTYPE_IPV6 if is_set(&own.ipv6) => {
            let Some([_, to]) = V6::addresses(packet) else { return Verdict::PASS };
            let client = unmapped(&V6::wide(to));
            if to != V6::narrow(&embedded(u32::from_be_bytes(client))) {
                let (hostname, own) = (V6::narrow(&own.hostname6), V6::narrow(&own.ipv6));
                return from_hostname::<V6, _>(packet, hostname, own);
            }
            // Fragments and ICMP have no translation, and must not leave as the task's egress.
            let Ok(ip) = V6::parse(packet) else { return Verdict::DROP };
            let ends = [&V4::wide(own.ipv4), &mapped(client)];
            verdict(translate(packet, &ip, (ends, ip.ports()), NO_MTU))
        }
        _ => Verdict::PASS,
    }
}

#[inline(always)]
fn from_hostname<F: Family, P: Rewritable>(
    packet: &mut P,
    hostname: F::Bits,
    own: F::Bits,
) -> Verdict {
    match F::parse(packet) {
        Ok(ip) if ip.source == hostname => rewritten(packet, &ip, Side::Task, own),
        _ => Verdict::PASS,
    }
}

#[inline(always)]
fn rewritten<F: Family, P: Rewritable>(
    packet: &mut P,
    ip: &Ip<F>,
    side: Side,
    address: F::Bits,
) -> Verdict {
    if rewrite(packet, ip, side, address, ip.ports()) { Verdict::PASS } else { Verdict::DROP }
}

/// No address of a network begins with a zero byte.
#[inline(always)]
const fn is_set(address: &Address) -> bool {
    address[0] != 0
}
