//! Reachability probes between nodes: their format, and the kernel's part in them.
//!
//! A probe is a datagram to the VXLAN port, without IP options, and in IPv4 without a UDP checksum.
//! Its payload, most significant bytes first:
//!
//! | Bytes | Holds |
//! | --- | --- |
//! | 12 | [`MAGIC`] |
//! | 1 | 0 in a request, 1 in a response |
//! | 1 | the kind |
//! | 8 | the round |
//! | 2 | with [`KIND_REACHABILITY`], the probed node's number |
//! | 4 | optionally after that, a [digest](super::staleness) of the sender's routes |
//! | 4 | optionally after that, a digest of its checks of external backends |
//!
//! The kernel responds to that kind and consumes the responses, so neither a stopped daemon nor
//! the host's firewall plays a part. Other kinds are the daemons' own, and pass.
//!
//! Inside WireGuard they have [its addresses and port](crate::abi::wireguard_address).

use crate::{
    Reason, Skb, Verdict,
    abi::{ACCEPTS_ONLY_ENCRYPTED, Address, Config, Node},
    respond::{RespondTables, staleness},
    tunnel::exit::uplink_to,
    tunnel::outer::HOPS_AND_UDP,
    wire::bytes::{mac_words, put, take},
    wire::checksum,
    wire::ip::{Family, Ip, V4, V6, is_mapped},
    wire::layout::{IP, eth, ipv4, ipv6},
    wire::packet::{Packet, put_macs},
    wire::protocol::Protocol,
};

/// Source port of requests.
pub const REQUEST_PORT: u16 = 49_152;
/// Source port of responses: to a firewall that lets replies pass, none is to look like a reply.
pub const RESPONSE_PORT: u16 = 49_153;
/// What the payload begins with. As a VXLAN header it is invalid, so no tunnel takes it in.
pub const MAGIC: [u8; 12] = *b"\0\0\0\0\0\0\0\0way?";
/// The kind that the kernel responds to.
pub const KIND_REACHABILITY: u8 = 3;
/// The kind that it also responds to inside WireGuard, with the whole packet. The daemon reads the
/// responses.
pub const KIND_ECHO: u8 = 6;
/// Bytes of [`KIND_REACHABILITY`]'s payload.
pub const PAYLOAD: usize = 24;

/// Offsets from the UDP header on.
mod at {
    pub const SOURCE_PORT: usize = 0;
    pub const CHECKSUM: usize = 6;
    pub const MAGIC: usize = 8;
    pub const IS_RESPONSE: usize = 20;
    pub const KIND: usize = 21;
    pub const ROUND: usize = 22;
    pub const NODE: usize = 30;
    pub const DIGESTS: u32 = 32;
}

/// Bytes of the frame with IPv4.
pub(crate) const FRAME_IPV4: usize = V4::TRANSPORT + at::MAGIC + PAYLOAD;
/// The same with IPv6.
pub(crate) const FRAME_IPV6: usize = V6::TRANSPORT + at::MAGIC + PAYLOAD;

/// What is no probe for the kernel.
const PASSED: (Verdict, Reason) = (Verdict::PASS, Reason::TcForeign);

/// Whether a packet is worth a closer look. For nearly all others, the source port says no.
#[inline(always)]
pub(crate) fn may_be<F: Family, P: Packet, T: RespondTables>(
    packet: &P,
    ip: &Ip<F>,
    tables: &T,
) -> bool {
    matches!(ip.source_port, REQUEST_PORT | RESPONSE_PORT)
        && ip.protocol == Protocol::Udp
        && tables.config().is_some_and(|config| config.vxlan_port == ip.destination_port)
        // The tunnel's packets may have these ports, too.
        && packet.bytes(F::TRANSPORT + at::MAGIC) == Some(&[0])
}

/// Responds to a request or stores a response; passes all else that [`may_be`] a probe.
///
/// * `FRAME` - [`FRAME_IPV4`] or [`FRAME_IPV6`].
#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "the frame is a short constant")]
pub(crate) fn answer<F: Family, const FRAME: usize, P: Skb, T: RespondTables>(
    packet: &mut P,
    ip: &Ip<F>,
    config: &Config,
    tables: &T,
) -> (Verdict, Reason) {
    if config.encryption & ACCEPTS_ONLY_ENCRYPTED != 0 {
        return PASSED;
    }
    packet.reach(FRAME as u32);
    let is_here =
        eth::BYTES + ip.length >= FRAME as u32 && is(&F::wide(ip.destination), &config.address);
    let Some(head) = packet.head::<FRAME>().filter(|head| is_here && is_probe::<F, FRAME>(head))
    else {
        return PASSED;
    };
    let is_response = head[F::TRANSPORT + at::IS_RESPONSE];
    let probed = u16::from_be_bytes(take(head, F::TRANSPORT + at::NODE));
    let round = u64::from_be_bytes(take(head, F::TRANSPORT + at::ROUND));
    let source = F::wide(ip.source);
    // It would pass for an IPv4 node's.
    if F::NUMBER == V6::NUMBER && is_mapped(&source) {
        return PASSED;
    }
    let Some(sender) = tables.node_at(&source) else {
        return PASSED;
    };
    match (ip.source_port, is_response) {
        (REQUEST_PORT, 0) if probed == config.node => {
            staleness::compare(digests::<F, _>(packet), config, tables);
            respond::<F, FRAME, _>(packet, sender, config)
        }
        (RESPONSE_PORT, 1) => {
            // By the number that it names: a node that has joined again shares its address with
            // its former self.
            if tables.node(probed).is_none_or(|node| !is(&node.address, &source)) {
                return (Verdict::DROP, Reason::TcProbeMisnamed);
            }
            tables.note_probe(probed, round);
            (Verdict::CONSUME, Reason::TcProbeStored)
        }
        _ => PASSED,
    }
}

