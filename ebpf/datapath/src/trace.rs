//! Trace events, and the filter that selects their packets.
//!
//! Programs are traced only while somebody looks, and their maps go with the process that loaded
//! them. So nothing here outlives a release, and [`ABI_VERSION`](crate::abi::ABI_VERSION) does not
//! speak of it. Decisions do not know that they are watched: `ebpf/programs` notes what comes and
//! what is made of it.

use crate::{
    Action, Reason, Verdict,
    abi::{Address, programs},
    hash,
    wire::bytes::take,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family as _, V4, V6, mapped},
    wire::layout::{IP, eth, ipv4, ipv6, ports, vxlan},
    wire::protocol::{TCP, UDP},
};

/// Names of the maps that only traced programs use.
pub mod maps {
    /// The one filter.
    pub const FILTER: &str = "TRACE_FILTER";
    /// What was seen, as [`Event`](super::Event)s.
    pub const EVENTS: &str = "TRACE_EVENTS";
    /// Events for which there was no room, per CPU.
    pub const LOST: &str = "TRACE_LOST";
}

/// Bytes that are kept of a packet as it came: enough for the ports that an ICMPv6 error quotes.
pub const BEFORE: usize = 128;
/// Bytes that are kept of it as it left: up to the ports, also behind a tunnel's headers.
pub const AFTER: usize = 128;

/// Where a program is attached.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// XDP at the uplink.
    IngressXdp,
    /// TC at the uplink.
    IngressTc,
    /// TC behind the tunnel.
    MeshTc,
    /// TC at a task's veth on the ingress network.
    TaskTc,
    /// TC at a task's veth on an overlay network.
    OverlayTc,
    /// TC at the loopback.
    HostTc,
    /// TC at a task's own loopback. What passes there is the task's affair, and never told of.
    NamesTc,
    /// TC at an uplink without Ethernet headers. `ingress_tc` tells of what it hands on.
    L3Tc,
    /// TC at a WireGuard device.
    DecryptedTc,
}

impl Hook {
    /// Every hook, by number.
    pub const ALL: [Self; 9] = [
        Self::IngressXdp,
        Self::IngressTc,
        Self::MeshTc,
        Self::TaskTc,
        Self::OverlayTc,
        Self::HostTc,
        Self::NamesTc,
        Self::L3Tc,
        Self::DecryptedTc,
    ];

    /// Name of the program there.
    #[must_use]
    pub const fn program(self) -> &'static str {
        match self {
            Self::IngressXdp => programs::INGRESS_XDP,
            Self::IngressTc => programs::INGRESS_TC,
            Self::MeshTc => programs::MESH_TC,
            Self::TaskTc => programs::TASK_TC,
            Self::OverlayTc => programs::OVERLAY_TC,
            Self::HostTc => programs::HOST_TC,
            Self::NamesTc => programs::NAMES_TC,
            Self::L3Tc => programs::L3_TC,
            Self::DecryptedTc => programs::DECRYPTED_TC,
        }
    }
}

/// The outer headers of a packet in VXLAN.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leg {
    /// Number of the virtual network; 0 where there is no tunnel, and `remote` may be anything.
    pub vni: u32,
    /// The last four bytes of the far end's address, most significant byte first.
    pub remote: u32,
}

/// One run of a program.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// When the packet came, in nanoseconds since the host's start, without the time that it slept.
    pub at_ns: u64,
    /// The [`Reason`]s that were counted, a bit each by number.
    pub reasons: [u64; 4],
    /// Bytes of the packet as it came, from its Ethernet header on.
    pub length: u32,
    /// Index of the interface that it came in by.
    pub interface: u32,
    /// Index of the interface that it was sent to; 0 where the verdict names none.
    pub to: u32,
    /// The packet's [`draw`].
    pub draw: u32,
    /// The tunnel that it came in.
    pub came: Leg,
    /// The tunnel that TC sent it into. Of XDP's only the headers tell: see [`Event::after`].
    pub left: Leg,
    /// Number of the [`Hook`].
    pub hook: u32,
    /// Number of the [`Action`]: see [`Event::verdict`].
    pub verdict: u32,
    /// The first bytes of the packet as it came; behind its end, anything.
    pub before: [u8; BEFORE],
    /// The same as it left.
    pub after: [u8; AFTER],
    /// The number, among `BPF_FUNC_*`, of the last helper that failed; 0 if none did.
    pub failed_helper: u32,
    /// The negative error number that this helper returned.
    pub helper_error: i32,
}

