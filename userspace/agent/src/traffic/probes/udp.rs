//! The checks that send a datagram: `udp` and `dns`.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use shoal_api::probe::{Probe, ProbeKind};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use super::failure::{Failure, FailureKind, Outcome};

/// For how long an ICMP error counts against a port that need not respond. Hosts send one error a
/// second at most, and a failed neighbour lookup causes one every three seconds.
const ERROR_LIFETIME: Duration = Duration::from_secs(5);
/// The longest DNS response without EDNS.
const RESPONSE_BYTES: usize = 512;

/// The socket for the checks of one port.
pub(in crate::traffic) struct UdpProbe {
    pub(super) target: SocketAddr,
    socket: UdpSocket,
    last_error: Option<(Instant, Failure)>,
}

impl UdpProbe {
    /// Opens it in the thread's network namespace.
    pub(in crate::traffic) fn open(target: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(target), Type::DGRAM.nonblocking(), None)?;
        // Otherwise the kernel reports no ICMP error to a socket that is not connected.
        match target {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?,
        }
        Ok(Self { target, socket: UdpSocket::from_std(socket.into())?, last_error: None })
    }

    pub(super) async fn run(&mut self, probe: &Probe, limit: Duration) -> Outcome {
        if probe.kind == ProbeKind::Dns {
            return self.query(&probe.argument, limit).await;
        }
        let payload = probe.payload();
        match self.exchange(&payload, &[], limit).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) if payload.is_empty() => match &self.last_error {
                Some((at, failure)) if at.elapsed() < ERROR_LIFETIME => Err(failure.clone()),
                _ => Ok(()),
            },
            Ok(None) => Err(Failure::timeout(FailureKind::Silent, limit)),
            Err(failure) => Err(failure),
        }
    }

    /// Sends an empty datagram. Returns whether a response has come within the limit.
    pub(in crate::traffic) async fn ping(&mut self, limit: Duration) -> Result<bool, Failure> {
        Ok(self.exchange(&[], &[], limit).await?.is_some())
    }

    /// Asks for a name's IPv4 addresses. Without a name, it asks for the root, and any response
    /// passes: an authoritative server refuses that query.
    async fn query(&mut self, name: &str, limit: Duration) -> Outcome {
        let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        query.metadata.recursion_desired = !name.is_empty();
        let asked = Name::from_ascii(format!("{name}.")).map_err(Failure::broken)?;
        query.add_query(Query::query(asked, RecordType::A));
        let (id, query) =
            (query.metadata.id.to_be_bytes(), query.to_vec().map_err(Failure::broken)?);
        let response = self.exchange(&query, &id, limit).await?;
        let response = response.ok_or_else(|| Failure::timeout(FailureKind::Silent, limit))?;
        match Message::from_vec(&response).map_err(Failure::broken)?.metadata.response_code {
            code if code == ResponseCode::NoError || name.is_empty() => Ok(()),
            code => Err(Failure::new(FailureKind::Rejected, format!("DNS response \"{code}\""))),
        }
    }

    /// Sends a datagram, and returns the first response that begins with the prefix.
    async fn exchange(
        &mut self,
        request: &[u8],
        prefix: &[u8],
        limit: Duration,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let result = timeout(limit, self.request(request, prefix)).await.ok().transpose();
        // The queue of errors would fill the receive buffer.
        while recv(self.socket.as_raw_fd(), &mut [], MsgFlags::MSG_ERRQUEUE).is_ok() {}
        let result = result.map_err(|error| Failure::unreachable(&error));
        match &result {
            Ok(Some(_)) => self.last_error = None,
            Ok(None) => {}
            Err(failure) => self.last_error = Some((Instant::now(), failure.clone())),
        }
        result
    }

    async fn request(&self, request: &[u8], prefix: &[u8]) -> io::Result<Vec<u8>> {
        // A connected socket would keep a source address that the host may lose.
        self.socket.send_to(request, self.target).await?;
        let mut response = [0; RESPONSE_BYTES];
        loop {
            let (length, from) = self.socket.recv_from(&mut response).await?;
            if from == self.target && response[..length].starts_with(prefix) {
                return Ok(response[..length].to_vec());
            }
        }
    }
}
