//! Data-path probing between this node and the others: a firewall may pass the managers'
//! connections and still drop the tasks' packets.
//!
//! Every node sends the others two datagrams in turn to the port of VXLAN, a short one and one as
//! long as its uplink carries, and answers each that it gets by a short one. Their VXLAN header is
//! invalid, so no tunnel takes them in; a raw socket sees them behind the host's own firewall.
//!
//! A node whose replies are to go straight to clients where they can sends a third one, under
//! another node's address as those replies would be.
//!
//! The socket also gets the datagrams of [`crate::peers`], and passes them on.

mod host;
mod ipsec;
mod probe;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use shoal_api::{CheckTunnelResponse, KernelReport, Way, WayState};
use shoal_loops::{End, supervise};
use shoal_routing::datagram::Datagram;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::ipsec::IpsecSender;
pub(crate) use self::probe::enlarge_send_buffer;
use self::probe::{Kind, Probe, READ, open};
use self::transfer::Failure;
use crate::dataplane::{DataplaneClient, Nodes};

/// Between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// How long answers may take, and how soon a node that did not answer is asked again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Rounds in a row without an answer that count: one datagram may get lost.
const MISSED: u32 = 3;
/// Nodes of one kind in one round; in a large cluster they take turns.
const PEERS: usize = 64;

/// Takes a datagram that is not this module's. Must not block.
pub(crate) type Others = Box<dyn Fn(IpAddr, &Datagram<'_>) + Send + Sync>;

/// What this node found, by the other nodes' addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Paths {
    /// Whether this node answers others.
    answers: bool,
    /// Ids of the nodes, and how the way there is.
    ways: BTreeMap<IpAddr, (String, WayState)>,
    /// Ids of those with a closed way whose hosts respond to nothing else either.
    lost: Vec<String>,
}

impl Paths {
    pub(crate) fn tell(&self, report: &mut KernelReport) {
        let those = |wanted| {
            let ways = self.ways.values().filter(move |(_, state)| *state == wanted);
            ways.map(|(node_id, _)| node_id.clone()).collect()
        };
        report.answers_probes = self.answers;
        report.silent_nodes = those(WayState::Closed);
        report.narrow_nodes = those(WayState::Narrow);
        report.lost_nodes.clone_from(&self.lost);
    }

    /// Whether the node at this address has responded in the clear.
    pub(crate) fn reaches(&self, address: IpAddr) -> bool {
        matches!(self.ways.get(&address), Some((_, WayState::Open | WayState::Narrow)))
    }

    /// What the managers are told.
    fn told(&self) -> KernelReport {
        let mut report = KernelReport::default();
        self.tell(&mut report);
        report
    }
}

/// Status of the data paths to the other nodes, to be kept apart from the agent.
#[derive(Clone, Debug)]
pub struct PathStatus {
    found: watch::Receiver<Paths>,
    dataplane: DataplaneClient,
    port: u16,
}

impl PathStatus {
    /// Those that are not known to be open.
    #[must_use]
    pub fn in_doubt(&self) -> Vec<Way> {
        let paths = self.found.borrow();
        if !paths.answers {
            return Vec::new();
        }
        let way = |address: &IpAddr| {
            let state = paths.ways.get(address).map_or(WayState::Unknown, |(_, state)| *state);
            let addr = SocketAddr::new(*address, self.port).to_string();
            (state != WayState::Open).then(|| Way { addr, state: state.into() })
        };
        self.dataplane.nodes.borrow().keys().filter_map(way).collect()
    }

