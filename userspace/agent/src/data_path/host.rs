//! Host reachability check for a node whose data path does not respond: it tells a closed port from
//! a lost path.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket as StdSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use shoal_routing::datagram::checksum;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The managers' default port, which firewalls that drop pings have open between nodes.
const TCP_PORT: u16 = 2377;

/// Those of the hosts that respond in time.
pub(super) async fn responding(hosts: Vec<IpAddr>, within: Duration) -> BTreeSet<IpAddr> {
    let ask = |host| async move {
        let is_pinged = matches!(timeout(within / 2, ping(host)).await, Ok(Ok(())));
        let responds = is_pinged
            || match timeout(within / 2, TcpStream::connect((host, TCP_PORT))).await {
                Ok(Ok(_)) => true,
                Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
                Err(_late) => false,
            };
        responds.then_some(host)
    };
    let asked: JoinSet<_> = hosts.into_iter().map(ask).collect();
    asked.join_all().await.into_iter().flatten().collect()
}

/// Waits for an echo reply.
async fn ping(host: IpAddr) -> io::Result<()> {
    let to = SocketAddr::new(host, 0);
    let (protocol, request, reply) =
        if host.is_ipv4() { (Protocol::ICMPV4, 8, 0) } else { (Protocol::ICMPV6, 128, 129) };
    let socket = Socket::new(Domain::for_address(to), Type::RAW, Some(protocol))?;
    socket.connect(&to.into())?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(StdSocket::from(OwnedFd::from(socket)))?;
    // Sequence number 1: some kernels give an all-zero reply a checksum that they reject.
    let mut echo = [request, 0, 0, 0, 0, 0, 0, 1];
    // With IPv6, the kernel writes the checksum.
    if host.is_ipv4() {
        [echo[2], echo[3]] = checksum(0, &echo).to_be_bytes();
    }
    socket.send(&echo).await?;
    let mut packet = [0; 64];
    loop {
        let length = socket.recv(&mut packet).await?;
        let header = if host.is_ipv4() { usize::from(packet[0] & 0xf) * 4 } else { 0 };
        if packet[..length].get(header) == Some(&reply) {
            return Ok(());
        }
    }
}
