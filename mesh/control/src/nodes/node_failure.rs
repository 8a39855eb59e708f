//! Node failure classification: whether a silent node's host is down, or only its daemon is away.
//!
//! Missed heartbeats show nothing but that the leader does not hear the daemon. The evidence about
//! the host comes from the other nodes, which probe its kernel over the data path and report the
//! results with their own heartbeats. If most nodes are silent at once, the likelier cause is that
//! the managers are cut off, so no evidence counts. That does not hold for nodes that have been
//! missing since a forced recovery: the operator has said that hosts were lost.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use shoal_api::duration::{HEARTBEATS_MISSED, RESCHEDULE_AFTER};
use shoal_api::limits::MOST_NODES;
use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeState, Reachability};

use crate::id::{Hasher, Id};

/// How long nodes have to find a new leader, or to come back after the managers were cut off.
pub(crate) const RECONNECT: Duration = Duration::from_secs(10);
/// How long a daemon that announced a restart may be away while its node stays ready.
pub(crate) const RESTART: Duration = Duration::from_secs(15);
/// How long the leader's own node stays ready. Its agent is part of the process that judges, so its
/// silence says that the host is busy.
pub(crate) const OWN_NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// While most nodes stay silent for minutes, one is declared down in this time: they may really be
/// gone.
pub(crate) const MASS_FAILURE_INTERVAL: Duration = Duration::from_secs(30);

/// The message of a node that is down; Docker's words.
pub(crate) const UNREACHABLE: &str = "heartbeat failure";
/// The message of a node whose daemon alone is away.
pub(crate) const HOST_RESPONDS: &str = "no heartbeat, but the host responds to probes";
/// The message of a node that a forced recovery has not found yet.
pub(crate) const MISSING: &str = "no response since the forced recovery";
const MOST_SILENT: &str = "no heartbeat from most nodes: the managers may be partitioned";
const NO_EVIDENCE: &str = "no heartbeat, and no node has probed the host";

/// What a silent node is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It keeps its state for now.
    Wait,
    /// Its tasks may be running and serving, for this reason.
    Unknown(&'static str),
    /// Its host is down.
    Down,
}

/// One silent node.
pub(crate) struct Case<'a> {
    pub(crate) node: &'a Node,
    /// When the leader last heard its daemon.
    pub(crate) seen: Timestamp,
    /// The time between two heartbeats.
    pub(crate) period: Duration,
    /// It is the leader's own.
    pub(crate) is_own: bool,
}

/// When some node last reported that it reaches a host, and that it does not.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    reached: Timestamp,
    unreachable: Timestamp,
}

/// What one leader knows about hosts.
#[derive(Debug)]
pub(crate) struct FailureClassifier {
    /// By node number.
    evidence: HashMap<u32, Evidence, Hasher>,
    /// Nodes whose daemons have announced a restart.
    restarting: BTreeSet<Id>,
    /// Until then the leader is new.
    settled_at: Timestamp,
    /// Until then the managers count as cut off.
    cut_off_until: Timestamp,
    /// When the next node may be declared down all the same.
    slow_at: Timestamp,
}

/// How old a report may be and still count. Every witness reports once in a period, and a host that
/// died has done so within one period of its last heartbeat: half a period is left on either side.
pub(crate) fn fresh(period: Duration) -> Duration {
    period.saturating_mul(HEARTBEATS_MISSED) / 2
}

impl FailureClassifier {
    /// * `has_nodes` - whether the leader takes over a cluster.
    pub(crate) fn new(now: Timestamp, has_nodes: bool) -> Self {
        Self {
            evidence: HashMap::default(),
            restarting: BTreeSet::new(),
            settled_at: if has_nodes { now + RECONNECT } else { now },
            cut_off_until: Timestamp(0),
            slow_at: Timestamp(0),
        }
    }

