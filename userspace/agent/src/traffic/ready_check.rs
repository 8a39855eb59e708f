//! Runs a task's readiness check.
//!
//! Probes start inside the task's network namespace and go to its own address. So they need no tool
//! in the image, reach nothing that the task could not, and are not counted as its traffic. A
//! forwarder's go from the host to its external backend.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use shoal_api::Task;
use shoal_api::external::Server;
use shoal_api::probe::{Probe, ProbeKind};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::findings::{Findings, Response};
use super::probes::{Failure, FailureKind, Prober, Streak};

/// The longest interval until the first result, so that a long one does not delay a task's start.
const START_INTERVAL: Duration = Duration::from_millis(500);
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// Another cause of failure is reported after this time at the earliest: each is a write to Raft.
const CAUSE_LIFETIME: Duration = Duration::from_secs(10);

pub(super) struct ReadyCheck {
    prober: Prober,
    target: SocketAddr,
    /// The task's other addresses, for a server that listens on only one.
    fallbacks: Vec<SocketAddr>,
    /// The failures by which an external backend says that it must get no connection.
    refusals: &'static [FailureKind],
}

impl ReadyCheck {
    pub(super) fn of(task: &Task, address: IpAddr, netns: Option<OwnedFd>) -> Option<Self> {
        let options = task.readiness()?.clone();
        let probe: Probe = options.probe.parse().ok()?;
        let target: SocketAddr = (address, probe.port_among(&task.ports)?).into();
        let prober = Prober::new(options, probe, netns);
        Some(Self { prober, target, fallbacks: Vec::new(), refusals: &[] })
    }

    /// The check of a forwarder's server.
    pub(super) fn of_server(task: &Task, server: Server) -> Option<Self> {
        let mut check = Self::of(task, server.ip, None)?;
        let port = check.target.port();
        let is_target = server.port == Some(port)
            || server.targets(&task.ports).iter().any(|(_, target)| *target == u32::from(port));
        check.prober.sends_proxy_header =
            is_target && task.spec.as_ref().is_some_and(|it| it.proxy_protocol);
        // A closed target port refuses its clients by itself, and the others may still serve.
        let only_port = matches!(check.prober.probe.kind, ProbeKind::Tcp | ProbeKind::Udp);
        let refusals: &[_] = match only_port && is_target {
            true => &[],
            false => &[FailureKind::Rejected, FailureKind::Closed],
        };
        Some(Self { refusals, ..check })
    }

    pub(super) fn with_fallbacks(self, addresses: impl Iterator<Item = IpAddr>) -> Self {
        Self { fallbacks: addresses.map(|it| (it, self.target.port()).into()).collect(), ..self }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self, findings: watch::Sender<Findings>) {
        let mut was_ready = !findings.borrow().is_unchecked;
        let (mut streak, mut told_at) = (Streak::default(), Instant::now());
        // A refusal holds until the check passes: a standby that stops responding is no primary.
        let mut has_refused = findings.borrow().response.has_refused;
        loop {
            let began = Instant::now();
            match self.prober.attempt(self.target).await {
                // The host has no IPv6.
                Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                    let text = Some(format!("not ready: {error}"));
                    tell(&findings, text, Response::default(), Duration::ZERO);
                }
                // That says nothing about the task.
                Err(error) => tracing::debug!(%error, "cannot open a socket for a readiness check"),
                Ok(outcome) => {
                    let failure = match outcome {
                        Err(it) if it.kind == FailureKind::Closed && self.fall_back().await => None,
                        outcome => outcome.err(),
                    };
                    let (passes, kind) = (failure.is_none(), failure.as_ref().map(|it| it.kind));
                    let is_decided =
                        streak.add(passes, &self.prober.options) || passes && !was_ready;
                    was_ready |= passes;
                    has_refused = kind.is_some_and(|it| has_refused || self.refusals.contains(&it));
                    let response =
                        Response { has_refused, is_silent: kind == Some(FailureKind::Silent) };
                    let text = failure.map(|Failure { text, .. }| {
                        format!("not ready: {text} (--ready {})", self.prober.probe)
                    });
                    if is_decided && tell(&findings, text, response, told_at.elapsed()) {
                        told_at = Instant::now();
                    }
                }
            }
            let longest = if was_ready { Duration::MAX } else { START_INTERVAL };
            sleep_until(began + self.prober.options.interval().min(longest)).await;
        }
    }

    /// Checks the other addresses, and keeps to the first that passes.
    async fn fall_back(&mut self) -> bool {
        for other in &mut self.fallbacks {
            if matches!(self.prober.attempt(*other).await, Ok(Ok(()))) {
                std::mem::swap(&mut self.target, other);
                return true;
            }
        }
        false
    }
}

/// For an external backend without a TCP port: the host must have a route to it. Sends nothing.
pub(super) async fn check_route(server: IpAddr, findings: watch::Sender<Findings>) {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    loop {
        let routed = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((server, 9)));
        let failure = routed.err().map(|it| format!("not ready: {}", it.kind()));
        tell(&findings, failure, Response::default(), Duration::ZERO);
        sleep_until(Instant::now() + ROUTE_INTERVAL).await;
    }
}

/// Returns whether the result or its cause was news.
fn tell(
    findings: &watch::Sender<Findings>,
    failure: Option<String>,
    response: Response,
    since: Duration,
) -> bool {
    let mut is_news = false;
    findings.send_if_modified(|known| {
        is_news = known.is_unchecked
            || known.not_ready.is_some() != failure.is_some()
            || known.not_ready != failure && since >= CAUSE_LIFETIME;
        if is_news {
            (known.is_unchecked, known.not_ready) = (false, failure);
        }
        std::mem::replace(&mut known.response, response) != response || is_news
    });
    is_news
}
