//! Sockets with chosen source addresses, and the tasks' line protocol.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use socket2::{Domain, Socket, Type};

use crate::server::FAILED;

/// Enough for two retransmissions of a SYN.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// A client's address, in either family.
#[derive(Clone, Copy, Debug)]
pub enum Source {
    Allowed(u16),
    Forbidden,
}

/// Who responded.
pub struct Identity {
    pub task: String,
    pub version: u32,
}

impl Source {
    /// One that no recent client had, so that affinity does not know it.
    pub fn fresh() -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        Self::Allowed(NEXT.fetch_add(1, Ordering::Relaxed).max(1))
    }

    fn toward(self, server: SocketAddr) -> SocketAddr {
        let (v4, v6, number) = match self {
            Self::Allowed(number) => (18, 0xfd18, number),
            Self::Forbidden => (19, 0xfd19, 1),
        };
        let [high, low] = number.to_be_bytes();
        let ip: IpAddr = match server {
            SocketAddr::V4(_) => [198, v4, high, low].into(),
            SocketAddr::V6(_) => [v6, 0, 0, 0, 0, 0, 0, number].into(),
        };
        SocketAddr::new(ip, 0)
    }

    pub fn connect(self, server: SocketAddr, timeout: Duration) -> Result<TcpStream> {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM, None)?;
        socket.bind(&self.toward(server).into())?;
        socket.connect_timeout(&server.into(), timeout).context("cannot connect")?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(socket.into())
    }

    /// A connected socket that does not block.
    pub fn datagrams(self, server: SocketAddr) -> Result<UdpSocket> {
        let socket = UdpSocket::bind(self.toward(server))?;
        socket.connect(server)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    /// One request on a new connection.
    pub fn ask(self, server: SocketAddr, request: &str) -> Result<Identity> {
        identity(&exchange(&self.connect(server, TIMEOUT)?, request)?)
    }
}

/// What a socket's datagrams hold, and the responses to them repeat.
pub fn token(socket: &UdpSocket) -> String {
    socket.local_addr().expect("it is bound").to_string()
}

/// A failure only reports an earlier ICMP error.
pub fn send_datagram(socket: &UdpSocket) {
    let _ = socket.send(token(socket).as_bytes());
}

/// Sends a line, and reads one.
pub fn exchange(mut stream: &TcpStream, request: &str) -> Result<String> {
    stream.write_all(format!("{request}\r\n").as_bytes()).context("cannot send")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).context("no response")?;
    ensure!(line.ends_with('\n'), "the connection was closed");
    Ok(line.trim_end().to_owned())
}

pub fn identity(response: &str) -> Result<Identity> {
    if let Some(cause) = response.strip_prefix(FAILED) {
        bail!("{cause}");
    }
    let fields = response.trim_end().split_once(' ');
    let fields = fields.and_then(|(task, version)| Some((task, version.parse().ok()?)));
    let (task, version) = fields.with_context(|| format!("unexpected response {response:?}"))?;
    Ok(Identity { task: task.to_owned(), version })
}
