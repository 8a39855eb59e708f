//! A TCP connection to a syslog server, which gives up on a server that has moved.
//!
//! The kernel waits 15 minutes for a host that has vanished. A short timeout would lose the unsent
//! lines whenever a server is slow or a link is down, so it applies only after the server's name
//! has stopped resolving to the connection's address.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};

const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a server at a former address may leave data unacknowledged, in milliseconds.
const MOVED_TIMEOUT_MS: u32 = 5_000;

#[derive(Debug)]
pub(super) struct Tcp {
    pub(super) stream: TcpStream,
    host: String,
    resolved_at: Instant,
}

impl Tcp {
    pub(super) fn new(stream: TcpStream, host: &str) -> io::Result<Self> {
        // A write to a full buffer must not keep the name from being resolved.
        stream.set_write_timeout(Some(RESOLVE_INTERVAL))?;
        Ok(Self { stream, host: host.to_owned(), resolved_at: Instant::now() })
    }

    fn resolve_again(&mut self) -> io::Result<()> {
        let (peer, addresses) = (self.stream.peer_addr()?, (&*self.host, 0).to_socket_addrs());
        self.resolved_at = Instant::now();
        // While DNS fails, the old address is the best one.
        let has_moved = addresses.is_ok_and(|mut all| all.all(|it| it.ip() != peer.ip()));
        let timeout = if has_moved { MOVED_TIMEOUT_MS } else { 0 };
        Ok(setsockopt(&self.stream, sockopt::TcpUserTimeout, &timeout)?)
    }
}

impl Read for Tcp {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl Write for Tcp {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            if self.resolved_at.elapsed() >= RESOLVE_INTERVAL {
                self.resolve_again()?;
            }
            match self.stream.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return written,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::sys::socket::getsockopt;

    use super::*;

    #[test]
    fn only_a_server_whose_name_has_another_address_gets_a_timeout() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        for (host, expected) in [("127.0.0.1", 0), ("127.0.0.2", MOVED_TIMEOUT_MS)] {
            let stream = TcpStream::connect(server.local_addr().unwrap()).unwrap();
            let mut tcp = Tcp::new(stream, host).unwrap();
            tcp.resolved_at -= RESOLVE_INTERVAL;
            tcp.write_all(b"line").unwrap();
            assert_eq!(getsockopt(&tcp.stream, sockopt::TcpUserTimeout).unwrap(), expected);
        }
    }
}
