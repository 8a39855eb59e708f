//! Keeps one connection to every other manager open, and measures the round trip on it.
//!
//! A new connection takes three round trips, which an election does not have. So followers keep
//! theirs to each other as well. A call that times out costs no connection: a probe asks whether
//! the peer still answers on it. If not, it serves on until another is made, because TCP would wait
//! out its own back-off, many seconds, after a cut host is reachable again.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use shoal_api::AnnounceRequest;
use shoal_api::leader_client::LeaderClient;
use shoal_loops::End;
use shoal_transport::{Credentials, Dial};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tracing::debug;

use crate::consensus::address_book::AddressBook;
use crate::consensus::state_machine::Raft;
use crate::consensus::timing::AdaptiveTiming;
use crate::rpc::status;

/// Between two probes, and between two tries to connect that nobody waits for. With
/// [`RETRY_INTERVAL`] it is shorter than the transport's keep-alive, so a probe takes the place of
/// a ping.
const PROBE_INTERVAL: Duration = Duration::from_millis(850);
/// How long a probe may take beside the round trip, before another connection is tried.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Between two tries that somebody waits for: a joining or returning manager is found within this.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// For the answer to a SYN: twice the longest round trip that is supported, and shorter than the
/// kernel's wait before it sends the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// How managers connect to each other. A dead peer is noticed though nothing is asked of it: the
/// next call must not wait for it.
pub fn dial() -> Dial {
    Dial { connect_timeout: CONNECT_TIMEOUT, keepalive_while_idle: true, ..Dial::default() }
}

/// This manager's links, by the peers' Raft ids.
#[derive(Clone)]
pub struct Links {
    book: Arc<AddressBook>,
    credentials: Credentials,
    timing: AdaptiveTiming,
    by_id: Arc<Mutex<BTreeMap<u64, Kept>>>,
}

struct Kept {
    link: Arc<Link>,
    _tending: AbortOnDropHandle<()>,
}

/// The way to one manager.
pub struct Link {
    raft_id: u64,
    book: Arc<AddressBook>,
    /// For as long as the book does not know the manager.
    first_addr: String,
    /// Changes with the outcome of every try to connect.
    open: watch::Sender<Option<Open>>,
    /// Somebody wants a connection, or doubts this one.
    wanted: Notify,
}

/// A connection.
#[derive(Clone)]
pub struct Open {
    /// For calls.
    pub channel: Channel,
    addr: String,
    /// Of our certificate: one that was made under an older certificate may be refused soon.
    generation: u64,
    /// Tells it from the next one.
    since: Instant,
}

/// What a probe found.
enum Probed {
    Answered,
    Silent,
    Broken,
}

impl Links {
    /// None yet.
    pub fn new(book: Arc<AddressBook>, credentials: Credentials, timing: AdaptiveTiming) -> Self {
        Self { book, credentials, timing, by_id: Arc::default() }
    }

    /// The link to a member, which the membership has at `addr`.
    pub fn to(&self, raft_id: u64, addr: &str) -> Arc<Link> {
        let mut by_id = self.by_id.lock();
        let kept = by_id.entry(raft_id).or_insert_with(|| {
            let link = Arc::new(Link {
                raft_id,
                book: self.book.clone(),
                first_addr: addr.to_owned(),
                open: watch::Sender::new(None),
                wanted: Notify::new(),
            });
            let tend = link.clone().tend(self.credentials.clone(), self.timing.clone());
            Kept { link, _tending: AbortOnDropHandle::new(tokio::spawn(tend)) }
        });
        kept.link.clone()
    }

    /// Raft ids of the managers to which a connection is open.
    pub fn connected(&self) -> BTreeSet<u64> {
        let by_id = self.by_id.lock();
        let open = by_id.iter().filter(|(_, kept)| kept.link.open.borrow().is_some());
        open.map(|(id, _)| *id).collect()
    }

