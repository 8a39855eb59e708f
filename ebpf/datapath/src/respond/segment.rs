//! TCP segments that the programs write themselves, over the segment that they answer.

use crate::{
    Skb,
    wire::bytes::{put, take},
    wire::checksum,
    wire::ip::{Family, Ip, V4, V6},
    wire::layout::{IP, eth, ipv4, ipv6, tcp},
    wire::packet::{Frame, Packet},
    wire::protocol::{Protocol, TCP, both_ports},
};

/// Bytes of a TCP header without options.
pub(crate) const HEADER: u32 = 20;
/// Hops that a segment may go.
const HOPS: u32 = 64;
/// The receive window. Nothing is kept, so it never shrinks.
pub(crate) const WINDOW: u16 = 0xffff;
/// Where data begins in a frame with IPv4, and with IPv6.
const DATA: [usize; 2] = [V4::TRANSPORT + tcp::LEN, V6::TRANSPORT + tcp::LEN];

/// What a TCP header says besides its ports.
#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub sequence: u32,
    pub acknowledged: u32,
    pub flags: u8,
}

/// The rest of a header that has options.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub window: u16,
    /// So many of the first bytes of its [`Data`] are options.
    pub options: u32,
}

/// What follows the first 20 bytes of a segment.
#[repr(C)]
pub(crate) struct Data<const BYTES: usize> {
    bytes: [u8; BYTES],
    /// Of its 16-bit words.
    sum: u64,
}

/// A segment has none.
pub(crate) const NO_DATA: Data<0> = Data::of([]);

impl<const BYTES: usize> Data<BYTES> {
    /// For constants: a program could not run the loop.
    pub(crate) const fn of(bytes: [u8; BYTES]) -> Self {
        let (mut sum, mut at) = (0, 0);
        while at < BYTES {
            sum += (bytes[at] as u64) << if at % 2 == 0 { 8 } else { 0 };
            at += 1;
        }
        Self { bytes, sum }
    }

    /// These words in network order, and zeros behind them.
    #[inline(always)]
    pub(crate) fn of_words<const N: usize>(words: [u32; N]) -> Self {
        let mut data = Self { bytes: [0; BYTES], sum: 0 };
        let word = |at: usize| words.get(at).copied().unwrap_or(0);
        // In aligned pairs. The compiler would join any two constant words, and the verifier
        // refuses a misaligned store to the stack.
        let (pairs, last) = data.bytes.as_chunks_mut::<8>();
        for (at, pair) in pairs.iter_mut().enumerate() {
            *pair = (u64::from(word(2 * at)) << 32 | u64::from(word(2 * at + 1))).to_be_bytes();
        }
        if let Some(last) = last.first_chunk_mut() {
            *last = word(BYTES / 8 * 2).to_be_bytes();
        }
        data.sum = words.iter().copied().map(u64::from).sum();
        data
    }
}

/// A segment's header and its length in bytes; 0 where the packet is too short.
#[inline(always)]
pub(crate) fn read<F: Family, P: Packet>(packet: &P) -> (Header, u32) {
    let header = packet.bytes(F::TRANSPORT).map_or_else(Header::default, header_of);
    (header, F::tcp_header(packet))
}

/// A segment's window, unscaled.
#[inline(always)]
pub(crate) fn window<F: Family, P: Packet>(packet: &P) -> u16 {
    packet.bytes(F::TRANSPORT + tcp::WINDOW).map_or(0, |it| u16::from_be_bytes(*it))
}

#[inline(always)]
fn header_of(bytes: &[u8; tcp::LEN]) -> Header {
    let word = |at| u32::from_be_bytes(take(bytes, at));
    Header {
        sequence: word(tcp::SEQUENCE),
        acknowledged: word(tcp::ACKNOWLEDGED),
        flags: bytes[tcp::FLAGS],
    }
}

/// Replaces a segment by one to its sender, but for the MACs; false when the kernel refuses.
#[inline(always)]
pub(crate) fn reply<F: Family, P: Skb, const BYTES: usize>(
    packet: &mut P,
    ip: &Ip<F>,
    header: Header,
    data: &Data<BYTES>,
) -> bool {
    reply_with(packet, ip, (header, Shape { window: WINDOW, options: 0 }), data)
}

/// Replaces a segment by one without data to the same receiver; false when the kernel refuses.
#[inline(always)]
pub(crate) fn replace<F: Family, P: Skb>(packet: &mut P, ip: &Ip<F>, header: Header) -> bool {
    reply(packet, &ip.reversed(), header, &NO_DATA) && F::swap_addresses(packet)
}

/// Turns a segment into a reset to its sender, but for the MACs; false when the kernel refuses.
#[inline(always)]
pub(crate) fn reset_sender<F: Family, P: Skb>(packet: &mut P, ip: &Ip<F>, header: Header) -> bool {
    reply(packet, ip, header, &NO_DATA)
        || overwrite(packet, &ip.reversed(), header) && F::swap_addresses(packet)
}

/// Gives a segment the ports of `ip` and another header, and keeps its options and data.
///
/// The kernel cannot shorten a packet that is still marked as encapsulated. A veth and some NICs
/// leave that mark on what this node has decapsulated itself. TCP ignores the data of a reset.
#[inline(always)]
pub(crate) fn overwrite<F: Family, P: Skb>(packet: &mut P, ip: &Ip<F>, header: Header) -> bool {
    let Some(bytes) = packet.bytes_mut::<{ tcp::LEN }>(F::TRANSPORT) else { return false };
    let sum = |it: Header| u64::from(it.sequence) + u64::from(it.acknowledged);
    let sum = |it: Header| checksum::wrap(sum(it) + u64::from(it.flags));
    let old = sum(header_of(bytes));
    // Both orders of the ports have the same sum.
    put(bytes, 0, both_ports(ip.source_port, ip.destination_port).to_be_bytes());
    put(bytes, tcp::SEQUENCE, header.sequence.to_be_bytes());
    put(bytes, tcp::ACKNOWLEDGED, header.acknowledged.to_be_bytes());
    put(bytes, tcp::FLAGS, [header.flags]);
    packet.replace_port_sum::<F>(Protocol::Tcp, old, sum(header))
}

