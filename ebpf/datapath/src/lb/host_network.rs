//! Screened ports of tasks on the host network.
//!
//! Behind other published ports the host has no listener, so what the programs do not serve can be
//! left to its stack. Here that would bypass the filters.

use crate::{
    Skb,
    abi::{Address, Frontend},
    lb::LbTables,
    wire::bytes::take,
    wire::ip::Family,
    wire::layout::{IP, eth, ipv4, ipv6},
    wire::protocol::{Protocol, frontend_index},
};

/// IPv6 headers that are followed to find a port. RFC 8200, section 4.1, recommends fewer.
const HEADERS_MAX: usize = 8;

/// Whether a task may listen at this address. That includes addresses that serve no other
/// frontend, and those in `fe80::/64`, which the tables lack.
///
/// * `own` - what the tables have for it.
#[inline(always)]
pub(crate) fn is_local(address: &Address, own: Option<u32>) -> bool {
    // By words: for one byte, the compiler would keep all sixteen apart on the stack.
    own.is_some() || u128::from_le_bytes(*address) << 64 == 0x80fe << 64
}

/// Whether a packet with IP options or extension headers may be for such a port.
#[inline(never)] // rare
pub(crate) fn evades_screening<F: Family, P: Skb, T: LbTables>(packet: &P, tables: &T) -> bool {
    may_have_screened_port::<F, _, _>(packet, tables)
        && F::addresses(packet)
            .is_some_and(|[_, to]| is_local(&F::wide(to), tables.own_address(&F::wide(to))))
}

#[inline(always)]
fn may_have_screened_port<F: Family, P: Skb, T: LbTables>(packet: &P, tables: &T) -> bool {
    let Some(head) = packet.head::<{ IP + ipv4::CHECKSUM }>() else { return false };
    if F::VERSION == 4 {
        let is_first = u16::from_be_bytes(take(head, IP + ipv4::FRAGMENT)) & ipv4::OFFSET_BITS == 0;
        let (protocol, at) =
            (head[IP + ipv4::PROTOCOL], eth::BYTES + 4 * u32::from(head[IP + ipv4::VERSION] & 0xf));
        return is_first && is_screened(protocol, packet.word(at), tables);
    }
    let (mut next, mut at) = (head[IP + ipv6::NEXT_HEADER], eth::BYTES + F::HEADER);
    for _ in 0..HEADERS_MAX {
        let word = packet.word(at);
        at += match next {
            ipv6::HOP_BY_HOP | ipv6::ROUTING | ipv6::OPTIONS => 8 + 8 * (word >> 16 & 0xff),
            // A first fragment.
            ipv6::FRAGMENT if word & 0xfff8 == 0 => 8,
            _ => return is_screened(next, word, tables),
        };
        next = word.to_be_bytes()[0];
    }
    true
}

/// * `ports` - the first word of the transport header.
#[inline(always)]
fn is_screened<T: LbTables>(protocol: u8, ports: u32, tables: &T) -> bool {
    let Some(protocol) = Protocol::of(protocol) else { return false };
    let index = frontend_index(protocol, (ports & 0xffff) as u16);
    tables.frontend(index).is_some_and(Frontend::is_host_network)
}
