//! Changes the numbers in a segment's header, and keeps its checksum right.

use crate::{
    Reason, Skb,
    respond::segment::{self, Data, Header, Shape},
    wire::bytes::{put, take},
    wire::checksum,
    wire::ip::{Family, Ip},
    wire::layout::{icmp, tcp},
    wire::options::Options,
    wire::protocol::Protocol,
};

/// The most edges that the SACK blocks of a segment have.
const EDGES_MAX: u32 = 8;

/// Writes a segment's numbers and its window.
#[inline(always)]
pub(super) fn renumber<F: Family, P: Skb>(
    packet: &mut P,
    [sequence, acknowledged]: [u32; 2],
    window: u16,
) -> Result<(), Reason> {
    let header = packet.bytes_mut::<{ tcp::CHECKSUM }>(F::TRANSPORT).ok_or(Reason::TaskRefused)?;
    let of = |at, new| u64::from(checksum::difference(u32::from_be_bytes(take(header, at)), new));
    let old_window = u16::from_be_bytes(take(header, tcp::WINDOW));
    let of_window = u64::from(checksum::difference(old_window.into(), window.into()));
    let change = of(tcp::SEQUENCE, sequence) + of(tcp::ACKNOWLEDGED, acknowledged) + of_window;
    put(header, tcp::SEQUENCE, sequence.to_be_bytes());
    put(header, tcp::ACKNOWLEDGED, acknowledged.to_be_bytes());
    put(header, tcp::WINDOW, window.to_be_bytes());
    written(packet.replace_port_sum::<F>(Protocol::Tcp, 0, checksum::wrap(change)))
}

/// Adds to the word at this offset among the options.
#[inline(always)]
pub(super) fn add_to_option<F: Family, P: Skb>(
    packet: &mut P,
    at: u32,
    shift: u32,
) -> Result<(), Reason> {
    // A malformed option must not reach into the data.
    if segment::HEADER + at + 4 > F::tcp_header(packet) {
        return Err(Reason::SpliceUnexpected);
    }
    let at = Options::start::<F>() + at;
    let old = packet.word(at);
    // At an odd offset, each byte is in the other half of its word.
    let (new, turn) = (old.wrapping_add(shift), 8 * (at & 1));
    let (from, to) = (old.rotate_left(turn), new.rotate_left(turn));
    written(packet.store(at, &new.to_be_bytes()))?;
    written(packet.replace_port_sum::<F>(Protocol::Tcp, from, to))
}

/// Adds to all edges of a segment's SACK blocks.
#[inline(always)]
pub(super) fn add_to_edges<F: Family, P: Skb>(
    packet: &mut P,
    options: &Options,
    shift: u32,
) -> Result<(), Reason> {
    for edge in 0..EDGES_MAX {
        if edge >= options.edges {
            break;
        }
        add_to_option::<F, _>(packet, options.edges_at + 4 * edge, shift)?;
    }
    Ok(())
}

/// Adds to the sequence number that an ICMP error quotes. Its receiver would ignore it otherwise.
#[inline(always)]
pub(super) fn add_to_quote<F: Family, P: Skb>(packet: &mut P, shift: u32) -> Option<()> {
    let quoted = packet.bytes_mut::<4>(F::QUOTED as usize - 4)?;
    let old = *quoted;
    *quoted = u32::from_be_bytes(old).wrapping_add(shift).to_be_bytes();
    let difference = checksum::difference(u32::from_ne_bytes(old), u32::from_ne_bytes(*quoted));
    let sum = packet.bytes_mut(F::TRANSPORT + icmp::CHECKSUM)?;
    *sum = checksum::grow(u16::from_ne_bytes(*sum), difference).to_ne_bytes();
    Some(())
}

/// Replaces a segment by another in the same direction.
#[inline(always)]
pub(super) fn replace<F: Family, P: Skb, const BYTES: usize>(
    packet: &mut P,
    header: (Header, Shape),
    data: &Data<BYTES>,
) -> Result<(), Reason> {
    written(F::swap_addresses(packet))?;
    let ip = F::parse(packet).map_err(|_| Reason::TaskRefused)?;
    let ip = Ip { source_port: ip.destination_port, destination_port: ip.source_port, ..ip };
    written(segment::reply_with(packet, &ip, header, data))
}

/// Makes a segment come from its receiver, so that [`replace`] answers it.
#[inline(always)]
pub(super) fn turn_around<F: Family, P: Skb>(packet: &mut P) -> Result<(), Reason> {
    let ports = packet.bytes_mut(F::TRANSPORT).ok_or(Reason::TaskRefused)?;
    *ports = u32::from_ne_bytes(*ports).rotate_left(16).to_ne_bytes();
    written(F::swap_addresses(packet))
}

#[inline(always)]
fn written(is_written: bool) -> Result<(), Reason> {
    if is_written { Ok(()) } else { Err(Reason::TaskRefused) }
}