/// A [`reply`] with a window and options.
#[inline(always)]
pub(crate) fn reply_with<F: Family, P: Skb, const BYTES: usize>(
    packet: &mut P,
    ip: &Ip<F>,
    header: (Header, Shape),
    data: &Data<BYTES>,
) -> bool {
    let Parts { length, words, sum, pseudo } = Parts::of(ip, header, data);
    packet.resize(eth::BYTES + F::HEADER + length)
        && write_headers(packet, ip, length, words)
        && (BYTES == 0 || packet.store(eth::BYTES + F::HEADER + HEADER, &data.bytes))
        // From zero, and in two steps: where the NIC is to finish the checksum, the kernel takes
        // only the pseudo header's sum. A program cannot ask whether that is so.
        && packet.replace_address_sum::<F>(Protocol::Tcp, pseudo)
        && packet.replace_port_sum::<F>(Protocol::Tcp, 0, sum)
}

/// The same in XDP, where every checksum is complete.
#[inline(always)]
pub(crate) fn reply_in_xdp<F: Family, P: Frame, const BYTES: usize>(
    packet: &mut P,
    ip: &Ip<F>,
    header: (Header, Shape),
    data: &Data<BYTES>,
) -> Option<()> {
    let Parts { length, words, sum, pseudo } = Parts::of(ip, header, data);
    packet.set_length(eth::BYTES + F::HEADER + length).then_some(())?;
    write_headers(packet, ip, length, words).then_some(())?;
    *packet.bytes_mut(F::TRANSPORT + tcp::LEN)? = data.bytes;
    let all = checksum::wrap(u64::from(pseudo) + u64::from(sum.to_be()));
    *packet.bytes_mut(F::TRANSPORT + tcp::CHECKSUM)? = (!checksum::fold(all)).to_ne_bytes();
    Some(())
}

/// A reply's TCP header and its sums.
struct Parts {
    /// Bytes of the segment.
    length: u32,
    /// The header up to its checksum.
    words: [u32; 4],
    /// Of the segment's words, in network order.
    sum: u32,
    /// Of the pseudo header, as it lies in memory.
    pseudo: u32,
}

impl Parts {
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "the data is short")]
    fn of<F: Family, const BYTES: usize>(
        ip: &Ip<F>,
        (header, Shape { window, options }): (Header, Shape),
        data: &Data<BYTES>,
    ) -> Self {
        let length = HEADER + BYTES as u32;
        let words = [
            both_ports(ip.destination_port, ip.source_port),
            header.sequence,
            header.acknowledged,
            ((HEADER + options) / 4) << 28 | u32::from(header.flags) << 16 | u32::from(window),
        ];
        let sum = words.iter().fold(data.sum, |sum, word| sum + u64::from(*word));
        let of = |address| u64::from(F::difference(F::Bits::default(), address));
        let rest = u64::from((u32::from(TCP) + length).to_be());
        let pseudo = checksum::wrap(of(ip.source) + of(ip.destination) + rest);
        Self { length, words, sum: checksum::wrap(sum), pseudo }
    }
}

/// Writes IP's and TCP's header, the latter with a checksum of zero.
///
/// * `length` - bytes of the segment.
#[inline(always)]
fn write_headers<F: Family, P: Packet>(
    packet: &mut P,
    ip: &Ip<F>,
    length: u32,
    tcp: [u32; 4],
) -> bool {
    if F::NUMBER == V4::NUMBER {
        let Some(head) = packet.head_mut::<{ DATA[0] }>() else { return false };
        let [one, other] = [ip.source, ip.destination].map(|end| V4::narrow(&F::wide(end)));
        // Not to be fragmented, so it needs no identification.
        let words =
            [0x4500_0000 | (V4::HEADER + length), 0x4000, HOPS << 24 | u32::from(TCP) << 16];
        let sum = checksum::of_header([words[0], words[1], words[2], one, other]);
        put(head, IP + ipv4::VERSION, words[0].to_be_bytes());
        put(head, IP + ipv4::ID, words[1].to_be_bytes());
        put(head, IP + ipv4::TTL, (words[2] | u32::from(sum)).to_be_bytes());
        put_tcp(head, tcp);
    } else {
        let Some(head) = packet.head_mut::<{ DATA[1] }>() else { return false };
        put(head, IP + ipv6::VERSION, 0x6000_0000_u32.to_be_bytes());
        put(head, IP + ipv6::LENGTH, (length << 16 | u32::from(TCP) << 8 | HOPS).to_be_bytes());
        put_tcp(head, tcp);
    }
    F::swap_addresses(packet)
}

/// Writes the header that these bytes end in.
#[inline(always)]
fn put_tcp<const N: usize>(head: &mut [u8; N], [ports, sequence, acknowledged, flags]: [u32; 4]) {
    put(head, N - tcp::LEN, ports.to_be_bytes());
    put(head, N - tcp::LEN + tcp::SEQUENCE, sequence.to_be_bytes());
    put(head, N - tcp::LEN + tcp::ACKNOWLEDGED, acknowledged.to_be_bytes());
    put(head, N - tcp::LEN + tcp::DATA_OFFSET, flags.to_be_bytes());
    put(head, N - tcp::LEN + tcp::CHECKSUM, [0; 4]);
}