impl Event {
    /// An event as it lies in the ring buffer.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; size_of::<Self>()]) -> Self {
        let long = |at| u64::from_ne_bytes(take(bytes, at));
        let word = |at| u32::from_ne_bytes(take(bytes, at));
        Self {
            at_ns: long(0),
            reasons: [long(8), long(16), long(24), long(32)],
            length: word(40),
            interface: word(44),
            to: word(48),
            draw: word(52),
            came: Leg { vni: word(56), remote: word(60) },
            left: Leg { vni: word(64), remote: word(68) },
            hook: word(72),
            verdict: word(76),
            before: take(bytes, 80),
            after: take(bytes, 80 + BEFORE),
            failed_helper: word(80 + BEFORE + AFTER),
            helper_error: i32::from_ne_bytes(take(bytes, 84 + BEFORE + AFTER)),
        }
    }

    /// What the program did with the packet.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let action = Action::ALL.get(self.verdict as usize).copied().unwrap_or(Action::Drop);
        let names_interface = matches!(action, Action::Redirect | Action::Peer | Action::Neighbour);
        Verdict { action, interface: if names_interface { self.to } else { 0 } }
    }

    /// Where it was seen; `None` of a number that no hook has.
    #[must_use]
    pub fn hook(&self) -> Option<Hook> {
        Hook::ALL.get(self.hook as usize).copied()
    }

    /// What was counted, the `Flow…` ones that come on top last.
    pub fn reasons(&self) -> impl Iterator<Item = Reason> {
        let counted = |reason: &Reason| {
            let index = reason.index();
            self.reasons[(index >> 6) as usize & 3] >> (index & 63) & 1 == 1
        };
        let on_top = |reason: &Reason| reason.is_on_top();
        let all = || Reason::ALL.iter().copied().filter(counted);
        all().filter(move |reason| !on_top(reason)).chain(all().filter(on_top))
    }
}

/// A number by which packets are sampled: as good as random, and the same for a packet at every
/// hook and node, so that those that are shown are shown on their whole way.
///
/// By what no translation changes: TCP's sequence numbers, else length and first payload. Datagrams
/// may all be alike, so each second draws anew for them.
#[inline(always)]
#[must_use]
pub fn draw(head: &[u8; BEFORE], at_ns: u64) -> u32 {
    /// Without the checksum.
    const DATAGRAM: u64 = 0xffff_0000_ffff_ffff;
    let (word, is_tcp) = match u16::from_be_bytes(take(head, eth::TYPE)) {
        ETHERTYPE_IPV4 => (
            u64::from_be_bytes(take(head, V4::TRANSPORT + ports::LEN)),
            head[IP + ipv4::PROTOCOL] == TCP,
        ),
        ETHERTYPE_IPV6 => (
            u64::from_be_bytes(take(head, V6::TRANSPORT + ports::LEN)),
            head[IP + ipv6::NEXT_HEADER] == TCP,
        ),
        _ => (u64::from_be_bytes(take(head, IP)), false),
    };
    let (word, second) =
        if is_tcp { (word, 0) } else { (word & DATAGRAM, (at_ns >> 30 & 0xffff) as u16) };
    let [a, b, c, d, e, f, g, h] = word.to_be_bytes();
    hash::hash(&[a, b, c, d, e, f, g, h, 0, 0, 0, 0, 0, 0, 0, 0], second, 0)
}

/// `TRACE_FILTER[0]`: which packets are told of.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Address of one end, or its network's, as in [`Address`]: see [`Filter::of_client`].
    pub address: [u64; 2],
    /// The bits of it that count.
    pub mask: [u64; 2],
    /// That end's port, host order; 0 for any.
    pub client_port: u16,
    /// The other end's port, host order; 0 for any.
    pub port: u16,
    /// 1 for packets that are dropped, and no others; else 0.
    pub drops: u32,
    /// Packets whose [`draw`] is higher are left out.
    pub share: u32,
    /// Zero.
    pub pad: u32,
}

impl Filter {
    /// Everything.
    pub const ALL: Self = Self {
        address: [0; 2],
        mask: [0; 2],
        client_port: 0,
        port: 0,
        drops: 0,
        share: u32::MAX,
        pad: 0,
    };

    /// Packets from and to a network's addresses alone.
    ///
    /// * `prefix` - length of the network's prefix within 16 bytes: 128 for one address.
    #[must_use]
    pub const fn of_client(self, address: Address, prefix: u32) -> Self {
        let mask = match prefix {
            0 => 0,
            bits => u128::MAX << (128 - if bits > 128 { 128 } else { bits }),
        };
        Self { address: halves(address), mask: halves(mask.to_be_bytes()), ..self }
    }

    /// One packet in so many; 0 and 1 are all.
    #[must_use]
    pub const fn one_in(self, packets: u32) -> Self {
        match u32::MAX.checked_div(packets) {
            Some(share) => Self { share, ..self },
            None => self,
        }
    }

