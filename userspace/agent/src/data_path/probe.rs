//! The datagrams by which nodes try the way between them, and the raw socket for these.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket as StdSocket};
use std::os::fd::OwnedFd;

use nix::sys::socket::{setsockopt, sockopt};
use shoal_routing::classic_bpf::{
    JUMP_IF_EQUAL, LOAD_INDEXED_HALF_WORD, LOAD_INDEXED_WORD, RETURN, SET_INDEX,
    SET_INDEX_TO_HEADER_LENGTH,
};
use shoal_routing::datagram::{Datagram, IPV4_HEADER, IPV6_HEADER, SHORT, octets};
use shoal_routing::driver::probe::MAGIC;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;

/// Longest datagram with its UDP header.
const LONGEST: usize = 65_515;
/// Bytes of a packet that are read.
pub(super) const READ: u16 = 1_280;

/// What a question tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Whether anything passes.
    Short,
    /// Whether packets as long as the uplink carries do.
    Long,
    /// Whether one with a third node's address as its source does. So it names who asks.
    Foreign { asker: IpAddr },
}

/// One datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) is_answer: bool,
    pub(super) kind: Kind,
    /// Random: who does not get the question cannot answer it.
    pub(super) round: u64,
}

impl Probe {
    /// Who waits for the answer to a question that came from an address.
    pub(super) fn asker(self, from: IpAddr) -> Option<IpAddr> {
        match self.kind {
            // Its host has masqueraded it, as it would no reply: it shows nothing.
            Kind::Foreign { asker } if asker == from => None,
            Kind::Foreign { asker } => Some(asker),
            Kind::Short | Kind::Long => Some(from),
        }
    }

    /// The whole IP packet. IPv4 routers may cut it, as they may tasks' packets in the tunnel.
    ///
    /// * `mtu` - how long a long question is.
    pub(super) fn write(self, source: IpAddr, to: SocketAddr, mtu: usize) -> Vec<u8> {
        let header = if to.is_ipv4() { IPV4_HEADER } else { IPV6_HEADER };
        let (kind, behind) = match self.kind {
            Kind::Short => (0, Vec::new()),
            Kind::Long if self.is_answer => (1, Vec::new()),
            Kind::Long => (1, vec![0; mtu.saturating_sub(header).clamp(SHORT, LONGEST) - SHORT]),
            Kind::Foreign { asker } => (2, octets(asker)),
        };
        Datagram { is_response: self.is_answer, kind, round: self.round, body: &behind }
            .write(source, to)
    }

    pub(super) fn read(datagram: &Datagram<'_>) -> Option<Self> {
        let kind = match datagram.kind {
            0 => Kind::Short,
            1 => Kind::Long,
            2 => match datagram.body.first_chunk::<16>() {
                Some(asker) => Kind::Foreign { asker: IpAddr::from(*asker) },
                None => Kind::Foreign { asker: IpAddr::from(*datagram.body.first_chunk::<4>()?) },
            },
            _ => return None,
        };
        Some(Self { is_answer: datagram.is_response, kind, round: datagram.round })
    }
}

/// A socket that gets the datagrams of this module and no others.
pub(super) fn open(own: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(own), Type::RAW, Some(Protocol::UDP))?;
    socket.attach_filter(&filter(own))?;
    match own {
        SocketAddr::V4(_) => socket.set_header_included_v4(true)?,
        SocketAddr::V6(_) => socket.set_header_included_v6(true)?,
    }
    socket.bind(&SocketAddr::new(own.ip(), 0).into())?;
    socket.set_nonblocking(true)?;
    // What the standard library does with a UDP socket can be done with this one.
    UdpSocket::from_std(StdSocket::from(OwnedFd::from(socket)))
}