    /// Exchanges TCP data with the nodes that respond to probes. Encryption hides the tunnel from
    /// hypervisors and NICs, so there is nothing to test then.
    pub fn check_tunnel(&self) -> BoxFuture<'_, CheckTunnelResponse> {
        Box::pin(async move {
            /// The tunnel's headers over IPv6, and those of the inner packet.
            const HEADERS: usize = 70 + 40;
            let routes = Arc::clone(&self.dataplane.routes.borrow());
            let mss = mtu(&self.dataplane).saturating_sub(HEADERS).clamp(536, 16_000);
            let (own, mss) = (routes.own, u32::try_from(mss).expect("it is clamped"));
            let mut response = CheckTunnelResponse::default();
            // A firewall that drops packets on the loopback would fail every test.
            if routes.is_encrypted || !matches!(transfer::test([own; 2], mss).await, Ok(None)) {
                return response;
            }
            let is_open =
                |it| matches!(self.found.borrow().ways.get(it), Some((_, WayState::Open)));
            let peers =
                routes.peers.iter().filter(|(_, it)| it.has_path_test && is_open(&it.address));
            let peers: Vec<_> = peers.map(|(number, peer)| (*number, peer.name.clone())).collect();
            let test = |(peer, name)| async move { (name, transfer::test([own, peer], mss).await) };
            let mut results = stream::iter(peers).map(test).buffered(transfer::CONCURRENT);
            while let Some((name, result)) = results.next().await {
                match result {
                    Ok(Some(Failure::Unconnected)) => response.unconnected.push(name),
                    Ok(Some(Failure::Stalled)) => response.stalled.push(name),
                    Ok(None) | Err(_) => {}
                }
            }
            response
        })
    }
}

/// The MTU of the data path's interface; 0 until it is known.
fn mtu(dataplane: &DataplaneClient) -> usize {
    dataplane.report.borrow().mtu().unwrap_or(0) as usize
}

/// Looks until it is dropped.
#[derive(Debug)]
pub(crate) struct DataPath {
    pub(crate) found: watch::Receiver<Paths>,
    /// Also where nobody looks, nobody is told that there is nothing to come.
    _tell: watch::Sender<Paths>,
    _looking: JoinSet<()>,
}

impl DataPath {
    /// * `own` - this node's data-path address and port, as its host has them.
    /// * `others` - gets the datagrams of other kinds, with their senders.
    pub(crate) fn watch(
        own: Option<SocketAddr>,
        dataplane: DataplaneClient,
        others: Others,
        ipsec: IpsecSender,
    ) -> Self {
        let (tell, found) = watch::channel(Paths::default());
        let mut looking = JoinSet::new();
        match own.map(|own| (own, open(own))) {
            None => {}
            Some((own, Ok(socket))) => {
                tell.send_modify(|paths| paths.answers = true);
                let echoes = transfer::serve(dataplane.routes.clone());
                let prober = Prober {
                    socket,
                    ipsec,
                    others,
                    own,
                    nodes: dataplane.nodes.clone(),
                    dataplane,
                    tell: tell.clone(),
                    peers: BTreeMap::new(),
                    last: [own.ip(); 2],
                    carries_foreign: false,
                };
                let both = async { tokio::join!(prober.run(), echoes).0 };
                looking.spawn(supervise("data-path", both));
            }
            Some((_, Err(error))) => tracing::warn!(%error, "failed to start data path monitoring"),
        }
        Self { found, _tell: tell, _looking: looking }
    }

    /// For those who ask this node.
    pub(crate) fn ways(&self, dataplane: &DataplaneClient, port: u16) -> PathStatus {
        PathStatus { found: self.found.clone(), dataplane: dataplane.clone(), port }
    }
}

/// Another node.
#[derive(Debug)]
struct Peer {
    node_id: String,
    /// How many rounds in a row its answers to short and long datagrams were missed.
    missed: [u32; 2],
    /// Whether it answered under a third node's address, when it last answered anything.
    hears_foreign: Option<bool>,
    /// Whether its host responded to nothing in the last round.
    is_lost: bool,
}

impl Peer {
    /// One that nothing is known of: it is asked soon.
    fn new(node_id: String) -> Self {
        Self { node_id, missed: [1; 2], hears_foreign: None, is_lost: false }
    }

    fn is_in_doubt(&self) -> bool {
        self.missed != [0; 2]
    }

    fn way(&self) -> WayState {
        match self.missed {
            [0, 0] => WayState::Open,
            [MISSED, _] => WayState::Closed,
            [0, MISSED] => WayState::Narrow,
            _ => WayState::Unknown,
        }
    }
}

