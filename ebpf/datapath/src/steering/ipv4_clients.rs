//! Leads IPv4 clients to a server that listens only on its hostname, or only on IPv6.
//!
//! Neither translation has state: a response is known by its addresses.

use super::{NO_MTU, Receiver, Sockets, verdict};
use crate::{
    Rewritable, Side, Verdict,
    abi::Address,
    external::translate::translate,
    nat::rewrite::rewrite,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family as _, Ip, V4, V6, mapped, unmapped},
    wire::packet::ethertype,
};

/// The first 96 bits of the address that an IPv6 server sees. The rest is the client's own.
const EMBEDDED: u128 = 0xfd73_686f_616c_0046 << 64;

/// The addresses of one task. They are constants of its programs.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskAddresses {
    /// Its IPv6 address on the ingress network, or zero if no server listens only there.
    pub ipv6: Address,
    /// Its IPv4 address there, in host order.
    pub ipv4: u32,
    /// The overlay address at which a server listens, in host order, or zero.
    pub hostname: u32,
}

const _: () = assert!(size_of::<TaskAddresses>() == 24);

/// Returns the address that an IPv6 server sees for an IPv4 client, which is in host order.
#[inline(always)]
#[must_use]
pub const fn embedded(client: u32) -> Address {
    (EMBEDDED | client as u128).to_be_bytes()
}

/// Translates an incoming IPv4 packet, if its socket is at another of the task's addresses.
#[inline(always)]
pub fn steer_in_tc<P: Rewritable, T: Sockets>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Verdict {
    if ethertype(packet) != ETHERTYPE_IPV4 {
        return Verdict::PASS;
    }
    packet.reach(V4::QUOTED);
    match V4::parse(packet) {
        Ok(ip) => steer(packet, &ip, own, task),
        // The server needs the errors about its packets to find the path MTU.
        Err(_) => match V4::quoted(packet) {
            Some(sent) => steer(packet, &sent.reversed(), own, task),
            None => Verdict::PASS,
        },
    }
}

#[inline(always)]
fn steer<P: Rewritable, T: Sockets>(
    packet: &mut P,
    ip: &Ip<V4>,
    own: &TaskAddresses,
    task: &T,
) -> Verdict {
    let (client, ports) = (V4::wide(ip.source), ip.ports());
    let at = |address| task.receiver::<V4>(ip.protocol, [&client, &V4::wide(address)], ports);
    let as_it_is = at(ip.destination);
    if as_it_is == Receiver::Connection {
        return Verdict::PASS;
    }
    if own.hostname != 0 && at(own.hostname) > as_it_is {
        let is_written = rewrite(packet, ip, Side::Client, own.hostname, ports);
        return if is_written { Verdict::PASS } else { Verdict::DROP };
    }
    let ends = [&embedded(ip.source), &own.ipv6];
    if has_ipv6(own) && ip.is_plain && task.receiver::<V6>(ip.protocol, ends, ports) > as_it_is {
        return verdict(translate(packet, ip, (ends, ports), NO_MTU));
    }
    Verdict::PASS
}

/// Gives an outgoing packet the addresses that its client knows.
#[inline(always)]
pub fn steer_out_tc<P: Rewritable>(packet: &mut P, own: &TaskAddresses) -> Verdict {
    match ethertype(packet) {
        ETHERTYPE_IPV4 if own.hostname != 0 => {
            let Ok(ip) = V4::parse(packet) else { return Verdict::PASS };
            let is_done =
                ip.source != own.hostname || rewrite(packet, &ip, Side::Task, own.ipv4, ip.ports());
            if is_done { Verdict::PASS } else { Verdict::DROP }
        }
        ETHERTYPE_IPV6 if has_ipv6(own) => {
            let Some([_, to]) = V6::addresses(packet) else { return Verdict::PASS };
            let client = unmapped(&V6::wide(to));
            if to != V6::narrow(&embedded(u32::from_be_bytes(client))) {
                return Verdict::PASS;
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
const fn has_ipv6(own: &TaskAddresses) -> bool {
    own.ipv6[0] != 0
}
