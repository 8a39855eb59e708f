//! The header of the PROXY protocol, version 2, as a segment of its own.
//!
//! Source: Tarreau, "The PROXY protocol, versions 1 & 2", section 2.2.

use super::{SpliceTables, edit::replace};
use crate::{
    Reason, Skb,
    abi::{Address, FlowKey, Splice},
    respond::segment::{Data, Header, Shape},
    wire::bytes::take,
    wire::ip::Family,
    wire::options::Stamps,
    wire::protocol::{ACK, PSH, both_ports},
};

const SIGNATURE: [u32; 3] = [0x0d0a_0d0a, 0x000d_0a51, 0x5549_540a];
/// The version with the command `PROXY`, the transport, and the length of the addresses and ports.
const TCP_IPV4: u32 = 0x2111_000c;
const TCP_IPV6: u32 = 0x2121_0024;

/// Its length for a client of this family.
#[inline(always)]
pub(super) const fn length<F: Family>() -> u8 {
    if F::IS_IPV6 { 52 } else { 28 }
}

/// Replaces a request by the header. If the server uses SYN cookies of its own, the echoed
/// timestamp holds the connection's options.
#[inline(always)]
pub(super) fn write<F: Family, P: Skb, T: SpliceTables>(
    packet: &mut P,
    (key, splice): (&FlowKey, &Splice),
    tables: &T,
) -> Result<(), Reason> {
    // A connection to the forwarder's own address may have no flow.
    let (server, ports) = match tables.flow(key) {
        Some(flow) => (&flow.frontend, [flow.client_port, flow.frontend_port]),
        None => (&key.task, [key.client_port, key.task_port]),
    };
    let ports = both_ports(u16::from_be(ports[0]), u16::from_be(ports[1]));
    let (sequence, acknowledged) = (splice.header_start(), splice.server_start);
    let shape = Shape { window: splice.window_for_server(splice.window), options: 12 };
    let header = (Header { sequence, acknowledged, flags: PSH | ACK }, shape);
    let [value, echo] = splice.header_stamps;
    let stamps = Stamps { value, echo, at: value | echo };
    let ([a, b, c], [d, e, f]) = (stamps.words(), SIGNATURE);
    let (from, to) = (words(&key.client), words(server));
    if F::IS_IPV6 {
        let ([g, h, i, j], [k, l, m, n]) = (from, to);
        let all = [a, b, c, d, e, f, TCP_IPV6, g, h, i, j, k, l, m, n, ports];
        replace::<F, _, 64>(packet, header, &Data::of_words(all))
    } else {
        let all = [a, b, c, d, e, f, TCP_IPV4, from[3], to[3], ports];
        replace::<F, _, 40>(packet, header, &Data::of_words(all))
    }
}

#[inline(always)]
fn words(address: &Address) -> [u32; 4] {
    let word = |at| u32::from_be_bytes(take(address, at));
    // The middle words would be read in one misaligned load, which the verifier refuses.
    [word(0), core::hint::black_box(word(4)), word(8), word(12)]
}