struct Prober {
    socket: UdpSocket,
    ipsec: IpsecSender,
    others: Others,
    own: SocketAddr,
    dataplane: DataplaneClient,
    nodes: watch::Receiver<Nodes>,
    tell: watch::Sender<Paths>,
    peers: BTreeMap<IpAddr, Peer>,
    /// Who was asked last, of those in doubt and of the others.
    last: [IpAddr; 2],
    /// What the kernel was told of packets under other nodes' addresses.
    carries_foreign: bool,
}

impl Prober {
    async fn run(mut self) -> End {
        let mut next_turn = Instant::now();
        loop {
            let nodes = self.nodes.borrow_and_update().clone();
            self.peers.retain(|address, peer| nodes.get(address) == Some(&peer.node_id));
            for (address, node_id) in nodes {
                self.peers.entry(address).or_insert_with(|| Peer::new(node_id));
            }
            // One that is lost for good must not keep the others from being asked.
            let mut asked = self.next(true);
            if Instant::now() >= next_turn {
                asked.extend(self.next(false));
                next_turn = Instant::now() + ROUND_INTERVAL;
            }
            self.ask(&asked).await;
            self.say();
            self.choose_replies().await;
            let in_doubt = self.peers.values().any(Peer::is_in_doubt);
            let end = if in_doubt { Instant::now() + PROBE_TIMEOUT } else { next_turn };
            let mut nodes = self.nodes.clone();
            tokio::select! {
                _ = self.answer_until(end, 0, usize::MAX) => {}
                Ok(()) = nodes.changed() => {}
            }
        }
    }

    /// Whose turn it is, of those in doubt or of the others: those behind the last one, and then
    /// from the first on.
    fn next(&mut self, in_doubt: bool) -> Vec<IpAddr> {
        let last = &mut self.last[usize::from(in_doubt)];
        let peers = self.peers.iter().filter(|(_, peer)| peer.is_in_doubt() == in_doubt);
        let (before, behind): (Vec<_>, Vec<_>) =
            peers.map(|(address, _)| *address).partition(|address| address <= last);
        let next: Vec<_> = behind.into_iter().chain(before).take(PEERS).collect();
        *last = next.last().copied().unwrap_or(*last);
        next
    }

    /// One round.
    async fn ask(&mut self, asked: &[IpAddr]) {
        if asked.is_empty() {
            return;
        }
        let round = rand::random();
        let mtu = mtu(&self.dataplane);
        let foreign = Kind::Foreign { asker: self.own.ip() };
        let own = [Kind::Short, Kind::Long].map(|kind| (kind, self.own.ip()));
        let tries_foreign = self.tries_foreign();
        for address in asked {
            // Not the node's that is asked: its kernel would drop that.
            let third = self.peers.keys().find(|third| tries_foreign && *third != address);
            for (kind, source) in own.into_iter().chain(third.map(|third| (foreign, *third))) {
                let probe = Probe { is_answer: false, kind, round };
                self.send(probe, source, *address, mtu).await;
            }
        }
        let all = asked.len() * (own.len() + usize::from(tries_foreign));
        // In the round that would count them as closed, and in all that follow.
        let is_silent =
            |it: &IpAddr| self.peers.get(it).is_some_and(|it| it.missed[0] + 1 >= MISSED);
        let silent: Vec<IpAddr> = asked.iter().copied().filter(is_silent).collect();
        let (answered, responding) = tokio::join!(
            self.answer_until(Instant::now() + PROBE_TIMEOUT, round, all),
            host::responding(silent.clone(), PROBE_TIMEOUT),
        );
        for address in asked {
            let Some(peer) = self.peers.get_mut(address) else { continue };
            let is_answered = |kind| answered.contains(&(*address, kind));
            for ((kind, _), missed) in own.into_iter().zip(&mut peer.missed) {
                *missed = if is_answered(kind) { 0 } else { (*missed + 1).min(MISSED) };
            }
            peer.is_lost = silent.contains(address) && !responding.contains(address);
            if tries_foreign && is_answered(Kind::Short) {
                peer.hears_foreign = Some(is_answered(foreign));
            }
        }
    }

    /// It takes a third node's address.
    fn tries_foreign(&self) -> bool {
        self.dataplane.wants_probe && self.peers.len() > 1
    }

