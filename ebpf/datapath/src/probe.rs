//! Reachability probes between nodes: their format, and the kernel's part in them.
//!
//! A probe is an IPv4 datagram to the VXLAN port, without IP options and without a UDP checksum.
//! Its payload, most significant bytes first:
//!
//! | Bytes | Holds |
//! | --- | --- |
//! | 12 | [`MAGIC`] |
//! | 1 | 0 in a request, 1 in a response |
//! | 1 | the kind |
//! | 8 | the round |
//! | 2 | with [`KIND_REACHABILITY`], the probed node's number |
//!
//! The kernel responds to that kind and consumes the responses, so neither a stopped daemon nor
//! the host's firewall plays a part. Other kinds are the daemons' own, and pass.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Config, Node},
    bytes::{mac_words, put, take},
    checksum,
    ip::{Family, Ip, V4, mapped},
    packet::{Packet, put_macs},
    protocol::Protocol,
    reply::uplink_to,
    tunnel::HOPS_AND_UDP,
};

/// Source port of requests.
pub const REQUEST_PORT: u16 = 49_152;
/// Source port of responses: to a firewall that lets replies pass, none is to look like a reply.
pub const RESPONSE_PORT: u16 = 49_153;
/// What the payload begins with. As a VXLAN header it is invalid, so no tunnel takes it in.
pub const MAGIC: [u8; 12] = *b"\0\0\0\0\0\0\0\0way?";
/// The kind that the kernel responds to.
pub const KIND_REACHABILITY: u8 = 3;
/// Bytes of that kind's payload.
pub const PAYLOAD: usize = 24;

/// Offsets in the frame.
mod at {
    pub const SOURCE: usize = 26;
    pub const DESTINATION: usize = 30;
    pub const SOURCE_PORT: usize = 34;
    pub const CHECKSUM: usize = 40;
    pub const MAGIC: usize = 42;
    pub const IS_RESPONSE: usize = 54;
    pub const KIND: usize = 55;
    pub const ROUND: usize = 56;
    pub const NODE: usize = 64;
}

/// Bytes of the frame.
const FRAME: u32 = 66;
type Head = [u8; FRAME as usize];
const _: () = assert!(size_of::<Head>() == at::MAGIC + PAYLOAD);

/// What is no probe for the kernel.
const PASSED: (Verdict, Reason) = (Verdict::PASS, Reason::TcForeign);

/// Whether a packet is worth a closer look. For nearly all others, the source port says no.
#[inline(always)]
pub(crate) fn may_be<F: Family, P: Packet, T: Tables>(packet: &P, ip: &Ip<F>, tables: &T) -> bool {
    F::NUMBER == V4::NUMBER
        && matches!(ip.source_port, REQUEST_PORT | RESPONSE_PORT)
        && ip.protocol == Protocol::Udp
        // The tunnel's packets may have these ports, too.
        && packet.head::<43>().is_some_and(|head| head[at::MAGIC] == 0)
        && tables.config().is_some_and(|config| config.vxlan_port == ip.destination_port)
}

/// Responds to a request or stores a response; passes all else that [`may_be`] a probe.
///
/// * `length` - bytes of the IP packet.
#[inline(always)]
pub(crate) fn answer<P: Skb, T: Tables>(
    packet: &mut P,
    length: u32,
    config: &Config,
    tables: &T,
) -> (Verdict, Reason) {
    packet.reach(FRAME);
    let Some(head) = packet.head().filter(|head| 14 + length >= FRAME && is_for(config, head))
    else {
        return PASSED;
    };
    let source = mapped(take(head, at::SOURCE));
    let sender = tables.node_number(&source).and_then(|number| u16::try_from(number).ok());
    let Some(sender) = sender.and_then(|number| tables.node(number)) else {
        return PASSED;
    };
    let probed = u16::from_be_bytes(take(head, at::NODE));
    match (u16::from_be_bytes(take(head, at::SOURCE_PORT)), head[at::IS_RESPONSE]) {
        (REQUEST_PORT, 0) if probed == config.node => respond(packet, sender, config),
        (RESPONSE_PORT, 1) => {
            // By the number that it names: a node that has joined again shares its address with
            // its former self.
            if tables.node(probed).is_none_or(|node| node.address != source) {
                return (Verdict::DROP, Reason::TcProbeMisnamed);
            }
            tables.note_probe(probed, u64::from_be_bytes(take(head, at::ROUND)));
            (Verdict::CONSUME, Reason::TcProbeStored)
        }
        _ => PASSED,
    }
}

/// Whether it is of the kernel's kind, and sent to this node's data-path address.
#[inline(always)]
fn is_for(config: &Config, head: &Head) -> bool {
    // In words: for bytes the compiler would call a loop.
    u64::from_ne_bytes(take(head, at::MAGIC)) == u64::from_ne_bytes(take(&MAGIC, 0))
        && u32::from_ne_bytes(take(head, at::MAGIC + 8)) == u32::from_ne_bytes(take(&MAGIC, 8))
        && head[at::KIND] == KIND_REACHABILITY
        && take(head, at::CHECKSUM) == [0, 0]
        && u32::from_be_bytes(take(head, at::DESTINATION)) == V4::node_address(config)
}

/// Turns a request into its response, and sends it the way that the tunnel's packets take.
#[inline(always)]
fn respond<P: Skb>(packet: &mut P, to: &Node, config: &Config) -> (Verdict, Reason) {
    let Some(head): Option<&mut Head> = packet.head_mut() else {
        return (Verdict::DROP, Reason::TcRefused);
    };
    let word = |at| u32::from_be_bytes(take(head, at));
    let (source, destination) = (word(at::DESTINATION), word(at::SOURCE));
    let sum = checksum::of_header([word(14), word(18), HOPS_AND_UDP, source, destination]);
    put(head, 22, (HOPS_AND_UDP | u32::from(sum)).to_be_bytes());
    put(head, at::SOURCE, source.to_be_bytes());
    put(head, at::DESTINATION, destination.to_be_bytes());
    put(head, at::SOURCE_PORT, RESPONSE_PORT.to_be_bytes());
    head[at::IS_RESPONSE] = 1;
    if to.ifindex != 0 && put_macs(packet, [mac_words(&to.next_hop), mac_words(&to.source)]) {
        return (Verdict::redirect(to.ifindex), Reason::TcProbeAnswered);
    }
    (Verdict::neighbour(uplink_to::<V4, _>(packet, true, config)), Reason::TcProbeAnswered)
}
