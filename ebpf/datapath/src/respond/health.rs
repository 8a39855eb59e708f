//! The health endpoint: a TCP server without state that responds `200 OK` to anything.
//!
//! The client carries the state, in the number that it acknowledges. The endpoint's first byte has
//! the number of the client's first byte, shifted left by [`PROGRESS_BITS`]. So each segment tells
//! how much the client has sent, and in the low bits how much it has received.
//!
//! The response always has the same sequence numbers, so a client's TCP delivers it once, however
//! often it is sent. No request is acknowledged without it, so a client whose response was lost
//! retransmits, and gets it again.

use crate::{
    Reason, Skb, Verdict,
    abi::Config,
    respond::segment::{self, Data, Header, NO_DATA},
    tunnel::exit::uplink_to,
    wire::bytes::mac_words,
    wire::ip::{Family, Ip},
    wire::packet::{LOOPBACK, macs},
    wire::protocol::{ACK, FIN, PSH, RST, SYN, begins},
};

/// What any request gets. A frame with it is at most 56 bytes longer than the request's.
const RESPONSE: Data<57> =
    Data::of(*b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
/// Bits that count the response and its FIN: enough for 62 bytes.
const PROGRESS_BITS: u32 = 6;
/// A segment that would follow more bytes of a request than these is of another connection.
const REQUEST_MAX: u32 = 1 << 20;

/// Turns a segment for the endpoint into the one that answers it.
#[inline(always)]
pub(crate) fn answer<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    config: &Config,
) -> (Verdict, Reason) {
    let is_local = macs(packet).is_some_and(|[to, _]| mac_words(&to) == LOOPBACK);
    // No wire leads to or from the loopback's addresses.
    if !is_local && (F::is_host_local(ip.source) || F::is_host_local(ip.destination)) {
        return (Verdict::PASS, Reason::TcForeign);
    }
    let (Header { sequence, acknowledged, flags }, header) = segment::read::<F, _>(packet);
    if header < segment::HEADER || ip.length < F::HEADER + header {
        return (Verdict::DROP, Reason::TcMalformed);
    }
    // A FIN counts as one more byte.
    let (data, fin) = (ip.length - F::HEADER - header, u32::from(flags & FIN));
    let is_written = if begins(flags) {
        let first = sequence.wrapping_add(1);
        let sequence = (first << PROGRESS_BITS).wrapping_sub(1);
        segment::reply(
            packet,
            ip,
            Header { sequence, acknowledged: first, flags: SYN | ACK },
            &NO_DATA,
        )
    } else if flags & RST != 0 || flags & SYN == 0 && data + fin == 0 {
        return (Verdict::CONSUME, Reason::TcHealthConsumed);
    } else {
        let received = acknowledged & ((1 << PROGRESS_BITS) - 1);
        let sent = sequence.wrapping_sub(acknowledged >> PROGRESS_BITS) & u32::MAX >> PROGRESS_BITS;
        if flags & (SYN | ACK) != ACK || sent > REQUEST_MAX {
            return (Verdict::PASS, Reason::TcHealthStray);
        }
        let end = sequence.wrapping_add(data + fin);
        let with = |flags| Header { sequence: acknowledged, acknowledged: end, flags };
        if received == 0 && sent + data != 0 {
            segment::reply(packet, ip, with(PSH | FIN | ACK), &RESPONSE)
        } else {
            // A client that closes without a request still waits for the endpoint's FIN.
            segment::reply(packet, ip, with(if received == 0 { FIN | ACK } else { ACK }), &NO_DATA)
        }
    };
    if !is_written {
        return (Verdict::DROP, Reason::TcRefused);
    }
    // Through the loopback once more: the client may be a task, which `host_tc` finds.
    let way = match is_local {
        true => Verdict::HOST,
        false => Verdict::neighbour(uplink_to::<F, _>(packet, config)),
    };
    (way, Reason::TcHealthAnswered)
}
