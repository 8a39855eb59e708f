//! Packet sockets for ARP, NDP and heartbeats, on all interfaces. No firewall sees them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use futures::future::select_all;
use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use shoal_datapath::abi::Mac;
use shoal_routing::classic_bpf::{JUMP_IF_EQUAL, LOAD_BYTE, RETURN};
use shoal_routing::floating::Action;
use shoal_routing::floating::frames::{
    self, ADVERTISEMENT, Claim, ETHERTYPE_ARP, ETHERTYPE_HEARTBEAT, ETHERTYPE_IPV6, Frame, ICMPV6,
};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::host::Link;

/// Messages that are read at a time, so that a flood leaves time for the rest.
const READ_MAX: usize = 256;
/// Enough of a message to read its claim.
const SNAPSHOT: u8 = 64;

/// A claim, with who made it and where.
pub(super) struct Heard {
    pub(super) claim: Claim,
    pub(super) from: Mac,
    /// Index of the interface.
    pub(super) interface: u32,
}

/// One socket for each Ethernet type that some IP needs.
#[derive(Default)]
pub(super) struct Sockets(Vec<LinkSocket>);

impl Sockets {
    pub(super) fn provide<'a>(&mut self, ips: impl Iterator<Item = &'a IpAddr>) -> io::Result<()> {
        let mut types: BTreeSet<u16> = ips.flat_map(|ip| ethertypes(*ip)).collect();
        self.0.retain(|socket| types.remove(&socket.ethertype));
        types.into_iter().try_for_each(|it| LinkSocket::open(it).map(|it| self.0.push(it)))
    }

    pub(super) fn can_probe(&self, ip: IpAddr) -> bool {
        ethertypes(ip).iter().all(|it| self.0.iter().any(|socket| socket.ethertype == *it))
    }

    /// Returns when something may have arrived.
    pub(super) async fn readable(&self) {
        if self.0.is_empty() {
            std::future::pending::<()>().await;
        }
        select_all(self.0.iter().map(|socket| Box::pin(socket.readable()))).await;
    }

    pub(super) fn read(&self) -> Vec<Heard> {
        self.0.iter().flat_map(LinkSocket::read).collect()
    }

    /// Sends the frames of an action.
    ///
    /// * `priority` - for a heartbeat.
    pub(super) fn send(
        &self,
        link: &Link,
        ip: IpAddr,
        action: Action,
        priority: u8,
    ) -> io::Result<()> {
        let frames = match action {
            Action::Probe(to) => vec![frames::probe(ip, link.sender(), to)],
            Action::Heartbeat(to) => vec![frames::heartbeat(ip, to, priority)],
            Action::Announce => frames::announcements(ip, link.sender().mac),
            Action::Take | Action::Release => Vec::new(),
        };
        // Any of them sends every type.
        let socket = self.0.first().ok_or(io::ErrorKind::NotConnected)?;
        frames.iter().try_for_each(|frame| socket.send(link.index, frame))
    }
}

fn ethertypes(ip: IpAddr) -> [u16; 2] {
    [if ip.is_ipv4() { ETHERTYPE_ARP } else { ETHERTYPE_IPV6 }, ETHERTYPE_HEARTBEAT]
}

/// The socket of one Ethernet type.
struct LinkSocket {
    socket: AsyncFd<Socket>,
    ethertype: u16,
}

impl LinkSocket {
    fn open(ethertype: u16) -> io::Result<Self> {
        let protocol = i32::from(ethertype.to_be()).into();
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(protocol))?;
        if ethertype == ETHERTYPE_IPV6 {
            socket.attach_filter(&only_advertisements())?;
        }
        Ok(Self { socket: crate::bpf::sys::watch(socket)?, ethertype })
    }

    /// Returns when something may have arrived.
    async fn readable(&self) {
        if self.socket.readable().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The claims that have arrived.
    fn read(&self) -> Vec<Heard> {
        let (mut heard, mut buffer) = (Vec::new(), [0; SNAPSHOT as usize]);
        for _ in 0..READ_MAX {
            let mut receive = || Ok(recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer)?);
            // Also what the runtime has not heard of yet: silence moves an IP.
            let received =
                self.socket.try_io(Interest::READABLE, |_| receive()).or_else(|_| receive());
            let Ok((length, Some(from))) = received else { break };
            // Of another VLAN, or the host's own.
            if from.pkttype() >= libc::PACKET_OTHERHOST {
                continue;
            }
            let claim = frames::claim(self.ethertype, &buffer[..length]);
            if let (Some(claim), Some(mac), Ok(interface)) =
                (claim, from.addr(), from.ifindex().try_into())
            {
                heard.push(Heard { claim, from: mac, interface });
            }
        }
        heard
    }

    /// * `interface` - its index.
    fn send(&self, interface: u32, frame: &Frame) -> io::Result<()> {
        let to = crate::bpf::sys::link_address(interface, frame.ethertype, frame.to)?;
        sendto(self.socket.as_raw_fd(), &frame.payload, &to, MsgFlags::empty())?;
        Ok(())
    }
}

/// A filter for IPv6 packets.
fn only_advertisements() -> [SockFilter; 6] {
    [
        SockFilter::new(LOAD_BYTE, 0, 0, 6),
        SockFilter::new(JUMP_IF_EQUAL, 0, 3, ICMPV6.into()),
        SockFilter::new(LOAD_BYTE, 0, 0, 40),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, ADVERTISEMENT.into()),
        SockFilter::new(RETURN, 0, 0, SNAPSHOT.into()),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}
