//! A connection to a journal or a syslog server. Every call may block for as long as the receiver
//! likes, so each connection has a thread of its own.

use std::io::{self, Write as _};
use std::net::{
    Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket,
};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::config::Address;
use super::tcp::Tcp;

/// For one address to accept a connection, and for each answer of a TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An open connection.
#[derive(Debug)]
pub(super) enum Connection {
    Unix(UnixStream),
    Unixgram(UnixDatagram),
    Udp(UdpSocket),
    Tcp(Tcp),
    Tls(Box<StreamOwned<ClientConnection, Tcp>>),
}

impl Connection {
    /// Connects to the first address that accepts. Names are resolved anew each time.
    pub(super) fn open(addresses: &[Address]) -> io::Result<Self> {
        first(addresses, |address| match address {
            Address::Unix(path) => UnixStream::connect(path).map(Self::Unix),
            Address::Unixgram(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path).map(|()| Self::Unixgram(socket))
            }
            Address::Udp(host, port) => udp(host, *port).map(Self::Udp),
            Address::Tcp(host, port) => tcp(host, *port).map(Self::Tcp),
            Address::Tls(host, port, tls) => {
                let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
                let mut socket = tcp(host, *port)?;
                socket.stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
                let session = ClientConnection::new(Arc::new(tls.client()?), name);
                let mut session = session.map_err(io::Error::other)?;
                while session.is_handshaking() {
                    session.complete_io(&mut socket)?;
                }
                Ok(Self::Tls(Box::new(StreamOwned::new(session, socket))))
            }
        })
    }

    /// Sends one message.
    pub(super) fn send(&mut self, message: &[u8]) -> io::Result<()> {
        match self {
            Self::Unix(stream) => stream.write_all(message),
            Self::Unixgram(socket) => socket.send(message).map(drop),
            Self::Udp(socket) => socket.send(message).map(drop),
            Self::Tcp(stream) => {
                still_open(&stream.stream).and_then(|()| stream.write_all(message))
            }
            Self::Tls(stream) => {
                still_open(&stream.sock.stream)?;
                stream.write_all(message).and_then(|()| stream.flush())
            }
        }
    }

    /// Ends a connection so that all that was sent arrives. To close a socket with unread data,
    /// such as a TLS server's tickets, would reset it.
    pub(super) fn close(self) -> io::Result<()> {
        let Self::Tls(mut stream) = self else { return Ok(()) };
        stream.conn.send_close_notify();
        stream.flush()?;
        stream.sock.stream.shutdown(Shutdown::Write)?;
        io::copy(&mut stream.sock, &mut io::sink()).map(drop)
    }
}

/// The first write to a TCP connection that the receiver has closed would succeed, and be lost.
fn still_open(stream: &TcpStream) -> io::Result<()> {
    let mut closed = [PollFd::new(stream.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP))];
    match poll(&mut closed, PollTimeout::ZERO)? {
        0 => Ok(()),
        _ => Err(io::ErrorKind::ConnectionReset.into()),
    }
}

fn tcp(host: &str, port: u16) -> io::Result<Tcp> {
    let connect = |addr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT);
    Tcp::new(first((host, port).to_socket_addrs()?, connect)?, host)
}

fn udp(host: &str, port: u16) -> io::Result<UdpSocket> {
    // No answer tells which address of a name is served; IPv4 is the likelier one, as in Go.
    let mut addrs: Vec<_> = (host, port).to_socket_addrs()?.collect();
    addrs.sort_by_key(SocketAddr::is_ipv6);
    first(addrs, |addr| {
        let socket = match addr {
            SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
        }?;
        socket.connect(addr).map(|()| socket)
    })
}

/// The first success, or the last error.
fn first<A, T>(
    candidates: impl IntoIterator<Item = A>,
    connect: impl Fn(A) -> io::Result<T>,
) -> io::Result<T> {
    let mut last = Err(io::ErrorKind::AddrNotAvailable.into());
    for candidate in candidates {
        last = connect(candidate);
        if last.is_ok() {
            break;
        }
    }
    last
}
