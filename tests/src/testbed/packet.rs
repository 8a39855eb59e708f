//! Builds packets so that a case reads as the packet it is about.
//!
//! All lengths and checksums are computed anew over the whole packet, never by the code under
//! test, unless a case asks for a wrong one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_datapath::abi::Mac;
use shoal_datapath::wire::protocol::{ACK, PSH};

/// The default acknowledgement number of a TCP segment.
pub const ACKNOWLEDGED: u32 = 0x0506_0708;

/// A frame under construction.
#[derive(Clone, Debug)]
pub struct Packet {
    destination: Mac,
    source: Mac,
    ethertype: u16,
    ip: Option<Ip>,
    transport: Transport,
    /// TCP's sequence number, and the one that it acknowledges.
    numbers: [u32; 2],
    /// Words of TCP's header; those above five are in the payload.
    tcp_words: u8,
    /// TCP's receive window.
    window: u16,
    payload: Vec<u8>,
    /// Cut to this many bytes in the end.
    cut: Option<usize>,
    /// Zeros behind the packet, as Ethernet's smallest frame has.
    padding: usize,
}

/// An IP header; what only IPv4 has stands for nothing in IPv6.
#[derive(Clone, Debug)]
struct Ip {
    version: u8,
    /// Words of the header; those above five are options.
    words: u8,
    service: u8,
    length: Option<u16>,
    id: u16,
    fragment: u16,
    hops: u8,
    protocol: Option<u8>,
    source: IpAddr,
    destination: IpAddr,
}

/// What IP carries.
#[derive(Clone, Debug)]
enum Transport {
    /// The payload alone.
    None,
    Tcp {
        source: u16,
        destination: u16,
        flags: u8,
    },
    Udp {
        source: u16,
        destination: u16,
        checksum: bool,
    },
    /// An ICMP message; the payload comes after its first eight bytes.
    Icmp {
        kind: u8,
        code: u8,
        word: u32,
    },
}

/// An Ethernet frame.
pub fn frame(destination: Mac, source: Mac) -> Packet {
    Packet {
        destination,
        source,
        ethertype: 0x0800,
        ip: None,
        transport: Transport::None,
        numbers: [0x0102_0304, ACKNOWLEDGED],
        tcp_words: 5,
        window: u16::MAX,
        payload: Vec::new(),
        cut: None,
        padding: 0,
    }
}

impl Packet {
    /// IPv4 from one address to another.
    #[must_use]
    pub fn ipv4(self, source: Ipv4Addr, destination: Ipv4Addr) -> Self {
        self.ip(source, destination)
    }

    /// IPv6 from one address to another.
    #[must_use]
    pub fn ipv6(self, source: Ipv6Addr, destination: Ipv6Addr) -> Self {
        self.ip(source, destination)
    }

    /// IP of the addresses' version from one to another.
    #[must_use]
    pub fn ip(mut self, source: impl Into<IpAddr>, destination: impl Into<IpAddr>) -> Self {
        let (source, destination) = (source.into(), destination.into());
        assert_eq!(source.is_ipv4(), destination.is_ipv4());
        self.ethertype = if source.is_ipv4() { 0x0800 } else { 0x86dd };
        self.ip = Some(Ip {
            version: if source.is_ipv4() { 4 } else { 6 },
            words: 5,
            service: 0,
            length: None,
            id: 0x1234,
            fragment: 0x4000,
            hops: 64,
            protocol: None,
            source,
            destination,
        });
        self
    }

    /// TCP from one port to another, within a connection.
    #[must_use]
    pub fn tcp(self, source: u16, destination: u16) -> Self {
        self.tcp_with(PSH | ACK, source, destination)
    }

    /// TCP from one port to another, with these flags.
    #[must_use]
    pub fn tcp_with(mut self, flags: u8, source: u16, destination: u16) -> Self {
        self.transport = Transport::Tcp { source, destination, flags };
        self
    }

    /// TCP's sequence number, and the one that it acknowledges.
    #[must_use]
    pub const fn numbers(mut self, sequence: u32, acknowledged: u32) -> Self {
        self.numbers = [sequence, acknowledged];
        self
    }

    /// A TCP header that claims so many words: the payload begins with its options.
    #[must_use]
    pub const fn tcp_words(mut self, words: u8) -> Self {
        self.tcp_words = words;
        self
    }

    /// TCP's receive window.
    #[must_use]
    pub const fn window(mut self, window: u16) -> Self {
        self.window = window;
        self
    }

