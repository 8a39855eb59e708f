//! Sends one check to a task or an external backend, and says how it has failed.

mod failure;
mod http;
mod syn;
mod udp;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use shoal_api::ReadinessCheck;
use shoal_api::probe::{Probe, ProbeKind};
use shoal_shim::netns;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout_at};

use self::failure::Outcome;
pub(super) use self::failure::{Failure, FailureKind};
use self::syn::SynProbe;
pub(super) use self::udp::UdpProbe;

/// The header of the PROXY protocol, version 2, for a connection that has no client behind it.
const LOCAL_PROXY_HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

/// Counts equal results in a row, so that a single one changes nothing.
#[derive(Debug, Default)]
pub(super) struct Streak {
    passes: bool,
    count: u32,
}

impl Streak {
    /// Adds a result. Returns whether it has come often enough to count.
    pub(super) fn add(&mut self, passes: bool, options: &ReadinessCheck) -> bool {
        let before = if self.passes == passes { self.count } else { 0 };
        *self = Self { passes, count: before.saturating_add(1) };
        self.count >= options.threshold(passes)
    }
}

/// One check of one server.
pub(super) struct Prober {
    pub(super) options: ReadinessCheck,
    pub(super) probe: Probe,
    /// Whether the server wants a PROXY header before a request.
    pub(super) sends_proxy_header: bool,
    /// `None` for the host's.
    netns: Option<OwnedFd>,
    /// It stays open, because an ICMP error may come seconds after its datagram.
    udp: Option<UdpProbe>,
}

impl Prober {
    pub(super) fn new(options: ReadinessCheck, probe: Probe, netns: Option<OwnedFd>) -> Self {
        Self { options, probe, sends_proxy_header: false, netns, udp: None }
    }

    /// Checks once.
    ///
    /// # Errors
    /// No socket could be opened, which says nothing about the server.
    pub(super) async fn attempt(&mut self, target: SocketAddr) -> io::Result<Outcome> {
        let limit = self.options.timeout();
        let deadline = Instant::now() + limit;
        Ok(match self.probe.kind {
            ProbeKind::Tcp => match self.open(|| SynProbe::open(target))?.run(deadline).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(Failure::timeout(FailureKind::Silent, limit)),
                Err(error) => Err(Failure::unreachable(&error)),
            },
            ProbeKind::Dns | ProbeKind::Udp => {
                let udp = match self.udp.take().filter(|it| it.target == target) {
                    Some(udp) => udp,
                    None => self.open(|| UdpProbe::open(target))?,
                };
                self.udp.insert(udp).run(&self.probe, limit).await
            }
            ProbeKind::Http | ProbeKind::Https | ProbeKind::Grpc | ProbeKind::Grpcs => {
                let new = if target.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
                self.request(self.open(new)?, target, deadline).await
            }
        })
    }

    fn open<T: Send>(&self, open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        match &self.netns {
            Some(netns) => netns::inside(netns, open),
            None => open(),
        }
    }

    async fn request(&self, socket: TcpSocket, target: SocketAddr, deadline: Instant) -> Outcome {
        let mut stream = timeout_at(deadline, socket.connect(target))
            .await
            .map_err(|_| Failure::timeout(FailureKind::Silent, self.options.timeout()))?
            .map_err(|error| Failure::unreachable(&error))?;
        // A connection to a free port may get that very port, and meet itself.
        if stream.local_addr().is_ok_and(|own| own == target) {
            return Err(Failure::unreachable(&ErrorKind::ConnectionRefused.into()));
        }
        if self.sends_proxy_header {
            stream.write_all(LOCAL_PROXY_HEADER).await.map_err(Failure::broken)?;
        }
        let host = match self.netns {
            _ if !self.options.host.is_empty() => self.options.host.clone(),
            // A server that checks the host's name cannot list its tasks' addresses.
            Some(_) => format!("localhost:{}", target.port()),
            None => target.to_string(),
        };
        let request = http::Request { probe: &self.probe, options: &self.options, host };
        request.send(stream, deadline).await
    }
}

#[cfg(test)]
mod tests;