    /// Lets replies go straight while every node that is heard hears foreign addresses. One miss
    /// ends that until the next round: the tunnel always works, and connections notice no change.
    async fn choose_replies(&mut self) {
        let heard = self.peers.values().filter(|peer| peer.way() != WayState::Closed);
        let found: BTreeSet<bool> = heard.filter_map(|peer| peer.hears_foreign).collect();
        let carries_foreign = self.tries_foreign() && found == BTreeSet::from([true]);
        if carries_foreign == self.carries_foreign {
            return;
        }
        self.carries_foreign = carries_foreign;
        let replies = if carries_foreign { "dsr" } else { "tunnel" };
        // The data plane may itself wait for the other nodes' reports, which arrive on this socket.
        let mut changed = pin!(self.dataplane.probed(carries_foreign));
        let changed = loop {
            tokio::select! {
                changed = &mut changed => break changed,
                _ = self.answer_until(Instant::now() + ROUND_INTERVAL, 0, usize::MAX) => {}
            }
        };
        match changed {
            Ok(()) => {
                tracing::info!(
                    replies,
                    "switched between DSR and tunneled responses after a probe"
                );
            }
            Err(error) => {
                tracing::warn!(%error, replies, "failed to change the reply mode; retrying at the next resync");
            }
        }
    }

    /// Answers the others. Returns who answered in this round, and to which datagram, as soon as
    /// there are so many answers.
    async fn answer_until(&self, end: Instant, round: u64, all: usize) -> BTreeSet<(IpAddr, Kind)> {
        let mut answered = BTreeSet::new();
        let mut packet = [0; READ as usize];
        loop {
            let received = tokio::select! {
                received = self.socket.recv_from(&mut packet) => received,
                () = sleep_until(end) => return answered,
            };
            let Ok((length, from)) = received else { continue };
            let from = from.ip();
            // Strangers get no answer.
            let is_node = |address| self.nodes.borrow().contains_key(&address);
            let datagram = Datagram::read(&packet[..length], from).filter(|_| is_node(from));
            let Some(datagram) = datagram else { continue };
            match Probe::read(&datagram) {
                None => (self.others)(from, &datagram),
                Some(probe) if !probe.is_answer => {
                    if let Some(asker) = probe.asker(from).filter(|asker| is_node(*asker)) {
                        let answer = Probe { is_answer: true, ..probe };
                        self.send(answer, self.own.ip(), asker, 0).await;
                    }
                }
                Some(probe) if probe.round == round => {
                    answered.insert((from, probe.kind));
                    if answered.len() == all {
                        return answered;
                    }
                }
                _ => {}
            }
        }
    }

    /// What the kernel refuses to send is missed like what gets lost.
    async fn send(&self, probe: Probe, source: IpAddr, to: IpAddr, mtu: usize) {
        let peer = SocketAddr::new(to, self.own.port());
        let packet = probe.write(source, peer, mtu);
        let sent = match self.ipsec.covers(to) {
            false => self.socket.send_to(&packet, SocketAddr::new(to, 0)).await.map(drop),
            true if source == self.own.ip() => self.ipsec.send(&packet, source, peer),
            // Direct responses would bypass IPsec, so they are not tried.
            true => Ok(()),
        };
        if let Err(error) = sent {
            tracing::debug!(%to, %error, "failed to send a datagram on the data path");
        }
    }

    fn say(&self) {
        let known = self.tell.borrow().clone();
        let way = |(address, peer): (&IpAddr, &Peer)| {
            // Of one that was open and missed a datagram, nothing is known to have changed.
            let before = known.ways.get(address).filter(|(node_id, _)| *node_id == peer.node_id);
            let before = before.map(|(_, state)| *state);
            let state = match peer.way() {
                WayState::Unknown => before.unwrap_or_default(),
                known => known,
            };
            (*address, (peer.node_id.clone(), state))
        };
        let lost = self.peers.values().filter(|it| it.is_lost && it.way() == WayState::Closed);
        let lost = lost.map(|peer| peer.node_id.clone()).collect();
        let paths = Paths { answers: true, ways: self.peers.iter().map(way).collect(), lost };
        // Nobody is woken for a newcomer whose way is open.
        self.tell.send_if_modified(|told| {
            let is_news = told.told() != paths.told();
            *told = paths;
            is_news
        });
    }
}
