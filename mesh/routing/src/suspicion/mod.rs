//! The failure detector: which nodes to probe when, and which of them to suspect.
//!
//! Every [`PERIOD`], a node probes those that it watches, and a few others in turn. In a small
//! cluster that is all. A probe without a response is repeated three times, [`RETRY`] apart, and
//! then the peer is suspected. In a large cluster, a node that misses two responses tells all
//! others, and each then probes for itself: nobody is suspected on another's word.
//!
//! Times are durations since any fixed instant. A probe's *round* is its time of sending, added to
//! a random base.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::Reachability;

use crate::local_view::Reach;

/// Between two probes of a watched node.
pub const PERIOD: Duration = Duration::from_millis(100);
/// Between two probes of a node that has missed one.
pub const RETRY: Duration = Duration::from_millis(30);
/// Probes without a response before a peer is suspected.
const MISSES: u32 = 4;
/// How long a suspect must be silent to count as lost. A client repeats its SYN after a second.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// The same for a node that has never responded: it may still be loading its programs.
const NEW_LOST_AFTER: Duration = Duration::from_secs(10);
/// How long a suspect must respond to be trusted again: at first, and after it has flapped.
const HOLD: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// After so long without a suspicion, a peer's flapping is forgotten.
const CALM: Duration = Duration::from_secs(60);
/// How old a response may be for the managers to hear of it.
const RECENT: Duration = Duration::from_millis(350);
/// Nodes that each node watches: those with the next numbers.
const WATCHED: usize = 4;
/// Other nodes that are probed in each period: usually, and just after a suspicion, since this node
/// may have lost them all.
const IN_TURN: (usize, usize) = (4, 64);
/// Suspects that are probed in each period, so that one that returns is found at once.
const SUSPECTS_IN_TURN: usize = 64;
/// Longest round trip that is allowed for.
const LAG_MAX: Duration = Duration::from_secs(1);

/// What to send now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// The nodes to probe.
    pub probes: Vec<u16>,
    /// The round of these probes.
    pub round: u64,
    /// Nodes that all others should probe.
    pub notices: Vec<u16>,
}

/// One other node.
#[derive(Debug, Default)]
struct Peer {
    /// The round of its latest response; 0 if it has never responded.
    round: u64,
    responded_at: Option<Duration>,
    /// Times of the first and the last probe since then, and how many there were.
    unanswered: Option<(Duration, Duration, u32)>,
    /// A lower bound of the round-trip time.
    lag: Duration,
    suspected: Option<Suspected>,
    /// When it was last trusted again, and how long it had to respond for that.
    reinstated: Option<(Duration, Duration)>,
    /// Another node has missed its responses.
    is_noticed: bool,
    /// This host has refused a probe since the last response.
    is_blocked: bool,
    /// A bit for each of its last responses: whether it took a second probe.
    losses: u128,
}

#[derive(Clone, Copy, Debug)]
struct Suspected {
    /// Since when it has been silent, or responding.
    since: Duration,
    responds: bool,
    /// How long it must respond.
    hold: Duration,
}

/// One node's view of all others.
#[derive(Debug)]
pub struct Detector {
    base: u64,
    own: u16,
    peers: BTreeMap<u16, Peer>,
    /// Peers that were probed and have not responded, or are recovering, or were noticed. Only
    /// these cost anything between their turns.
    pending: BTreeSet<u16>,
    suspects: BTreeSet<u16>,
    /// The last peer that had its turn.
    turn: u16,
    /// The same among the suspects.
    suspects_turn: u16,
    next_period: Duration,
    suspected_at: Option<Duration>,
    has_heard: bool,
}

impl Detector {
    /// * `base` - random, so that the rounds of two daemons differ.
    #[must_use]
    pub fn new(base: u32) -> Self {
        Self {
            base: (u64::from(base) + 1) << 30,
            own: 0,
            peers: BTreeMap::new(),
            pending: BTreeSet::new(),
            suspects: BTreeSet::new(),
            turn: 0,
            suspects_turn: 0,
            next_period: Duration::ZERO,
            suspected_at: None,
            has_heard: false,
        }
    }

    /// Sets this node's number and those of the nodes to probe.
    ///
    /// * `latest` - the round of a node's latest response, also to an earlier daemon.
    pub fn set_peers(&mut self, own: u16, peers: &BTreeSet<u16>, latest: impl Fn(u16) -> u64) {
        self.own = own;
        self.peers.retain(|number, _| peers.contains(number));
        self.pending.retain(|number| peers.contains(number));
        self.suspects.retain(|number| peers.contains(number));
        for number in peers {
            let new = || Peer { round: latest(*number), ..Peer::default() };
            self.has_heard |= self.peers.entry(*number).or_insert_with(new).round != 0;
        }
    }

