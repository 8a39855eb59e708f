//! Asks other nodes how their backends are: when they say that there is news, and in turn while
//! this node has no manager to tell it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_routing::Condition;

use super::message::{Message, QUERIED_MAX};
use crate::dataplane::Routes;

/// Between two queries of a node that has reported something: its next notice may get lost.
const REQUERY_INTERVAL: Duration = Duration::from_secs(5);
/// Between two turns while there is no manager.
const ROUND_ROBIN_INTERVAL: Duration = Duration::from_millis(500);
/// After a notice, an unanswered query is repeated after each of these.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_millis(400), Duration::from_millis(800)];
/// Between two queries of a node with a [disputed](Routes::disputed) forwarder.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(1);
/// Without a response for so long, that forwarder counts as not ready.
const DISPUTE_TIMEOUT: Duration = Duration::from_millis(300);
/// Nodes that are asked in one turn.
const IN_TURN: usize = 16;

/// What was asked and reported.
#[derive(Debug, Default)]
pub(super) struct Queries {
    /// Nodes to ask next.
    due: BTreeSet<u16>,
    /// The nodes that have not responded since their notice: when to ask, and how often they were.
    noticed: BTreeMap<u16, (Duration, usize)>,
    /// By node, the backends of its last queries, by their rounds.
    asked: BTreeMap<u16, BTreeMap<u64, Vec<u32>>>,
    /// The backends that had no condition in their last report, each with its node.
    cleared: BTreeMap<u32, u16>,
    /// By node, the conditions that it has reported.
    reported: BTreeMap<u16, BTreeMap<u32, Condition>>,
    /// The nodes with disputed forwarders: when to ask again, and since when a response is missing.
    disputes: BTreeMap<u16, (Duration, Option<Duration>)>,
    /// Another node has routes that this one has missed.
    is_behind: bool,
    again_at: Duration,
    turn_at: Duration,
    /// The last node that had its turn.
    turn: u16,
}

impl Queries {
    pub(super) fn notice(&mut self, node: u16) {
        self.noticed.insert(node, (Duration::ZERO, 0));
    }

    /// Forgets what the routes no longer have.
    pub(super) fn follow(&mut self, routes: &Routes) {
        self.asked.retain(|node, _| routes.peers.contains_key(node));
        let exists = |node: &u16, backend: &u32| {
            routes.peers.get(node).is_some_and(|it| it.backends.binary_search(backend).is_ok())
        };
        self.reported.retain(|node, reported| {
            reported.retain(|backend, _| exists(node, backend));
            !reported.is_empty()
        });
        self.cleared.retain(|backend, node| exists(node, backend));
    }

    /// The queries to send now, each with its node.
    pub(super) fn due(
        &mut self,
        routes: &Routes,
        has_manager: bool,
        now: Duration,
    ) -> Vec<(u16, Message)> {
        self.is_behind &= !has_manager;
        self.noticed.retain(|node, (at, tries)| {
            if *tries > 0 && self.asked.get(node).is_none_or(BTreeMap::is_empty) {
                return false;
            }
            if *at <= now {
                self.due.insert(*node);
                let Some(delay) = RETRY_DELAYS.get(*tries) else { return false };
                (*at, *tries) = (now + *delay, *tries + 1);
            }
            true
        });
        if now >= self.again_at {
            self.again_at = now + REQUERY_INTERVAL;
            self.due.extend(self.reported.keys());
        }
        if has_manager {
            // Most sessions that end are back before this is over.
            self.turn_at = now + ROUND_ROBIN_INTERVAL;
        } else if now >= self.turn_at {
            self.turn_at = now + ROUND_ROBIN_INTERVAL;
            let behind = routes.peers.range(self.turn.saturating_add(1)..);
            for (node, _) in behind.chain(routes.peers.range(..=self.turn)).take(IN_TURN) {
                self.due.insert(*node);
                self.turn = *node;
            }
        }
        let mut queries = Vec::new();
        for node in std::mem::take(&mut self.due) {
            let Some(peer) = routes.peers.get(&node) else { continue };
            // A node without backends can still say that it has newer routes.
            let none = peer.backends.is_empty().then_some(&[][..]);
            let parts = peer.backends.chunks(QUERIED_MAX).chain(none);
            let asked: BTreeMap<u64, _> =
                parts.map(|part| (rand::random(), part.to_vec())).collect();
            queries.extend(asked.iter().map(|(round, backends)| {
                (
                    node,
                    Message::Query {
                        round: *round,
                        index: routes.index,
                        backends: backends.clone(),
                    },
                )
            }));
            self.asked.insert(node, asked);
        }
        queries
    }

    /// Takes a node's report, if it responds to a query.
    pub(super) fn report(
        &mut self,
        node: u16,
        round: u64,
        is_ahead: bool,
        conditions: Vec<Option<Condition>>,
    ) {
        let asked = self.asked.get_mut(&node).and_then(|asked| asked.remove(&round));
        let Some(backends) = asked else { return };
        self.is_behind |= is_ahead;
        self.disputes.entry(node).and_modify(|(_, missing_since)| *missing_since = None);
        let reported = self.reported.entry(node).or_default();
        for (backend, condition) in backends.into_iter().zip(conditions) {
            if let Some(condition) = condition {
                reported.insert(backend, condition);
                self.cleared.remove(&backend);
            } else {
                reported.remove(&backend);
                self.cleared.insert(backend, node);
            }
        }
        self.reported.retain(|_, reported| !reported.is_empty());
    }

    /// Has the nodes of disputed forwarders asked, and returns the forwarders of those that do not
    /// respond: a node whose daemon is stopped answers probes, but checks no backend.
    pub(super) fn unconfirmed(&mut self, disputed: &[(u32, u16)], now: Duration) -> Vec<u32> {
        self.disputes.retain(|node, _| disputed.iter().any(|it| it.1 == *node));
        let unconfirmed = disputed.iter().filter(|(_, node)| {
            let (again_at, missing_since) = self.disputes.entry(*node).or_default();
            if *again_at <= now {
                *again_at = now + DISPUTE_INTERVAL;
                missing_since.get_or_insert(now);
                self.noticed.insert(*node, (now, 0));
            }
            missing_since.is_some_and(|since| now >= since + DISPUTE_TIMEOUT)
        });
        unconfirmed.map(|it| it.0).collect()
    }

    /// All reported conditions, by backend number.
    pub(super) fn conditions(&self) -> BTreeMap<u32, Condition> {
        self.reported.values().flatten().map(|(backend, it)| (*backend, *it)).collect()
    }

    /// Those of `backends` that had no condition in their last report.
    pub(super) fn cleared(&self, backends: &[u32]) -> BTreeSet<u32> {
        backends.iter().copied().filter(|it| self.cleared.contains_key(it)).collect()
    }

    /// Whether every node that was to be asked has responded.
    pub(super) fn are_answered(&self) -> bool {
        self.noticed.values().all(|(_, tries)| *tries > 0)
            && self.asked.values().all(BTreeMap::is_empty)
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }
}