    /// What takes all that either takes, and as little else as a filter can say.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let any = Self::ALL;
        let same = (self.address, self.mask) == (other.address, other.mask);
        let port = |one, two| if one == two { one } else { 0 };
        Self {
            address: if same { self.address } else { any.address },
            mask: if same { self.mask } else { any.mask },
            client_port: port(self.client_port, other.client_port),
            port: port(self.port, other.port),
            drops: self.drops & other.drops,
            share: self.share.max(other.share),
            pad: 0,
        }
    }

    /// Whether the packet is to be told of. Of one whose address or port was changed, what it came
    /// with and what it left with count alike, so that a published port finds its tasks' answers,
    /// too.
    #[inline(always)]
    #[must_use]
    pub fn takes(&self, event: &Event) -> bool {
        if event.draw > self.share || (self.drops == 1 && event.verdict != Action::Drop as u32) {
            return false;
        }
        self.is_between(&event.before, event.length)
            || sent_frame(event).is_some_and(|frame| self.is_between(frame, event.length))
    }

    /// Whether the packet goes between such a client and such a port, in either direction.
    #[inline(always)]
    fn is_between<const N: usize>(&self, head: &[u8; N], length: u32) -> bool {
        let Ends { source, destination, ports: [from, to] } = ends(head, length);
        let asks = self.is_client(source, from) & is_port(self.port, to);
        let answers = self.is_client(destination, to) & is_port(self.port, from);
        asks | answers
    }

    #[inline(always)]
    const fn is_client(&self, address: [u64; 2], port: u16) -> bool {
        let high = (address[0] ^ self.address[0]) & self.mask[0];
        let low = (address[1] ^ self.address[1]) & self.mask[1];
        (high | low == 0) & is_port(self.client_port, port)
    }
}

/// A packet as it left, up to its ports, without the outer headers that TC has written.
#[inline(always)]
fn sent_frame(event: &Event) -> Option<&[u8; V6::TRANSPORT + ports::LEN]> {
    let behind = |udp: usize| {
        let is_vxlan = u32::from_be_bytes(take(&event.after, udp + vxlan::FLAGS)) == vxlan::VALID;
        if is_vxlan { event.after[udp + vxlan::FRAME..].first_chunk() } else { None }
    };
    let inner = match u16::from_be_bytes(take(&event.after, eth::TYPE)) {
        _ if event.left.vni == 0 => None,
        ETHERTYPE_IPV6 => behind(V6::TRANSPORT),
        _ => behind(V4::TRANSPORT),
    };
    inner.or_else(|| event.after.first_chunk())
}

#[inline(always)]
const fn is_port(wanted: u16, port: u16) -> bool {
    (wanted == 0) | (wanted == port)
}

/// Where a packet comes from and goes; zero where it does not say.
struct Ends {
    source: [u64; 2],
    destination: [u64; 2],
    ports: [u16; 2],
}

/// Reads the ends where they usually are: a filter need not be right about packets that nobody
/// sends.
#[inline(always)]
fn ends<const N: usize>(head: &[u8; N], length: u32) -> Ends {
    let port = |at| u16::from_be_bytes(take(head, at));
    match port(eth::TYPE) {
        ETHERTYPE_IPV4 if length as usize >= V4::TRANSPORT => {
            // Later parts have no ports.
            let has_ports = matches!(head[IP + ipv4::PROTOCOL], TCP | UDP)
                && port(IP + ipv4::FRAGMENT) & ipv4::OFFSET_BITS == 0
                && length as usize >= V4::TRANSPORT + ports::LEN;
            Ends {
                source: halves(mapped(take(head, IP + ipv4::SOURCE))),
                destination: halves(mapped(take(head, IP + ipv4::DESTINATION))),
                ports: if has_ports {
                    [port(V4::TRANSPORT + ports::SOURCE), port(V4::TRANSPORT + ports::DESTINATION)]
                } else {
                    [0; 2]
                },
            }
        }
        ETHERTYPE_IPV6 if length as usize >= V6::TRANSPORT => Ends {
            source: halves(take(head, IP + ipv6::SOURCE)),
            destination: halves(take(head, IP + ipv6::DESTINATION)),
            ports: if matches!(head[IP + ipv6::NEXT_HEADER], TCP | UDP)
                && length as usize >= V6::TRANSPORT + ports::LEN
            {
                [port(V6::TRANSPORT + ports::SOURCE), port(V6::TRANSPORT + ports::DESTINATION)]
            } else {
                [0; 2]
            },
        },
        _ => Ends { source: [0; 2], destination: [0; 2], ports: [0; 2] },
    }
}

#[inline(always)]
const fn halves(address: Address) -> [u64; 2] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = address;
    [u64::from_ne_bytes([a, b, c, d, e, f, g, h]), u64::from_ne_bytes([i, j, k, l, m, n, o, p])]
}

const _: () = {
    assert!(size_of::<Event>() == 88 + BEFORE + AFTER);
    assert!(size_of::<Filter>() == 48);
};
