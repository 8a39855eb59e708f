//! Runs a task's readiness check.
//!
//! Probes start inside the task's network namespace and go to its own address. So they need no tool
//! in the image, reach nothing that the task could not, and are not counted as its traffic. A
//! forwarder's go from the host to its external backend.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use shoal_api::readiness::Probe;
use shoal_api::{ReadinessCheck, Task};
use shoal_shim::netns;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::findings::Findings;
use super::syn_probe::SynProbe;

/// The longest interval until the first result, so that a long one does not delay a task's start.
const START_INTERVAL: Duration = Duration::from_millis(500);
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// Another cause of failure is reported after this time at the earliest: each is a write to Raft.
const CAUSE_LIFETIME: Duration = Duration::from_secs(10);
/// The most that is read of a response's header, and of its body.
const RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct ReadyCheck {
    options: ReadinessCheck,
    probe: Probe,
    target: SocketAddr,
    /// The task's other addresses, for a server that listens on only one.
    fallbacks: Vec<SocketAddr>,
    /// `None` for the host's.
    netns: Option<OwnedFd>,
}

struct Failure {
    text: String,
    /// Nothing listens on the address.
    is_refused: bool,
}

/// What one attempt needs.
enum Sockets {
    Tcp(SynProbe),
    /// With the path.
    Http(TcpSocket, String),
}

impl ReadyCheck {
    pub(super) fn of(task: &Task, address: IpAddr, netns: Option<OwnedFd>) -> Option<Self> {
        let options = task.readiness()?.clone();
        let probe: Probe = options.probe.parse().ok()?;
        let target: SocketAddr = (address, probe.port(&task.ports)?).into();
        Some(Self { options, probe, target, fallbacks: Vec::new(), netns })
    }

    pub(super) fn with_fallbacks(self, addresses: impl Iterator<Item = IpAddr>) -> Self {
        Self { fallbacks: addresses.map(|it| (it, self.target.port()).into()).collect(), ..self }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self, findings: watch::Sender<Findings>) {
        let mut was_ready = !findings.borrow().is_unchecked;
        // The last result, and how often in a row it came.
        let (mut streak, mut told_at) = ((true, 0_u32), Instant::now());
        loop {
            let began = Instant::now();
            match self.sockets() {
                // The host has no IPv6.
                Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                    tell(&findings, Some(format!("not ready: {error}")), Duration::ZERO);
                }
                // That says nothing about the task.
                Err(error) => tracing::debug!(%error, "cannot open a socket for a readiness check"),
                Ok(sockets) => {
                    let failure = match self.attempt(sockets).await {
                        Err(failure) if failure.is_refused && self.fall_back().await => None,
                        result => result.err().map(|failure| failure.text),
                    };
                    let passes = failure.is_none();
                    streak =
                        (passes, if streak.0 == passes { streak.1.saturating_add(1) } else { 1 });
                    let is_decided =
                        streak.1 >= self.options.threshold(passes) || passes && !was_ready;
                    was_ready |= passes;
                    if is_decided && tell(&findings, failure, told_at.elapsed()) {
                        told_at = Instant::now();
                    }
                }
            }
            let longest = if was_ready { Duration::MAX } else { START_INTERVAL };
            sleep_until(began + self.options.interval().min(longest)).await;
        }
    }

    /// Checks the other addresses, and keeps to the first that passes.
    async fn fall_back(&mut self) -> bool {
        for index in 0..self.fallbacks.len() {
            std::mem::swap(&mut self.target, &mut self.fallbacks[index]);
            if let Ok(sockets) = self.sockets()
                && self.attempt(sockets).await.is_ok()
            {
                return true;
            }
            std::mem::swap(&mut self.target, &mut self.fallbacks[index]);
        }
        false
    }

    fn sockets(&self) -> io::Result<Sockets> {
        let open = || match &self.probe {
            Probe::Tcp(_) => SynProbe::open(self.target).map(Sockets::Tcp),
            Probe::Http(_, path) => {
                let new = if self.target.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
                Ok(Sockets::Http(new()?, path.clone()))
            }
        };
        match &self.netns {
            Some(netns) => netns::inside(netns, open),
            None => open(),
        }
    }

    /// A server that checks the host's name cannot list its tasks' addresses.
    fn host(&self) -> String {
        match self.netns {
            Some(_) => format!("localhost:{}", self.target.port()),
            None => self.target.to_string(),
        }
    }

    async fn attempt(&self, sockets: Sockets) -> Result<(), Failure> {
        let (limit, mut status) = (self.options.timeout(), None);
        let deadline = Instant::now() + limit;
        let is_in_time = match sockets {
            Sockets::Tcp(probe) => probe.run(deadline).await,
            Sockets::Http(socket, path) => {
                let exchange = async {
                    let stream = socket.connect(self.target).await?;
                    // A connection to a free port may get that very port, and meet itself.
                    if stream.local_addr()? == self.target {
                        return Err(io::ErrorKind::ConnectionRefused.into());
                    }
                    get(stream, self.host(), &path, &mut status).await.map(|()| true)
                };
                timeout_at(deadline, exchange).await.unwrap_or(Ok(false))
            }
        };
        let is_refused =
            is_in_time.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused);
        let why = match (is_in_time, status) {
            (_, Some(200..400)) | (Ok(true), None) => return Ok(()),
            (_, Some(status)) => format!("status {status}"),
            (Err(error), None) if error.raw_os_error().is_some() => error.kind().to_string(),
            (Err(error), None) => error.to_string(),
            (Ok(false), None) => format!("timeout after {limit:?}"),
        };
        Err(Failure { text: format!("not ready: {why} (--ready {})", self.probe), is_refused })
    }
}

/// For an external backend without a TCP port: the host must have a route to it. Sends nothing.
pub(super) async fn check_route(server: IpAddr, findings: watch::Sender<Findings>) {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    loop {
        let routed = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((server, 9)));
        tell(&findings, routed.err().map(|it| format!("not ready: {}", it.kind())), Duration::ZERO);
        sleep_until(Instant::now() + ROUTE_INTERVAL).await;
    }
}

/// Returns whether that was news.
fn tell(findings: &watch::Sender<Findings>, failure: Option<String>, since: Duration) -> bool {
    findings.send_if_modified(|known| {
        let is_news = known.is_unchecked
            || known.not_ready.is_some() != failure.is_some()
            || known.not_ready != failure && since >= CAUSE_LIFETIME;
        if is_news {
            (known.is_unchecked, known.not_ready) = (false, failure);
        }
        is_news
    })
}

/// Sets the status as soon as it is known. The body is read only to spare the server a reset.
async fn get(
    stream: TcpStream,
    host: String,
    path: &str,
    status: &mut Option<u16>,
) -> io::Result<()> {
    let request = Request::get(path)
        .header(HOST, host)
        .header(USER_AGENT, "shoal-readiness")
        .header(ACCEPT, "*/*")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let mut builder = http1::Builder::new();
    builder.max_buf_size(RESPONSE_BYTES).title_case_headers(true);
    let (mut sender, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let exchange = async move {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        *status = Some(response.status().as_u16());
        let _ = Limited::new(response.into_body(), RESPONSE_BYTES).collect().await;
        Ok(())
    };
    // The connection's own error reaches the request, too.
    tokio::join!(exchange, connection).0
}