    /// UDP from one port to another.
    #[must_use]
    pub fn udp(mut self, source: u16, destination: u16) -> Self {
        self.transport = Transport::Udp { source, destination, checksum: true };
        self
    }

    /// UDP that leaves its checksum out.
    #[must_use]
    pub fn udp_without_checksum(mut self, source: u16, destination: u16) -> Self {
        self.transport = Transport::Udp { source, destination, checksum: false };
        self
    }

    /// An ICMP message.
    ///
    /// * `word` - what comes after the checksum: identifier and sequence number, an MTU.
    #[must_use]
    pub fn icmp(mut self, kind: u8, code: u8, word: u32) -> Self {
        self.transport = Transport::Icmp { kind, code, word };
        self
    }

    /// The packet of which an ICMP error quotes the IP header and so many bytes more.
    #[must_use]
    pub fn quotes(self, packet: &Self, bytes: usize) -> Self {
        let header = if packet.ethertype == 0x0800 { 20 } else { 40 };
        let packet = packet.bytes();
        let end = packet.len().min(14 + header + bytes);
        self.payload(&packet[14..end])
    }

    /// What it carries.
    #[must_use]
    pub fn payload(mut self, payload: &[u8]) -> Self {
        self.payload = payload.to_vec();
        self
    }

    /// A frame in VXLAN.
    #[must_use]
    pub fn vxlan(mut self, vni: u32, inner: &Self) -> Self {
        self.payload = vec![0x08, 0, 0, 0];
        self.payload.extend((vni << 8).to_be_bytes());
        self.payload.extend(inner.bytes());
        self
    }

    /// Another type of frame.
    #[must_use]
    pub const fn ethertype(mut self, ethertype: u16) -> Self {
        self.ethertype = ethertype;
        self
    }

    /// Another version of IP, in the same header.
    #[must_use]
    pub fn version(self, version: u8) -> Self {
        self.with_ip(|ip| ip.version = version)
    }

    /// A header of so many words: options above five, nonsense below.
    #[must_use]
    pub fn header_words(self, words: u8) -> Self {
        self.with_ip(|ip| ip.words = words)
    }

    /// The type of service: DSCP and congestion bits.
    #[must_use]
    pub fn service(self, service: u8) -> Self {
        self.with_ip(|ip| ip.service = service)
    }

    /// The length that the header claims.
    #[must_use]
    pub fn claims_length(self, length: u16) -> Self {
        self.with_ip(|ip| ip.length = Some(length))
    }

    /// Flags and offset of fragmentation.
    #[must_use]
    pub fn fragment(self, fragment: u16) -> Self {
        self.with_ip(|ip| ip.fragment = fragment)
    }

    /// The identification.
    #[must_use]
    pub fn id(self, id: u16) -> Self {
        self.with_ip(|ip| ip.id = id)
    }

    /// Hops left.
    #[must_use]
    pub fn hops(self, hops: u8) -> Self {
        self.with_ip(|ip| ip.hops = hops)
    }

    /// Another protocol's number.
    #[must_use]
    pub fn protocol(self, protocol: u8) -> Self {
        self.with_ip(|ip| ip.protocol = Some(protocol))
    }

    /// The frame's MACs.
    #[must_use]
    pub const fn between(mut self, destination: Mac, source: Mac) -> Self {
        self.destination = destination;
        self.source = source;
        self
    }

    /// Only the first bytes.
    #[must_use]
    pub const fn cut_to(mut self, bytes: usize) -> Self {
        self.cut = Some(bytes);
        self
    }

    /// Zeros behind it.
    #[must_use]
    pub const fn padded_by(mut self, bytes: usize) -> Self {
        self.padding = bytes;
        self
    }