    /// Takes a node's report. Returns the numbers of the hosts that respond again.
    ///
    /// * `witness` - that node's own number: it cannot speak for itself.
    /// * `suspects_leader` - the report calls this leader's own host unreachable.
    pub(crate) fn heard(
        &mut self,
        witness: u32,
        report: &Reachability,
        suspects_leader: bool,
        (now, period): (Timestamp, Duration),
    ) -> Vec<u32> {
        let counts = |number: &&u32| **number != witness && **number <= MOST_NODES;
        // Such a witness was or is cut off itself, and those who would contradict it may not have
        // found a new leader yet.
        let is_credible = now >= self.settled_at || !suspects_leader;
        for number in report.unreachable.iter().filter(counts).filter(|_| is_credible) {
            self.evidence.entry(*number).or_default().unreachable = now;
        }
        let mut back = Vec::new();
        for number in report.reached.iter().filter(counts) {
            let known = self.evidence.entry(*number).or_default();
            if now.since(std::mem::replace(&mut known.reached, now)) >= fresh(period) {
                back.push(*number);
            }
        }
        back
    }

    /// Notes that a node's daemon is about to restart, or that it is back.
    pub(crate) fn set_restarting(&mut self, node: Id, restarts: bool) {
        if restarts {
            self.restarting.insert(node);
        } else {
            self.restarting.remove(&node);
        }
    }

    /// More than half of the nodes are silent now.
    pub(crate) fn most_are_silent(&mut self, now: Timestamp) {
        self.cut_off_until = now + RECONNECT;
    }

    pub(crate) fn is_cut_off(&self, now: Timestamp) -> bool {
        now < self.cut_off_until
    }

    /// Whether silent nodes may simply not have had the chance to reach this leader.
    pub(crate) fn is_in_doubt(&self, now: Timestamp) -> bool {
        self.is_cut_off(now) || now < self.settled_at
    }

    pub(crate) fn verdict(&mut self, case: &Case<'_>, now: Timestamp) -> Verdict {
        let Case { node, seen, period, is_own } = *case;
        let silence = now.since(seen);
        let was_never_ready = node.state() == NodeState::Unknown && node.silent_since().is_none();
        if is_own {
            return if silence < OWN_NODE_TIMEOUT {
                Verdict::Wait
            } else {
                Verdict::Unknown(HOST_RESPONDS)
            };
        }
        let can_be_probed = node.answers_probes() && !was_never_ready;
        let known = self.evidence.get(&node.number).copied().unwrap_or_default();
        // A host that was known to be up gets as long as a daemon does.
        let window = match node.silent_since() {
            Some(_) => period.saturating_mul(HEARTBEATS_MISSED),
            None => fresh(period),
        };
        let responds = can_be_probed && now.since(known.reached) < window;
        let is_lost = can_be_probed && !responds && now.since(known.unreachable) < fresh(period);
        let restarts = silence < RESTART && self.restarting.contains(&Id::of(&node.id));
        if node.is_missing_since_recovery() && !responds {
            // A survivor may not answer probes from a new address before it has reconnected.
            let is_down = now >= self.settled_at && (is_lost || !can_be_probed);
            return if is_down { Verdict::Down } else { Verdict::Wait };
        }
        if !is_lost && (restarts || now < self.settled_at) {
            return Verdict::Wait;
        }
        if responds {
            return Verdict::Unknown(HOST_RESPONDS);
        }
        // Of a node that cannot be probed, silence is all that can be known.
        if can_be_probed && !is_lost {
            return Verdict::Unknown(if self.is_cut_off(now) { MOST_SILENT } else { NO_EVIDENCE });
        }
        if self.is_cut_off(now) && !was_never_ready {
            let waited = node.silent_since().is_some_and(|it| now >= it + RESCHEDULE_AFTER);
            if !waited || now < self.slow_at {
                return Verdict::Unknown(MOST_SILENT);
            }
            self.slow_at = now + MASS_FAILURE_INTERVAL;
        }
        Verdict::Down
    }
}
