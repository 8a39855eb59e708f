//! The thread that sends probes, notices and queries, and turns the responses into an local view.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::SystemTime;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_loops::{End, may_fail};
use shoal_routing::driver::{Digests, Watchdog};
use shoal_routing::driver::{ProbeResponses, staleness};
use shoal_routing::encryption::Wireguard;
use shoal_routing::outlier::Symptoms;
use shoal_routing::suspicion::{Detector, RETRY};
use shoal_routing::{Condition, LocalView, Reach, Unhealthy};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

use super::message::Message;
use super::queries::Queries;
use super::surveys::{Survey, Surveys};
use crate::data_path::IpsecSender;
use crate::data_path::enlarge_send_buffer;
use crate::dataplane::Health;
use crate::dataplane::Routes;
use crate::task_state::conditions::ByTask;

/// Between two looks at the routes while there is no other node.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be without a manager before newer routes elsewhere make it stale.
const STALE_AFTER: Duration = Duration::from_secs(staleness::STALE_AFTER as u64);
/// How long a new daemon needs to suspect a dead host, or to distrust a stopped daemon.
const FIRST_PROBES: Duration = Duration::from_millis(400);
/// When a notice about this node's own backends is repeated: at first, and from then on.
const REPEAT: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// What wakes the thread early.
#[derive(Debug)]
pub(super) enum Event {
    Received(IpAddr, Message),
    /// Out of WireGuard, from the node with this number.
    Decrypted(u16, Message),
    /// One of this node's backends asks about the others of its ring.
    Survey {
        ring: u32,
        backend: u32,
        survey: Survey,
    },
    Wake,
}

/// What the thread shares with its handles.
#[derive(Debug)]
pub(super) struct Findings {
    /// The detector's times count from here.
    pub(super) epoch: Instant,
    pub(super) detector: Mutex<Detector>,
    /// The nodes that the log has named as unreachable, by number.
    pub(super) unreachable: Mutex<BTreeMap<u16, String>>,
    /// Of this node's tasks, by id.
    pub(super) symptoms: Mutex<HashMap<String, Symptoms>>,
    pub(super) shuts_down: AtomicBool,
}

pub(super) struct Watcher {
    socket: Socket,
    own: SocketAddr,
    responses: ProbeResponses,
    /// Responses that came by an interface without the programs, so that the kernel stored nothing:
    /// each with the round that it held then.
    passed: HashMap<u16, (u64, u64)>,
    wiring: Wiring,
    findings: Arc<Findings>,
    routes: Arc<Routes>,
    queries: Queries,
    surveys: Surveys,
    /// What the others were last told to ask about, and when they are told again.
    announced: (BTreeMap<u32, Condition>, bool),
    announce_at: Option<Duration>,
    /// Since when the node has had no manager, by a clock that is never set.
    alone_since: Option<Duration>,
    told_blocked: bool,
    /// Since when it has had routes.
    probes_since: Option<Duration>,
}

impl Watcher {
    pub(super) fn open(
        own: SocketAddr,
        responses: ProbeResponses,
        wiring: Wiring,
        findings: Arc<Findings>,
    ) -> io::Result<Self> {
        // It only sends.
        let socket = Socket::new(
            Domain::for_address(own),
            Type::RAW,
            Some(Protocol::from(libc::IPPROTO_RAW)),
        )?;
        socket.bind(&SocketAddr::new(own.ip(), 0).into())?;
        socket.set_nonblocking(true)?;
        enlarge_send_buffer(&socket)?;
        Ok(Self {
            socket,
            own,
            responses,
            passed: HashMap::new(),
            wiring,
            findings,
            routes: Arc::default(),
            queries: Queries::default(),
            surveys: Surveys::default(),
            announced: (BTreeMap::new(), false),
            announce_at: None,
            alone_since: None,
            told_blocked: false,
            probes_since: None,
        })
    }