    /// Another node has missed responses of this one.
    pub fn notice(&mut self, number: u16) {
        if let Some(peer) = self.peers.get_mut(&number).filter(|peer| peer.suspected.is_none()) {
            peer.is_noticed = true;
            self.pending.insert(number);
        }
    }

    /// A probe was not sent, for a reason that says nothing about the path.
    ///
    /// * `is_blocked` - the host's firewall refused it. The managers are told that the peer is not
    ///   reached: if no node can probe it, they must go by heartbeats alone.
    pub fn unsent(&mut self, number: u16, is_blocked: bool) {
        if let Some(peer) = self.peers.get_mut(&number) {
            (peer.unanswered, peer.is_noticed) = (None, false);
            peer.is_blocked |= is_blocked;
        }
    }

    /// When [`tick`](Self::tick) is due.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        let retries = self.pending.iter().filter_map(|number| self.peers.get(number)?.retry_at());
        retries.fold(self.next_period, Duration::min)
    }

    /// Reads the responses, and says what to send.
    ///
    /// * `latest` - the round of a node's latest response.
    pub fn tick(&mut self, now: Duration, latest: impl Fn(u16) -> u64) -> Due {
        let micros = u64::try_from(now.as_micros()).unwrap_or_default();
        let mut due = Due { round: self.base + micros, ..Due::default() };
        let is_period = now >= self.next_period;
        let mut turns = BTreeSet::new();
        if is_period {
            self.next_period = now + PERIOD;
            turns = self.turns(now);
        }
        let is_large = self.peers.len() > WATCHED + IN_TURN.0;
        self.pending.extend(&turns);
        for number in self.pending.clone() {
            let Some(peer) = self.peers.get_mut(&number) else { continue };
            let is_retry = peer.retry_at().is_some_and(|at| at <= now);
            if !is_period && !is_retry {
                continue;
            }
            let round = latest(number);
            if round != peer.round {
                let sent = round.checked_sub(self.base).map(Duration::from_micros);
                peer.responded(round, sent, now);
                self.has_heard = true;
            } else if peer.missed(now) {
                self.suspected_at = Some(now);
            }
            let misses = peer.unanswered.map_or(0, |(.., misses)| misses);
            let is_in_doubt = misses > 0 && peer.suspected.is_none_or(|it| it.responds);
            // Whoever was told has nothing new to tell.
            if is_large && is_in_doubt && peer.is_overdue(now) && !peer.is_noticed {
                peer.is_noticed = true;
                due.notices.push(number);
            }
            let recovers = peer.suspected.is_some_and(|it| it.responds);
            if turns.contains(&number) || is_in_doubt || recovers || peer.is_noticed {
                let (first, ..) = peer.unanswered.unwrap_or((now, now, 0));
                peer.unanswered = Some((first, now, misses.saturating_add(1)));
                due.probes.push(number);
            } else {
                self.pending.remove(&number);
            }
            match peer.suspected {
                Some(_) => self.suspects.insert(number),
                None => self.suspects.remove(&number),
            };
        }
        due
    }

    /// The suspects. There are none until some probe has come back: a network may drop all probes
    /// and carry the tunnel all the same.
    #[must_use]
    pub fn suspects(&self, now: Duration) -> BTreeMap<u16, Reach> {
        let reach = |number: &u16| Some((*number, self.peers.get(number)?.reach(now)?));
        self.suspects.iter().filter(|_| self.has_heard).filter_map(reach).collect()
    }

    /// The percentage of probes that this node loses with most of the nodes that it watches. One
    /// lossy peer does not raise it.
    #[must_use]
    pub fn loss(&self) -> u8 {
        let behind = self.peers.range(self.own.saturating_add(1)..);
        let watched = behind.chain(self.peers.range(..=self.own)).take(WATCHED).map(|(_, it)| it);
        // The history of a silent peer stands still.
        let heard = watched.filter(|peer| peer.suspected.is_none_or(|it| it.responds));
        let mut counts: Vec<u32> = heard.map(|peer| peer.losses.count_ones()).collect();
        counts.sort_unstable();
        // With one peer, either end may be the cause.
        let median = if counts.len() < 2 { 0 } else { counts[(counts.len() - 1) / 2] };
        u8::try_from(median * 100 / u128::BITS).expect("it is at most 100")
    }

    /// Whether a node has ever responded.
    #[must_use]
    pub fn has_responded(&self, number: u16) -> bool {
        self.peers.get(&number).is_some_and(|peer| peer.round != 0)
    }

    /// The evidence for the managers.
    #[must_use]
    pub fn report(&self, now: Duration) -> Reachability {
        let mut report = Reachability::default();
        for (number, peer) in &self.peers {
            if peer.is_blocked || peer.reach(now) >= Some(Reach::Silent) {
                report.unreachable.push((*number).into());
            } else if peer.responded_at.is_some_and(|at| now <= at + RECENT) {
                report.reached.push((*number).into());
            }
        }
        report
    }

    /// The watched nodes, and the suspects and others whose turn it is.
    fn turns(&mut self, now: Duration) -> BTreeSet<u16> {
        let after = |number: u16| {
            let behind = self.peers.range(number.saturating_add(1)..);
            behind.chain(self.peers.range(..=number)).map(|(number, _)| *number)
        };
        let mut turns: BTreeSet<u16> = after(self.own).take(WATCHED).collect();
        let is_alarmed = self.suspected_at.is_some_and(|at| now <= at + PERIOD * 2);
        let others = after(self.turn).filter(|number| !turns.contains(number));
        let others: Vec<u16> =
            others.take(if is_alarmed { IN_TURN.1 } else { IN_TURN.0 }).collect();
        self.turn = others.last().copied().unwrap_or(self.turn);
        turns.extend(others);
        let behind = self.suspects.range(self.suspects_turn.saturating_add(1)..);
        let suspects = behind.chain(self.suspects.range(..=self.suspects_turn));
        let suspects: Vec<u16> = suspects.copied().take(SUSPECTS_IN_TURN).collect();
        self.suspects_turn = suspects.last().copied().unwrap_or(self.suspects_turn);
        turns.extend(suspects);
        turns
    }
}

