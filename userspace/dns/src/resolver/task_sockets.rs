//! Asks a `--dns` server that only its task can reach: on an overlay network, or on its loopback.
//!
//! The name server may not enter the task's network namespace. So the daemon opens one UDP and one
//! TCP socket there. All datagrams share the first, and the second is connected anew for each
//! query.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;

use hickory_proto::op::Message;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::{Mutex, broadcast};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::exchange::{
    CONNECT_TIMEOUT, Question, any_address, over_tcp, read_response, receive, send_until,
};

/// The most responses that wait to be looked at.
const BACKLOG: usize = 64;

#[derive(Debug)]
pub(crate) struct TaskSockets {
    pub(super) server: SocketAddr,
    udp: Arc<UdpSocket>,
    received: broadcast::Sender<Result<Arc<[u8]>, io::ErrorKind>>,
    _reader: JoinSet<()>,
    tcp: Mutex<OwnedFd>,
}

impl TaskSockets {
    /// Opens the descriptors for [`new`](Self::new) in the caller's network namespace.
    pub(crate) fn open(server: SocketAddr) -> io::Result<[OwnedFd; 2]> {
        let udp = std::net::UdpSocket::bind(any_address(server))?;
        udp.connect(server)?;
        udp.set_nonblocking(true)?;
        let family = if server.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        Ok([udp.into(), socket(family, SockType::Stream, flags, None)?])
    }

    pub(crate) fn new([udp, tcp]: [OwnedFd; 2]) -> io::Result<Self> {
        let udp = Arc::new(UdpSocket::from_std(udp.into())?);
        let (received, mut reader) = (broadcast::Sender::new(BACKLOG), JoinSet::new());
        let (from, to) = (Arc::clone(&udp), received.clone());
        reader.spawn(async move {
            loop {
                let datagram = receive(&from).await.map(Arc::from).map_err(|error| error.kind());
                // It is no error that no query is waiting.
                let _ = to.send(datagram);
            }
        });
        Ok(Self { server: udp.peer_addr()?, udp, received, _reader: reader, tcp: tcp.into() })
    }

    pub(super) async fn ask(&self, question: &Question) -> io::Result<Message> {
        let query = question.message();
        if question.by_tcp {
            let tcp = self.tcp.lock().await;
            let _in_use = Disconnect(&tcp);
            let socket = TcpSocket::from_std_stream(tcp.try_clone()?.into());
            if let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, socket.connect(self.server)).await
            {
                return over_tcp(&mut stream, &query).await;
            }
        }
        let (id, mut received) = (query.metadata.id.to_be_bytes(), self.received.subscribe());
        let response = async {
            loop {
                // A query that has missed its response is sent again.
                let Ok(datagram) = received.recv().await else { continue };
                let datagram = datagram?;
                if datagram.starts_with(&id)
                    && let Ok(response) = read_response(&query, &datagram)
                {
                    return Ok(response);
                }
            }
        };
        send_until(&self.udp, &query, response).await
    }
}

/// Returns a TCP socket to its unconnected state when it is dropped.
struct Disconnect<'a>(&'a OwnedFd);

impl Drop for Disconnect<'_> {
    #[expect(unsafe_code, reason = "nix has no address of the family AF_UNSPEC")]
    fn drop(&mut self) {
        let unspecified = nix::libc::sockaddr { sa_family: 0, sa_data: [0; 14] };
        // SAFETY: the address has 16 bytes and outlives the call, which only reads it.
        unsafe { nix::libc::connect(self.0.as_raw_fd(), &raw const unspecified, 16) };
    }
}