    pub(super) fn run(mut self, inbox: &Receiver<Event>) -> End {
        // Until the node has adopted its tasks, it would report all of them as healthy.
        if !inbox.iter().any(|event| matches!(event, Event::Wake)) {
            return End::Told;
        }
        let mut deadline = Duration::ZERO;
        loop {
            may_fail("reachability");
            let wait = deadline.saturating_sub(self.findings.epoch.elapsed());
            let event = if wait.is_zero() {
                Err(RecvTimeoutError::Timeout)
            } else {
                inbox.recv_timeout(wait)
            };
            match event {
                Err(RecvTimeoutError::Disconnected) => return End::Told,
                Ok(Event::Received(from, message)) => {
                    self.follow_routes();
                    let Some(sender) = self.routes.numbers.get(&from).copied() else { continue };
                    self.receive(sender, message);
                }
                Ok(Event::Decrypted(sender, message)) => {
                    self.follow_routes();
                    if self.routes.peers.contains_key(&sender) {
                        self.receive(sender, message);
                    }
                }
                Ok(Event::Survey { ring, backend, survey }) => self.survey(ring, backend, &survey),
                Ok(Event::Wake) | Err(RecvTimeoutError::Timeout) => {
                    deadline = self.tick();
                    continue;
                }
            }
            deadline = deadline.min(self.findings.detector.lock().deadline());
        }
    }

    /// Returns when the next one is due.
    fn tick(&mut self) -> Duration {
        self.follow_routes();
        let now = self.findings.epoch.elapsed();
        let due = self.findings.detector.lock().tick(now, |node| self.latest(node));
        let digests = self.feed_watchdog();
        for node in due.probes {
            let sent = self.send(node, &Message::Probe { round: due.round, node, digests });
            match sent.err().and_then(|error| error.raw_os_error()) {
                // The host's firewall may refuse what it sends itself, and never sees the tunnel.
                Some(libc::EPERM) => {
                    self.findings.detector.lock().unsent(node, true);
                    if !std::mem::replace(&mut self.told_blocked, true) {
                        warn!(
                            "this host's firewall blocks probes of other nodes, so it cannot \
                             detect node failures: allow outgoing packets to port {}/udp",
                            self.own.port()
                        );
                    }
                }
                Some(libc::EAGAIN | libc::ENOBUFS) => {
                    self.findings.detector.lock().unsent(node, false);
                }
                _ => {}
            }
        }
        due.notices.into_iter().for_each(|node| self.notify_all(node));
        self.announce(now);
        self.publish(now);
        let has_manager = self.wiring.alone_since.borrow().is_none();
        for (node, query) in self.queries.due(&self.routes, has_manager, now) {
            let _ = self.send(node, &query);
        }
        if self.routes.own == 0 {
            now + RETRY
        } else if self.routes.peers.is_empty() {
            now + IDLE_INTERVAL
        } else {
            self.findings.detector.lock().deadline()
        }
    }

    /// Returns the digests for probes. Only a node that could take another's clients sends them.
    fn feed_watchdog(&self) -> Digests {
        let Wiring { alone_since, held, checks, health, watchdog, .. } = &self.wiring;
        let is_managed = alone_since.borrow().is_none() && *held.borrow() != 0;
        let routes = if is_managed { self.routes.digest } else { 0 };
        let digests = Digests { routes, checks: *checks.borrow() };
        // Without a plan, the checks have no effect on the maps.
        watchdog.iter().filter(|_| digests.checks != 0).for_each(|feed| feed(digests));
        if health.borrow().unhealthy.is_none() { digests } else { Digests::default() }
    }

    fn follow_routes(&mut self) {
        let routes = Arc::clone(&self.wiring.routes.borrow());
        if Arc::ptr_eq(&routes, &self.routes) {
            return;
        }
        self.queries.follow(&routes);
        // A daemon that has just started has missed all notices.
        let new = routes.peers.iter().filter(|(node, _)| !self.routes.peers.contains_key(node));
        new.filter(|(_, it)| !it.backends.is_empty()).for_each(|it| self.queries.notice(*it.0));
        self.passed.retain(|node, _| routes.peers.contains_key(node));
        let peers = routes.peers.keys().copied().collect();
        self.findings.detector.lock().set_peers(routes.own, &peers, |node| self.latest(node));
        self.routes = routes;
    }

