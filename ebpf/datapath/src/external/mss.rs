//! MSS clamping. A server knows nothing of the tunnel, which its flow may take at any time.

use crate::{Rewritable, wire::ip::Family, wire::layout::eth, wire::protocol::Protocol};

const TCP_HEADER: u32 = 20;
/// Options that are read. Every common stack puts the MSS first.
const OPTIONS: usize = 8;
const END: u8 = 0;
const NO_OPERATION: u8 = 1;
const MSS: u8 = 2;

/// Lowers the MSS of a SYN or SYN-ACK; false when the kernel refuses.
///
/// * `segment` - the largest IP payload.
#[inline(always)]
pub(crate) fn clamp<F: Family, P: Rewritable>(packet: &mut P, segment: u32) -> bool {
    let (start, limit) = (eth::BYTES + F::HEADER, segment.saturating_sub(TCP_HEADER));
    let (mut at, end) = (start + TCP_HEADER, start + F::tcp_header(packet));
    let mut option = packet.word(at);
    for _ in 1..OPTIONS {
        match option.to_be_bytes() {
            [END | MSS, ..] => break,
            [NO_OPERATION, ..] => at += 1,
            [_, length, ..] => at += u32::from(length),
        }
        option = packet.word(at);
    }
    if at + 4 > end || option >> 16 != u32::from(MSS) << 8 | 4 || option & 0xffff <= limit {
        return true;
    }
    let clamped = option & !0xffff | limit;
    // At an odd offset, each byte is in the other half of its word.
    let shift = 8 * (at & 1);
    packet.store(at, &clamped.to_be_bytes())
        && packet.replace_port_sum::<F>(
            Protocol::Tcp,
            option.rotate_left(shift),
            clamped.rotate_left(shift),
        )
}