    /// Keeps a link to each member, until Raft ends.
    pub async fn follow(self, raft: Raft) -> End {
        let mut metrics = raft.server_metrics();
        loop {
            let members = metrics.borrow_and_update().membership_config.clone();
            let members = members.membership();
            for (id, peer) in members.nodes().filter(|(id, _)| **id != self.book.own().raft_id) {
                self.to(*id, &peer.addr);
            }
            self.by_id.lock().retain(|id, kept| {
                // Raft may still use it, or use it before its metrics show the member.
                let stays = members.get_node(id).is_some() || Arc::strong_count(&kept.link) > 2;
                if !stays {
                    self.timing.forget(*id);
                }
                stays
            });
            if let Ok(Err(_ended)) = timeout(PROBE_INTERVAL * 20, metrics.changed()).await {
                self.by_id.lock().clear();
                return End::Told;
            }
        }
    }
}

impl Link {
    /// Where the manager is now.
    pub fn addr(&self) -> String {
        self.book.addr(self.raft_id).unwrap_or_else(|| self.first_addr.clone())
    }

    /// The connection; without one, the outcome of the next try to connect.
    pub async fn open(&self) -> Option<Open> {
        let addr = self.addr();
        let mut open = self.open.subscribe();
        let usable = |open: &Option<Open>| open.clone().filter(|open| open.addr == addr);
        if let Some(open) = usable(&open.borrow_and_update()) {
            return Some(open);
        }
        self.wanted.notify_one();
        open.changed().await.ok()?;
        usable(&open.borrow())
    }

    /// A call was not answered in time: has the connection probed now.
    pub fn doubt(&self) {
        self.wanted.notify_one();
    }

    /// The connection has failed, or the peer takes no calls on it.
    pub fn give_up(&self, failed: &Open) {
        self.open.send_if_modified(|open| {
            open.take_if(|open| open.since == failed.since);
            // Who waits, waits for the next try.
            false
        });
    }

    async fn tend(self: Arc<Self>, credentials: Credentials, timing: AdaptiveTiming) {
        loop {
            let (addr, generation) = (self.addr(), credentials.generation());
            let open = self.open.borrow().clone();
            let is_good = match open {
                Some(open) if open.addr != addr => {
                    self.give_up(&open);
                    false
                }
                Some(open) => match self.probe(&open, &timing).await {
                    Probed::Answered => open.generation == generation,
                    Probed::Silent => false,
                    Probed::Broken => {
                        self.give_up(&open);
                        false
                    }
                },
                None => false,
            };
            if !is_good && let Some(open) = self.connect(&credentials, addr, generation).await {
                // The round trip is wanted before the first election.
                self.probe(&open, &timing).await;
            }
            sleep(RETRY_INTERVAL).await;
            timeout(PROBE_INTERVAL, self.wanted.notified()).await.ok();
        }
    }

    /// A try that fails leaves the connection that there is.
    async fn connect(
        &self,
        credentials: &Credentials,
        addr: String,
        generation: u64,
    ) -> Option<Open> {
        match shoal_transport::connect(credentials, &addr, &dial()).await {
            Ok(channel) => {
                let open = Open { channel, addr, generation, since: Instant::now() };
                self.open.send_replace(Some(open.clone()));
                Some(open)
            }
            Err(failure) => {
                debug!(addr, %failure, "no connection to a manager");
                self.open.send_modify(|_unchanged| {});
                None
            }
        }
    }

    /// An announcement of nothing: every release answers it, without Raft or the disk.
    async fn probe(&self, open: &Open, timing: &AdaptiveTiming) -> Probed {
        let mut client = LeaderClient::new(open.channel.clone());
        let (sent, limit) = (Instant::now(), PROBE_TIMEOUT + timing.round_trip() * 2);
        match timeout(limit, client.announce(AnnounceRequest { from: None })).await {
            Ok(Err(failure))
                if failure.source().is_some() || status::wants_new_connection(&failure) =>
            {
                Probed::Broken
            }
            // A refusal has come the whole way, too.
            Ok(_) => {
                timing.measured(self.raft_id, sent.elapsed());
                Probed::Answered
            }
            Err(_late) => Probed::Silent,
        }
    }
}