    /// The round of a node's latest response.
    fn latest(&self, node: u16) -> u64 {
        let stored = (self.responses)(node);
        match self.passed.get(&node) {
            Some((round, beside)) if *beside == stored => *round,
            _ => stored,
        }
    }

    fn receive(&mut self, sender: u16, message: Message) {
        let response = match message {
            Message::Probe { round, node, .. } if node == self.routes.own => {
                Message::Alive { round, node }
            }
            Message::Alive { round, node } if node == sender => {
                self.passed.insert(sender, (round, (self.responses)(sender)));
                return;
            }
            Message::Probe { .. } | Message::Alive { .. } => return,
            Message::Notice { node } if node == sender => return self.queries.notice(node),
            Message::Notice { node } => return self.findings.detector.lock().notice(node),
            Message::Query { round, index, backends } => {
                let tasks = self.wiring.conditions.borrow();
                let leaving = self.shuts_down().then_some(Condition::Draining);
                let condition = |number| self.routes.condition(number, &tasks, index).max(leaving);
                let has_manager = self.wiring.alone_since.borrow().is_none();
                let is_ahead = has_manager && self.routes.index > index;
                Message::Report {
                    round,
                    is_ahead,
                    conditions: backends.into_iter().map(condition).collect(),
                }
            }
            Message::Report { round, is_ahead, conditions } => {
                self.queries.report(sender, round, is_ahead, conditions);
                return self.publish(self.findings.epoch.elapsed());
            }
            Message::Survey { round, backends } => {
                let known = self.findings.symptoms.lock();
                let of = |number| Some((number, *known.get(self.routes.task_of(number)?)?));
                Message::Symptoms { round, backends: backends.into_iter().filter_map(of).collect() }
            }
            Message::Symptoms { round, backends } => {
                return self.surveys.respond(sender, round, backends);
            }
        };
        self.deliver(sender, response);
    }

    /// Leaves out the siblings that get no traffic for another reason than an ejection.
    fn survey(&mut self, ring: u32, asker: u32, survey: &Survey) {
        self.follow_routes();
        let mut siblings = self.routes.siblings.get(&ring).cloned().unwrap_or_default();
        let (view, tasks) = (self.wiring.local_view.borrow(), self.wiring.conditions.borrow());
        siblings.retain(|(backend, node)| {
            let own = self.routes.task_of(*backend).and_then(|task| tasks.get(task));
            *backend != asker
                && own.or_else(|| view.backends.get(backend)) <= Some(&Condition::Ejected)
                && view.nodes.get(node) < Some(&Reach::Silent)
        });
        drop((view, tasks));
        for (node, request) in self.surveys.begin(survey, siblings) {
            self.deliver(node, request);
        }
    }

    /// Sends a message, also to this node itself.
    fn deliver(&mut self, node: u16, message: Message) {
        if node == self.routes.own {
            self.receive(node, message);
        } else {
            let _ = self.send(node, &message);
        }
    }

    /// Tells the others to ask when this node's own backends are not as the routes say. With a
    /// quorum, the routes are usually right again before the next tick.
    fn announce(&mut self, now: Duration) {
        let tasks = self.wiring.conditions.borrow();
        let own =
            if tasks.is_empty() { BTreeMap::new() } else { self.routes.own_conditions(&tasks) };
        drop(tasks);
        let news = (own, self.shuts_down());
        if news != self.announced {
            self.announce_at = Some(now + REPEAT.0);
        } else if self.announce_at.is_some_and(|at| at <= now) {
            self.announce_at = (!news.0.is_empty() || news.1).then_some(now + REPEAT.1);
        } else {
            return;
        }
        self.announced = news;
        self.notify_all(self.routes.own);
    }

