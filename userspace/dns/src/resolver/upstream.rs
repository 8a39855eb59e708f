//! The servers that get a task's queries for external names, and the failover between them.
//!
//! They are asked in their order, and the next one also gets a query that has waited for a moment.
//! An earlier server may know names that a later one does not, as in a VPN. So a later server's
//! "no such name" counts only once the earlier ones have failed, or are known to be down.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use shoal_routing::Names;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::exchange::{self, Question};
use super::task_sockets::TaskSockets;
use crate::host_dns::HostDns;

/// Further servers are ignored, as in glibc.
pub(crate) const SERVERS_MAX: usize = 3;
/// How long a server has for its response.
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a server that is not known to be down has before the next one is asked too.
pub(super) const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// The highest TTL of a record from a server other than the first, in seconds.
const FAILOVER_TTL: u32 = 5;
/// How long the host's `resolv.conf` is used before it is read again.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);

/// One list of servers.
#[derive(Debug)]
pub(super) struct Upstream {
    /// No two lists have the same, so none gets another's responses from the cache.
    pub(super) id: u64,
    servers: Vec<Arc<Server>>,
}

#[derive(Debug)]
struct Server {
    address: SocketAddr,
    task_sockets: Option<TaskSockets>,
    liveness: Mutex<Liveness>,
    /// The one query that holds this goes on when another server has responded first. Its end shows
    /// whether this server is down.
    probe: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Liveness {
    responded_at: Option<Instant>,
    /// The queries that have failed since then.
    failures: u8,
}

impl Liveness {
    /// One failure may be due to the name, which any task can choose.
    fn is_down(&self) -> bool {
        self.failures >= 2
    }
}

/// What decides how a task's queries get to a server.
pub(super) struct Reach<'a> {
    pub(super) names: &'a Names,
    pub(super) networks: &'a [u32],
    /// Without it, only the servers that the task reaches itself are asked.
    pub(super) has_egress: bool,
}

/// The host's servers and search domains.
#[derive(Debug)]
pub(super) struct Host {
    dns: HostDns,
    pub(super) upstream: Arc<Upstream>,
}

impl Host {
    pub(super) fn current() -> Arc<Self> {
        static HOST: LazyLock<Mutex<(Instant, Arc<Host>)>> =
            LazyLock::new(|| Mutex::new((Instant::now(), Host::new(HostDns::read()))));
        let (read_at, host) = &mut *HOST.lock();
        if read_at.elapsed() >= REREAD_INTERVAL {
            let dns = HostDns::read();
            *read_at = Instant::now();
            if dns != host.dns {
                *host = Self::new(dns);
            }
        }
        Arc::clone(host)
    }

    fn new(dns: HostDns) -> Arc<Self> {
        let upstream = Arc::new(Upstream::new(dns.servers.iter().map(|server| (*server, None))));
        Arc::new(Self { dns, upstream })
    }

    pub(super) fn search(&self) -> &[String] {
        &self.dns.search
    }
}

impl Upstream {
    pub(super) fn new(
        servers: impl IntoIterator<Item = (SocketAddr, Option<TaskSockets>)>,
    ) -> Self {
        static IDS: AtomicU64 = AtomicU64::new(0);
        let server = |(address, task_sockets)| {
            let probe = Arc::new(Semaphore::new(1));
            Arc::new(Server { address, task_sockets, liveness: Mutex::default(), probe })
        };
        let servers = servers.into_iter().take(SERVERS_MAX).map(server).collect();
        Self { id: IDS.fetch_add(1, Ordering::Relaxed), servers }
    }

    /// Returns the servers that may be asked, each with whether that is done from the task.
    fn reachable(&self, reach: &Reach<'_>) -> Vec<(&Arc<Server>, bool)> {
        let is_inside = |server: &Server| {
            let ip = server.address.ip();
            let is_near = ip.is_loopback() || reach.names.reverse(reach.networks, ip).is_some();
            is_near && server.task_sockets.is_some()
        };
        let servers = self.servers.iter().map(|server| (server, is_inside(server)));
        servers.filter(|(_, is_inside)| *is_inside || reach.has_egress).collect()
    }