/// Probes of dead neighbours wait for ARP, and count against their socket's buffer meanwhile.
pub(crate) fn enlarge_send_buffer(socket: &Socket) -> io::Result<()> {
    const BYTES: usize = 8 << 20;
    setsockopt(socket, sockopt::SndBufForce, &BYTES).or_else(|_| socket.set_send_buffer_size(BYTES))
}

/// Takes the beginning of what goes to the port and has the magic.
fn filter(own: SocketAddr) -> [SockFilter; 7] {
    /// Behind the UDP header and the eight bytes of VXLAN's.
    const MAGIC_AT: u32 = 16;
    let magic = u32::from_be_bytes([MAGIC[8], MAGIC[9], MAGIC[10], MAGIC[11]]);
    let skip_header = if own.is_ipv4() { SET_INDEX_TO_HEADER_LENGTH } else { SET_INDEX };
    [
        SockFilter::new(skip_header, 0, 0, 0),
        SockFilter::new(LOAD_INDEXED_HALF_WORD, 0, 0, 2),
        SockFilter::new(JUMP_IF_EQUAL, 0, 3, own.port().into()),
        SockFilter::new(LOAD_INDEXED_WORD, 0, 0, MAGIC_AT),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, magic),
        SockFilter::new(RETURN, 0, 0, READ.into()),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use shoal_routing::datagram::checksum;

    use super::*;

    const OWN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const TO: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2)), 4_789);

    #[test]
    fn by_ipv6_a_datagram_has_a_checksum_and_is_read_without_its_ip_header() {
        let [own, to]: [IpAddr; 2] = ["fd88::1", "fd88::2"].map(|it| it.parse().unwrap());
        let probe = Probe { is_answer: false, kind: Kind::Foreign { asker: own }, round: 7 };
        let packet = probe.write(own, SocketAddr::new(to, 4_789), 1_500);
        assert_eq!(packet[4..8], [0, 46, 17, 64]);
        assert_eq!(checksum(46 + 17, &packet[8..]), 0xffff);
        let read = Datagram::read(&packet[IPV6_HEADER..], own);
        assert_eq!(read.and_then(|it| Probe::read(&it)), Some(probe));
    }

    #[test]
    fn a_datagram_is_read_as_it_was_written_and_is_no_vxlan() {
        for kind in [Kind::Short, Kind::Long, Kind::Foreign { asker: [10, 0, 0, 1].into() }] {
            let probe = Probe { is_answer: true, kind, round: 0x0102_0304_0506_0708 };
            let written = probe.write(OWN, TO, 1_500);
            let datagram = &written[IPV4_HEADER..];
            assert_eq!(datagram[2..4], TO.port().to_be_bytes());
            assert_eq!(datagram[8] & 0x08, 0, "VXLAN's flag for a valid network number");
            for words in [5, 15] {
                let mut packet = vec![0; usize::from(words) * 4];
                packet[0] = 0x40 | words;
                packet.extend(datagram);
                assert_eq!(
                    Datagram::read(&packet, OWN).and_then(|it| Probe::read(&it)),
                    Some(probe)
                );
                packet.pop();
                assert_eq!(Datagram::read(&packet, OWN).and_then(|it| Probe::read(&it)), None);
            }
        }
    }

    #[test]
    fn a_question_that_was_to_come_under_a_third_address_counts_only_if_it_did() {
        let [asker, third] = [1, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let probe = Probe { is_answer: false, kind: Kind::Foreign { asker }, round: 1 };
        assert_eq!([probe.asker(third), probe.asker(asker)], [Some(asker), None]);
    }

    #[test]
    fn a_long_question_fills_the_uplink_and_its_answer_is_short() {
        let length = |is_answer, mtu| {
            let probe = Probe { is_answer, kind: Kind::Long, round: 1 };
            probe.write(OWN, TO, mtu).len()
        };
        assert_eq!([length(false, 1_500), length(false, 65_536)], [1_500, 65_535]);
        assert_eq!([length(false, 0), length(true, 1_500)], [IPV4_HEADER + SHORT; 2]);
    }
}