impl Peer {
    /// When it is probed again out of turn.
    fn retry_at(&self) -> Option<Duration> {
        match self.unanswered {
            _ if self.suspected.is_some_and(|it| !it.responds) => None,
            None => self.is_noticed.then_some(Duration::ZERO),
            Some((_, last, misses)) => (misses > 1 || self.is_noticed).then_some(last + RETRY),
        }
    }

    /// Whether two responses have failed to come, on a path as slow as this one.
    fn is_overdue(&self, now: Duration) -> bool {
        self.unanswered
            .is_some_and(|(first, _, misses)| misses >= 2 && now >= first + PERIOD + self.lag)
    }

    /// * `sent` - when the probe was sent that it responds to, if that was one of this daemon's.
    fn responded(&mut self, round: u64, sent: Option<Duration>, now: Duration) {
        if let Some((sent, (first, last, _))) =
            sent.filter(|sent| *sent <= now).zip(self.unanswered)
        {
            // The response had not come when the last probe was sent.
            self.lag = last.saturating_sub(sent).min(LAG_MAX).max(self.lag * 15 / 16);
            self.losses = self.losses << 1 | u128::from(sent > first);
        }
        let is_first = std::mem::replace(&mut self.round, round) == 0;
        (self.responded_at, self.unanswered, self.is_noticed) = (Some(now), None, false);
        self.is_blocked = false;
        let Some(suspected) = &mut self.suspected else { return };
        if !suspected.responds {
            (suspected.since, suspected.responds) = (now, true);
        }
        if is_first {
            self.suspected = None;
        } else if now >= suspected.since + suspected.hold {
            self.reinstated = Some((now, suspected.hold));
            self.suspected = None;
        }
    }

    /// No response has come. Returns whether that makes the peer a suspect.
    fn missed(&mut self, now: Duration) -> bool {
        let Some((first, _, misses)) = self.unanswered else { return false };
        let timeout = RETRY * MISSES + self.lag * 2;
        if misses < MISSES || now < first + timeout || self.suspected.is_some_and(|it| !it.responds)
        {
            return false;
        }
        let before = self.reinstated.filter(|(at, _)| now < *at + CALM).map(|(_, hold)| hold);
        let before = self.suspected.map(|it| it.hold).or(before);
        let hold = before.map_or(HOLD.0, |hold| (hold * 2).min(HOLD.1));
        self.suspected = Some(Suspected { since: now, responds: false, hold });
        self.is_noticed = false;
        true
    }

    fn reach(&self, now: Duration) -> Option<Reach> {
        let Suspected { since, responds, .. } = self.suspected?;
        let lost_after = if self.round == 0 { NEW_LOST_AFTER } else { LOST_AFTER };
        Some(match responds {
            true => Reach::Recovering,
            false if now < since + lost_after => Reach::Silent,
            false => Reach::Lost,
        })
    }
}

#[cfg(test)]
mod tests;