    fn publish(&mut self, now: Duration) {
        let nodes = self.findings.detector.lock().suspects(now);
        self.log(&nodes);
        let is_alone = self.wiring.alone_since.borrow().is_some();
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(now));
        let is_stale =
            self.queries.is_behind() && self.alone_since.is_some_and(|it| now >= it + STALE_AFTER);
        let unhealthy = match self.shuts_down() {
            true => Some(Unhealthy::ShuttingDown),
            false => is_stale.then_some(Unhealthy::Stale),
        };
        let mut backends = self.queries.conditions();
        let disputed = self.routes.disputed(&self.wiring.conditions.borrow(), &backends);
        let unconfirmed = self.queries.unconfirmed(&disputed, now);
        backends.extend(unconfirmed.into_iter().map(|it| (it, Condition::NotReady)));
        let cleared = self.queries.cleared(&self.routes.not_ready);
        let local_view = LocalView { nodes, backends, cleared, unhealthy, is_alone };
        if *self.wiring.local_view.borrow() != local_view {
            self.wiring.local_view.send_replace(local_view);
        }
        if self.routes.own != 0 && self.wiring.first_view.is_some() {
            let since = *self.probes_since.get_or_insert(now);
            if self.queries.are_answered() || now >= since + FIRST_PROBES {
                self.wiring.first_view = None;
            }
        }
    }

    fn log(&self, suspects: &BTreeMap<u16, Reach>) {
        // A node that has just joined may not have its programs yet.
        let is_news = |node: u16, reach| {
            reach == Reach::Lost || self.findings.detector.lock().has_responded(node)
        };
        let before = self.findings.unreachable.lock().clone();
        let now: BTreeMap<u16, String> = (suspects.iter())
            .filter(|(node, reach)| before.contains_key(node) || is_news(**node, **reach))
            .filter_map(|(node, _)| Some((*node, self.routes.peers.get(node)?.name.clone())))
            .collect();
        for (_, name) in now.iter().filter(|(node, _)| !before.contains_key(node)) {
            warn!("node {name} does not respond on the data path: new connections avoid its tasks");
        }
        for (node, name) in before.iter().filter(|(node, _)| !now.contains_key(node)) {
            if self.routes.peers.contains_key(node) {
                info!("node {name} responds on the data path again");
            }
        }
        *self.findings.unreachable.lock() = now;
    }

    fn shuts_down(&self) -> bool {
        self.findings.shuts_down.load(Ordering::Relaxed)
    }

    fn notify_all(&self, node: u16) {
        for peer in self.routes.peers.keys().filter(|peer| **peer != node) {
            let _ = self.send(*peer, &Message::Notice { node });
        }
    }

    /// What the kernel refuses to send is missed like what gets lost.
    fn send(&self, node: u16, message: &Message) -> io::Result<()> {
        let Some(peer) = self.routes.peers.get(&node) else { return Ok(()) };
        if self.routes.is_encrypted {
            let send =
                |it: &Arc<dyn Wireguard>| message.as_datagram(|datagram| it.send(node, datagram));
            self.wiring.wireguard.iter().for_each(send);
            return Ok(());
        }
        let to = SocketAddr::new(peer.address, self.own.port());
        let packet = message.write(self.own.ip(), to);
        if self.wiring.ipsec.covers(peer.address) {
            return self.wiring.ipsec.send(&packet, self.own.ip(), to);
        }
        self.socket.send_to(&packet, &SocketAddr::new(peer.address, 0).into()).map(drop)
    }
}

/// What the thread reads and writes.
pub(crate) struct Wiring {
    pub(crate) routes: watch::Receiver<Arc<Routes>>,
    pub(crate) conditions: watch::Receiver<ByTask>,
    /// Since when the node has had no manager.
    pub(crate) alone_since: watch::Receiver<Option<SystemTime>>,
    pub(crate) local_view: watch::Sender<LocalView>,
    /// Dropped once the local view has the other nodes' first responses, or their silence.
    pub(crate) first_view: Option<oneshot::Sender<()>>,
    pub(crate) wireguard: Option<Arc<dyn Wireguard>>,
    pub(crate) ipsec: IpsecSender,
    pub(crate) watchdog: Option<Watchdog>,
    pub(crate) health: watch::Receiver<Health>,
    /// 0 until the routes are a manager's.
    pub(crate) held: watch::Receiver<u64>,
    /// The digest of the checks in the maps; 0 before the first plan.
    pub(crate) checks: watch::Receiver<u32>,
}