/// Responds to a request that came out of WireGuard, by the same device, or stores a response.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)]
pub(crate) fn answer_decrypted<P: Skb, T: RespondTables>(
    packet: &mut P,
    sender: u16,
    tables: &T,
) -> Result<(Verdict, Reason), Reason> {
    const HEAD: usize = V4::TRANSPORT + at::NODE;
    if packet.bytes(V4::TRANSPORT + at::IS_RESPONSE) == Some(&[0, KIND_REACHABILITY])
        && let Some(config) = tables.config()
    {
        staleness::compare(digests::<V4, _>(packet), config, tables);
    }
    let head = packet.head_mut::<HEAD>().ok_or(Reason::WireguardMalformed)?;
    match (head[V4::TRANSPORT + at::IS_RESPONSE], head[V4::TRANSPORT + at::KIND]) {
        (0, KIND_REACHABILITY | KIND_ECHO) => {
            put(head, V4::TRANSPORT + at::SOURCE_PORT, RESPONSE_PORT.to_be_bytes());
            head[V4::TRANSPORT + at::IS_RESPONSE] = 1;
            let back = (Verdict::redirect(packet.interface()), Reason::WireguardAnswered);
            return V4::swap_addresses(packet).then_some(back).ok_or(Reason::WireguardMalformed);
        }
        (1, KIND_REACHABILITY) => {
            tables.note_probe(sender, u64::from_be_bytes(take(head, V4::TRANSPORT + at::ROUND)));
        }
        _ => {}
    }
    Ok((Verdict::CONSUME, Reason::WireguardMessage))
}

#[inline(always)]
fn digests<F: Family, P: Skb>(packet: &P) -> [u32; 2] {
    let at = eth::BYTES + F::HEADER + at::DIGESTS;
    [packet.word(at), packet.word(at + 4)]
}

/// Compares in words: for bytes the compiler would call a loop.
#[inline(always)]
fn is(one: &Address, other: &Address) -> bool {
    V6::narrow(one) == V6::narrow(other)
}

/// Whether it is of the kernel's kind.
#[inline(always)]
fn is_probe<F: Family, const FRAME: usize>(head: &[u8; FRAME]) -> bool {
    let magic = F::TRANSPORT + at::MAGIC;
    let has_checksum = take(head, F::TRANSPORT + at::CHECKSUM) != [0, 0];
    // In words, as above.
    u64::from_ne_bytes(take(head, magic)) == u64::from_ne_bytes(take(&MAGIC, 0))
        && u32::from_ne_bytes(take(head, magic + 8)) == u32::from_ne_bytes(take(&MAGIC, 8))
        && head[F::TRANSPORT + at::KIND] == KIND_REACHABILITY
        && has_checksum == (F::NUMBER == V6::NUMBER)
}

/// Turns a request into its response, and sends it the way that the tunnel's packets take.
#[inline(always)]
fn respond<F: Family, const FRAME: usize, P: Skb>(
    packet: &mut P,
    to: &Node,
    config: &Config,
) -> (Verdict, Reason) {
    let is_swapped = F::swap_addresses(packet);
    let Some(head) = packet.head_mut::<FRAME>().filter(|_| is_swapped) else {
        return (Verdict::DROP, Reason::TcRefused);
    };
    if F::NUMBER == V4::NUMBER {
        let word = |at| u32::from_be_bytes(take(head, at));
        let sum = checksum::of_header([
            word(IP + ipv4::VERSION),
            word(IP + ipv4::ID),
            HOPS_AND_UDP,
            word(IP + ipv4::SOURCE),
            word(IP + ipv4::DESTINATION),
        ]);
        put(head, IP + ipv4::TTL, (HOPS_AND_UDP | u32::from(sum)).to_be_bytes());
    } else {
        head[IP + ipv6::HOP_LIMIT] = HOPS_AND_UDP.to_be_bytes()[0];
        let sum = u16::from_be_bytes(take(head, F::TRANSPORT + at::CHECKSUM));
        // The flag is the upper byte of its word.
        let sum = checksum::replace(sum, REQUEST_PORT.into(), u32::from(RESPONSE_PORT) + 0x100);
        put(head, F::TRANSPORT + at::CHECKSUM, if sum == 0 { 0xffff } else { sum }.to_be_bytes());
    }
    put(head, F::TRANSPORT + at::SOURCE_PORT, RESPONSE_PORT.to_be_bytes());
    head[F::TRANSPORT + at::IS_RESPONSE] = 1;
    if to.ifindex != 0 && put_macs(packet, [mac_words(&to.next_hop), mac_words(&to.source)]) {
        return (Verdict::redirect(to.ifindex), Reason::TcProbeAnswered);
    }
    (Verdict::neighbour(uplink_to::<F, _>(packet, config)), Reason::TcProbeAnswered)
}
