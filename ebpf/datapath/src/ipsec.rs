//! The IPsec guard: TC at the egress of an uplink, only while the host has outbound policies.
//!
//! The other programs redirect packets to the NIC, past the kernel's IPsec. This one drops each of
//! those that a policy covers, whichever program sent it. The daemon gives covered peers no next
//! hop, so the tunnel reaches them through the kernel's VXLAN device, and is encrypted.
//!
//! What the host's own sockets send is not judged, because a socket may be exempt, as that of an
//! IKE daemon is. What the host forwards cannot be told from a redirected packet, but the kernel
//! has already applied the same policies to it.

use crate::{
    Reason, Verdict,
    abi::{Address, Counter, IpsecRules, Selector},
    handover::StageTables,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, mapped},
    wire::protocol::{TCP, UDP},
};

const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
const ESP: u8 = 50;
const AH: u8 = 51;
const IPCOMP: u8 = 108;
const FRAGMENT: u8 = 44;
/// The source port of ESP in UDP.
const NAT_TRAVERSAL: u16 = 4500;

/// A packet that is about to leave by an uplink, which may have no Ethernet header.
pub trait Departure {
    /// The type of its network header.
    fn ethertype(&self) -> u16;

    /// Bytes from an offset behind the start of that header; `None` if it has too few.
    fn header<const N: usize>(&self, at: u32) -> Option<[u8; N]>;

    /// Whether it arrived on an interface, and so is from no socket of this host.
    fn has_arrived(&self) -> bool;

    /// Its firewall mark, and the index of the uplink.
    fn route(&self) -> (u32, u32);

    /// What it adds to a counter.
    fn weight(&self) -> Counter;
}

/// The host's policies.
pub trait IpsecTables {
    /// The rules of the most specific network that has this address.
    fn ipsec_rules(&self, destination: &Address) -> Option<&IpsecRules>;
}

impl IpsecRules {
    /// Whether a packet may need IPsec. A field that is not `known` counts against it.
    #[inline(always)]
    #[must_use]
    pub fn cover(&self, packet: &Selector, known: &Selector) -> bool {
        for rule in &self.rules {
            let (mut differences, mut doubts) = (0, 0);
            for word in 0..packet.0.len() {
                let mask = rule.mask.0[word];
                differences |= (packet.0[word] ^ rule.value.0[word]) & mask & known.0[word];
                doubts |= mask & !known.0[word];
            }
            if differences | doubts & rule.covers.wrapping_sub(1) == 0 {
                return rule.covers != 0;
            }
        }
        false
    }
}

/// Decides on a packet that leaves by an uplink. Only drops are counted.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn ipsec_tc<P: Departure, T: IpsecTables + StageTables>(packet: &P, tables: &T) -> Verdict {
    if !needs_ipsec(packet, tables) {
        return Verdict::PASS;
    }
    tables.count(Reason::IpsecCleartext, packet.weight());
    Verdict::DROP
}

/// Whether a packet has bypassed a policy that covers it.
#[inline(always)]
pub fn needs_ipsec<P: Departure, T: IpsecTables>(packet: &P, tables: &T) -> bool {
    let network = match packet.ethertype() {
        ETHERTYPE_IPV4 if packet.has_arrived() => ipv4(packet),
        ETHERTYPE_IPV6 if packet.has_arrived() => ipv6(packet),
        _ => None,
    };
    let Some(Network { source, destination, protocol, transport }) = network else { return false };
    let Some(rules) = tables.ipsec_rules(&destination) else { return false };
    let first = if transport == 0 { None } else { packet.header::<4>(transport) };
    let (ports, has_ports) = match (protocol, first) {
        (ESP | AH | IPCOMP, _) => return false,
        (TCP | UDP, Some([a, b, c, d])) => {
            ([u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])], u16::MAX)
        }
        (ICMP | ICMPV6, Some([kind, code, ..])) => ([kind.into(), code.into()], u16::MAX),
        _ => ([0; 2], 0),
    };
    if protocol == UDP && ports[0] == NAT_TRAVERSAL {
        return false;
    }
    // Behind these IPv6 extension headers may be any protocol.
    let has_protocol = if matches!(protocol, 0 | 43 | 60) { 0 } else { u8::MAX };
    let known = Selector::new(&[u8::MAX; 16], has_protocol, [has_ports; 2], (u32::MAX, u32::MAX));
    rules.cover(&Selector::new(&source, protocol, ports, packet.route()), &known)
}

/// What an IP header says.
struct Network {
    source: Address,
    destination: Address,
    protocol: u8,
    /// The offset of the transport header; 0 in a later fragment, which has none.
    transport: u32,
}

#[inline(always)]
fn ipv4<P: Departure>(packet: &P) -> Option<Network> {
    // Field by field: the verifier refuses the unaligned loads that a whole header would get.
    let ([length], [protocol]) = (packet.header(0)?, packet.header(9)?);
    let is_first = u16::from_be_bytes(packet.header(6)?).trailing_zeros() >= 13;
    Some(Network {
        source: mapped(packet.header(12)?),
        destination: mapped(packet.header(16)?),
        protocol,
        transport: if is_first { u32::from(length & 0xf) * 4 } else { 0 },
    })
}

#[inline(always)]
fn ipv6<P: Departure>(packet: &P) -> Option<Network> {
    let (protocol, transport) = match packet.header(6)? {
        [FRAGMENT] => {
            let ([protocol], offset) = (packet.header(40)?, packet.header(42)?);
            (protocol, if u16::from_be_bytes(offset) < 8 { 48 } else { 0 })
        }
        [protocol] => (protocol, 40),
    };
    Some(Network {
        source: packet.header(8)?,
        destination: packet.header(24)?,
        protocol,
        transport,
    })
}