    pub(super) fn is_reachable(&self, reach: &Reach<'_>) -> bool {
        !self.reachable(reach).is_empty()
    }

    /// Returns the best response, if there is any.
    pub(super) async fn ask(&self, question: &Question, reach: &Reach<'_>) -> Option<Message> {
        let mut unasked = self.reachable(reach).into_iter().enumerate();
        let mut attempts = FuturesUnordered::new();
        // These are the indexes of the servers that are up and have not finished.
        let mut awaited = Vec::new();
        let (mut negative, mut failure) = (None::<(usize, Message)>, None);
        loop {
            // A server that is down is still asked, so that its return is noticed.
            for (index, (server, from_task)) in unasked.by_ref().filter(|_| negative.is_none()) {
                let attempt = server.attempt(question.clone(), from_task);
                attempts.push(attempt.map(move |response| (index, response)));
                if !server.liveness.lock().is_down() {
                    awaited.push(index);
                    break;
                }
            }
            let finished = tokio::select! {
                finished = attempts.next() => finished,
                () = sleep(HEDGE_DELAY), if unasked.len() > 0 => continue,
            };
            let Some((index, response)) = finished else { return failure };
            awaited.retain(|other| *other != index);
            match response.map(|it| if index == 0 { it } else { short_lived(it) }) {
                Some(it) if is_failure(&it) => failure = Some(it),
                Some(it) if !it.answers.is_empty() => return Some(it),
                Some(it) if negative.as_ref().is_none_or(|(of, _)| index < *of) => {
                    negative = Some((index, it));
                }
                _ => {}
            }
            let is_final = |(of, _): &mut (usize, _)| awaited.iter().all(|other| *other > *of);
            if let Some((_, response)) = negative.take_if(is_final) {
                return Some(response);
            }
        }
    }
}

/// The first server might have responded differently, so a later one's response is soon forgotten.
fn short_lived(mut response: Message) -> Message {
    response.answers.iter_mut().for_each(|record| record.ttl = record.ttl.min(FAILOVER_TTL));
    response
        .authorities
        .iter_mut()
        .filter(|it| it.record_type() == RecordType::SOA)
        .for_each(|record| record.ttl = 0);
    response
}

fn is_failure(response: &Message) -> bool {
    matches!(response.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused)
}

impl Server {
    fn attempt(
        self: &Arc<Self>,
        question: Question,
        from_task: bool,
    ) -> BoxFuture<'static, Option<Message>> {
        let (server, probe) = (Arc::clone(self), Arc::clone(&self.probe).try_acquire_owned());
        let attempt = async move { server.ask(&question, from_task).await };
        let Ok(probe) = probe else { return attempt.boxed() };
        tokio::spawn(attempt.inspect(|_| drop(probe))).map(|ended| ended.ok().flatten()).boxed()
    }

    async fn ask(&self, question: &Question, from_task: bool) -> Option<Message> {
        let began = Instant::now();
        let response = timeout(SERVER_TIMEOUT, async {
            match self.task_sockets.as_ref().filter(|_| from_task) {
                Some(socket) => socket.ask(question).await,
                None => exchange::from_host(self.address, question).await,
            }
        });
        let response = response.await.map_err(io::Error::from).flatten();
        let mut liveness = self.liveness.lock();
        match &response {
            Ok(_) => *liveness = Liveness { responded_at: Some(Instant::now()), failures: 0 },
            Err(error) => {
                tracing::debug!(server = %self.address, %error, "upstream DNS query failed");
            }
        }
        // A server that has responded to another query meanwhile only has trouble with this name.
        if liveness.responded_at.is_none_or(|at| at < began) {
            liveness.failures = liveness.failures.saturating_add(1);
        }
        response.ok()
    }
}