    /// The bytes.
    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = [self.destination, self.source].concat();
        bytes.extend(self.ethertype.to_be_bytes());
        match &self.ip {
            Some(ip) => bytes.extend(self.ip_packet(ip)),
            None => bytes.extend(&self.payload),
        }
        bytes.resize(bytes.len() + self.padding, 0);
        if let Some(cut) = self.cut {
            bytes.truncate(cut);
        }
        bytes
    }

    fn with_ip(mut self, change: impl FnOnce(&mut Ip)) -> Self {
        change(self.ip.as_mut().expect("the frame was given an IPv4 header before"));
        self
    }

    fn ip_packet(&self, ip: &Ip) -> Vec<u8> {
        let transport = self.transport(ip);
        let carried = match self.transport {
            Transport::Tcp { .. } => 6,
            Transport::Udp { .. } => 17,
            _ if ip.source.is_ipv6() => 58,
            _ => 1,
        };
        let protocol = ip.protocol.unwrap_or(carried);
        match (ip.source, ip.destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                ipv4_packet(ip, protocol, [source, destination], &transport)
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                let payload = u16::try_from(transport.len()).unwrap_or(0);
                let mut header = vec![ip.version << 4 | ip.service >> 4, ip.service << 4, 0, 0];
                header.extend(ip.length.unwrap_or(payload).to_be_bytes());
                header.extend([protocol, ip.hops]);
                header.extend(source.octets());
                header.extend(destination.octets());
                header.extend(transport);
                header
            }
            _ => unreachable!("both are of one version"),
        }
    }

    fn transport(&self, ip: &Ip) -> Vec<u8> {
        let (mut bytes, sum_at, protocol) = match self.transport {
            Transport::Icmp { kind, code, word } => {
                let mut bytes = vec![kind, code, 0, 0];
                bytes.extend(word.to_be_bytes());
                (bytes, 2, if ip.source.is_ipv4() { 1 } else { 58 })
            }
            Transport::None => return self.payload.clone(),
            Transport::Tcp { source, destination, flags } => {
                let mut bytes = [source.to_be_bytes(), destination.to_be_bytes()].concat();
                bytes.extend(self.numbers.map(u32::to_be_bytes).concat());
                let [high, low] = self.window.to_be_bytes();
                bytes.extend([self.tcp_words << 4, flags, high, low, 0, 0, 0, 0]);
                (bytes, 16, 6)
            }
            Transport::Udp { source, destination, .. } => {
                let length = u16::try_from(8 + self.payload.len()).expect("a datagram's length");
                let mut bytes = [source.to_be_bytes(), destination.to_be_bytes()].concat();
                bytes.extend(length.to_be_bytes());
                bytes.extend([0, 0]);
                (bytes, 6, 17)
            }
        };
        bytes.extend(&self.payload);
        if matches!(self.transport, Transport::Udp { checksum: false, .. }) {
            return bytes;
        }
        let mut summed = pseudo_header(ip, protocol, bytes.len());
        summed.extend(&bytes);
        let sum = match checksum(&summed) {
            0 if protocol == 17 => 0xffff,
            sum => sum,
        };
        bytes[sum_at..sum_at + 2].copy_from_slice(&sum.to_be_bytes());
        bytes
    }
}

fn ipv4_packet(
    ip: &Ip,
    protocol: u8,
    [source, destination]: [Ipv4Addr; 2],
    transport: &[u8],
) -> Vec<u8> {
    let options = usize::from(ip.words.saturating_sub(5)) * 4;
    // Longer ones, which the kernel makes of many segments, say zero.
    let whole = u16::try_from(20 + options + transport.len()).unwrap_or(0);
    let mut header = vec![ip.version << 4 | ip.words, ip.service];
    header.extend(ip.length.unwrap_or(whole).to_be_bytes());
    header.extend(ip.id.to_be_bytes());
    header.extend(ip.fragment.to_be_bytes());
    header.extend([ip.hops, protocol, 0, 0]);
    header.extend(source.octets());
    header.extend(destination.octets());
    // No operation, the shortest option.
    header.resize(header.len() + options, 1);
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    header.extend(transport);
    header
}

/// What a checksum covers besides the transport's own bytes: nothing for IPv4's ICMP.
fn pseudo_header(ip: &Ip, protocol: u8, length: usize) -> Vec<u8> {
    let mut header = match (ip.source, ip.destination) {
        _ if protocol == 1 => return Vec::new(),
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            [source.octets(), destination.octets()].concat()
        }
        (IpAddr::V6(source), IpAddr::V6(destination)) => {
            [source.octets(), destination.octets()].concat()
        }
        _ => unreachable!("both are of one version"),
    };
    header.extend([0, protocol]);
    header.extend(u32::try_from(length).expect("a segment's length").to_be_bytes());
    header
}

/// The Internet checksum of bytes, the plain way.
pub fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 = bytes
        .chunks(2)
        .map(|word| u32::from(word[0]) << 8 | word.get(1).map_or(0, |low| u32::from(*low)))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).expect("folded")
}
