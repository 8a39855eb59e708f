//! Finds out whether a TCP port is open, without the server's program noticing.
//!
//! Servers log connections that say nothing, and some, such as MariaDB, ban their source. So the
//! SYN goes out by a raw socket. No TCP socket expects the SYN-ACK, and the kernel answers it with
//! a reset. A TCP socket would complete the handshake unless the daemon closed it within 200 ms.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use shoal_routing::segment::Segment;
use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// Until a SYN is repeated, as in TCP.
const RETRANSMISSION: Duration = Duration::from_secs(1);
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;
/// The option for an MSS that every path carries. Some firewalls drop a SYN without one.
const MSS: u32 = 0x0204_0000 | 1_220;

/// The sockets for one probe.
pub(super) struct SynProbe {
    raw: Socket,
    /// Keeps other connections off the source port.
    port: Socket,
    target: SocketAddr,
}

impl SynProbe {
    /// Opens them in the thread's network namespace.
    pub(super) fn open(target: SocketAddr) -> io::Result<Self> {
        let domain = Domain::for_address(target);
        let port = Socket::new(domain, Type::STREAM, None)?;
        let any: IpAddr = if target.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        port.bind(&SocketAddr::new(any, 0).into())?;
        let raw = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::TCP))?;
        raw.attach_filter(&filter(target, local_addr(&port)?.port()))?;
        Ok(Self { raw, port, target })
    }

    /// Returns whether a SYN-ACK has come before the deadline.
    pub(super) async fn run(self, deadline: Instant) -> io::Result<bool> {
        let Self { raw, port, target } = self;
        raw.connect(&SocketAddr::new(target.ip(), 0).into())?;
        let source = SocketAddr::new(local_addr(&raw)?.ip(), local_addr(&port)?.port());
        // A raw socket is written and read as one for datagrams is.
        let (raw, sequence) = (UdpSocket::from_std(raw.into())?, rand::random());
        let mut icmp_error = None;
        while Instant::now() < deadline {
            SockRef::from(&raw).send(&syn(source, target, sequence))?;
            let (until, mut packet) = (deadline.min(Instant::now() + RETRANSMISSION), [0; 128]);
            while let Ok(read) = timeout_at(until, raw.recv(&mut packet)).await {
                match read.map(|length| answer(&packet[..length], target, sequence)) {
                    Ok(Some(flags)) if flags & RST != 0 => {
                        return Err(io::Error::from_raw_os_error(libc::ECONNREFUSED));
                    }
                    Ok(Some(flags)) if flags & SYN != 0 => return Ok(true),
                    Ok(_) => {}
                    // It may be about another port of that host, so it only explains a failure.
                    Err(error) => icmp_error = Some(error),
                }
            }
            icmp_error = raw.take_error()?.or(icmp_error);
        }
        icmp_error.map_or(Ok(false), Err)
    }
}

fn local_addr(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// A raw socket would get all TCP segments. This passes those from the target's port to ours.
fn filter(target: SocketAddr, port: u16) -> [SockFilter; 5] {
    // Only with IPv4 does a packet begin with the IP header.
    let header = if target.is_ipv4() { 0xb1 } else { 0x01 };
    [
        // ldx 4*([0]&0xf), or ldx #0
        SockFilter::new(header, 0, 0, 0),
        // ld [x+0]
        SockFilter::new(0x40, 0, 0, 0),
        // jeq #ports
        SockFilter::new(0x15, 0, 1, u32::from(target.port()) << 16 | u32::from(port)),
        // ret #all, ret #0
        SockFilter::new(0x06, 0, 0, u32::MAX),
        SockFilter::new(0x06, 0, 0, 0),
    ]
}

fn syn(from: SocketAddr, to: SocketAddr, sequence: u32) -> Vec<u8> {
    Segment { from, to, sequence, acknowledged: 0, flags: SYN, options: &[MSS] }.write()
}

/// The TCP flags of a packet that acknowledges the SYN with this sequence number.
fn answer(packet: &[u8], target: SocketAddr, sequence: u32) -> Option<u8> {
    let header = if target.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let [.., a, b, c, d, _, flags] = *packet.get(header..)?.first_chunk::<14>()?;
    let acknowledges = u32::from_be_bytes([a, b, c, d]) == sequence.wrapping_add(1);
    (flags & ACK != 0 && acknowledges).then_some(flags)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// `None` if raw sockets are not allowed.
    fn open(target: SocketAddr) -> Option<SynProbe> {
        if !nix::unistd::Uid::effective().is_root() {
            eprintln!("SKIPPED: raw sockets need root");
            return None;
        }
        Some(SynProbe::open(target).unwrap())
    }

    #[tokio::test]
    async fn a_server_never_accepts_a_probe_however_slow_the_daemon_is() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let server = TcpListener::bind(address).unwrap();
            let target = server.local_addr().unwrap();
            let Some(probe) = open(target) else { return };
            // The first poll sends the SYN. The next comes after TCP's longest delay of an ACK.
            let mut answered = std::pin::pin!(probe.run(Instant::now() + TIMEOUT));
            assert!(futures::poll!(&mut answered).is_pending());
            let listener = SockRef::from(&server);
            listener.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
            assert_eq!(server.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
            assert!(answered.await.unwrap());
            let client = TcpStream::connect(target).unwrap();
            assert_eq!(server.accept().unwrap().1, client.local_addr().unwrap());
        }
    }

    #[tokio::test]
    async fn a_closed_port_refuses_and_a_full_queue_does_not_answer() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let server = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
            server.bind(&address.into()).unwrap();
            let target = local_addr(&server).unwrap();
            let Some(probe) = open(target) else { return };
            let refused = probe.run(Instant::now() + TIMEOUT).await;
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            server.listen(0).unwrap();
            let _queued = TcpStream::connect(target).unwrap();
            let deadline = Instant::now() + Duration::from_millis(100);
            assert!(!open(target).unwrap().run(deadline).await.unwrap());
        }
    }
}
