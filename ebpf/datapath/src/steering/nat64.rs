//! Gives the IPv6 clients of an IPv4 server pseudo addresses in 240.0.0.0/5, which is reserved.
//!
//! A pseudo address is a keyed hash of the real one, so only responses need state. An LRU map has
//! that for handshakes and datagrams. With the first packet after its handshake, a TCP connection
//! gets a copy in its socket, where no flood can evict it.

use super::{NO_MTU, Receiver, Sockets, TaskAddresses, verdict};
use crate::{
    Rewritable, Verdict,
    abi::Address,
    external::translate::translate,
    hash::{halves, last, round},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family as _, V4, V6, unmapped},
    wire::layout::eth,
    wire::packet::ethertype,
    wire::protocol::Protocol,
};

/// The first pseudo address.
const PSEUDO: u32 = 0xf000_0000;
/// The length of their prefix.
const PREFIX: u32 = 5;
/// The longest TCP header, which has the MSS option somewhere.
const TCP_MAX: u32 = 60;

/// A flow as the server sees it, in network order. It begins as the tuple of a socket lookup does.
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PseudoFlow {
    /// The client's pseudo address.
    pub client: u32,
    /// The task's IPv4 address.
    pub task: u32,
    /// The client's port and the task's.
    pub ports: u32,
    /// The number of the protocol.
    pub protocol: u32,
}

/// The IPv6 addresses of a [`PseudoFlow`].
#[repr(C, align(8))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RealEnds {
    /// The client's.
    pub client: Address,
    /// The task's.
    pub task: Address,
}

/// What the tasks of a node know of their IPv6 clients. It outlives the daemon.
pub trait Clients {
    /// The key of the hash. Without it, a client could choose another's pseudo address.
    fn secret(&self) -> u64;

    /// Reads the LRU map.
    fn recent(&self, flow: &PseudoFlow) -> Option<&RealEnds>;

    /// Adds a flow to the LRU map, unless it is there.
    fn remember(&self, flow: &PseudoFlow, ends: &RealEnds);

    /// Reads the copy in an established TCP socket, which gets `new` if it has none yet.
    fn of_connection(&self, flow: &PseudoFlow, new: Option<&RealEnds>) -> Option<&RealEnds>;
}

/// Returns a client's pseudo address, in host order.
#[inline(always)]
#[must_use]
pub fn pseudo_address(client: &Address, secret: u64) -> u32 {
    let [high, low] = halves(client);
    let mixed = round(round(high ^ secret, 0) ^ low, 1);
    PSEUDO | last(round(mixed ^ secret.rotate_left(32), 0), 1) >> PREFIX
}

/// Translates an incoming IPv6 packet to IPv4, if it has a better socket there.
#[inline(always)]
pub fn nat64_in_tc<P: Rewritable, T: Sockets + Clients>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Verdict {
    if ethertype(packet) != ETHERTYPE_IPV6 {
        return Verdict::PASS;
    }
    packet.reach(eth::BYTES + V6::HEADER + TCP_MAX);
    let Ok(ip) = V6::parse(packet) else { return Verdict::PASS };
    let real = RealEnds { client: V6::wide(ip.source), task: V6::wide(ip.destination) };
    let as_it_is = task.receiver::<V6>(ip.protocol, [&real.client, &real.task], ip.ports());
    if as_it_is == Receiver::Connection {
        return Verdict::PASS;
    }
    // A task's IPv6 address ends in its IPv4 address.
    let ends =
        [pseudo_address(&real.client, task.secret()), u32::from_be_bytes(unmapped(&real.task))];
    let wide = [&V4::wide(ends[0]), &V4::wide(ends[1])];
    let is_better =
        |server| task.receiver::<V4>(ip.protocol, [wide[0], server], ip.ports()) > as_it_is;
    // `steer_in_tc` comes next, and leads the packet to the hostname.
    if !(is_better(wide[1]) || own.hostname != 0 && is_better(&V4::wide(own.hostname))) {
        return Verdict::PASS;
    }
    let flow = pseudo_flow(ip.protocol, ends, ip.ports());
    if task.recent(&flow).is_none() {
        task.remember(&flow, &real);
    }
    // Two clients may have one pseudo address and port. The later one must not reach the socket.
    let is_own = |it: &RealEnds| V6::narrow(&it.client) == ip.source;
    if !real_ends(&flow, ip.protocol, own, task).is_some_and(is_own) {
        return Verdict::DROP;
    }
    verdict(translate(packet, &ip, (wide, ip.ports()), NO_MTU))
}

/// Translates an outgoing packet for a pseudo address back to IPv6.
#[inline(always)]
pub fn nat64_out_tc<P: Rewritable, T: Clients>(
    packet: &mut P,
    own: &TaskAddresses,
    task: &T,
) -> Verdict {
    let is_pseudo = |[_, to]: [u32; 2]| (to ^ PSEUDO) >> (32 - PREFIX) == 0;
    if ethertype(packet) != ETHERTYPE_IPV4 || !V4::addresses(packet).is_some_and(is_pseudo) {
        return Verdict::PASS;
    }
    // Fragments and ICMP have no translation, and must not leave as the task's egress.
    let Ok(ip) = V4::parse(packet) else { return Verdict::DROP };
    let flow = pseudo_flow(ip.protocol, [ip.destination, ip.source], ip.reversed().ports());
    // Some private networks really use these addresses.
    let Some(&real) = real_ends(&flow, ip.protocol, own, task) else { return Verdict::PASS };
    verdict(translate(packet, &ip, ([&real.task, &real.client], ip.ports()), NO_MTU))
}

#[inline(always)]
const fn pseudo_flow(protocol: Protocol, [client, task]: [u32; 2], ports: u32) -> PseudoFlow {
    let protocol = protocol.number() as u32;
    PseudoFlow { client: client.to_be(), task: task.to_be(), ports: ports.to_be(), protocol }
}

/// A connection's own copy goes before the LRU map, where another client may have its place by now.
#[inline(always)]
fn real_ends<'t, T: Clients>(
    flow: &PseudoFlow,
    protocol: Protocol,
    own: &TaskAddresses,
    task: &'t T,
) -> Option<&'t RealEnds> {
    let recent = task.recent(flow);
    if protocol != Protocol::Tcp {
        return recent;
    }
    let mut stored = task.of_connection(flow, recent);
    if stored.is_none() && own.hostname != 0 {
        stored = task.of_connection(&PseudoFlow { task: own.hostname.to_be(), ..*flow }, recent);
    }
    stored.or(recent)
}
