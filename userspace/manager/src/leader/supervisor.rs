//! Starts the leader's loop when this manager leads with a quorum behind it, and ends it when not.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::{Instant as _, ServerState};
use shoal_api::time::Timestamp;
use shoal_control::Store;
use shoal_loops::End;
use tracing::{debug, warn};

use super::clock::Clock;
use super::leadership::Leadership;
use super::{Leader, knows};
use crate::consensus::members;
use crate::consensus::types::Types;
use crate::observation::Observation;
use crate::platform::Platform;

/// How long a leader goes on without a word of a quorum: longer than its lease, which a starved
/// machine may miss for a moment, and shorter than the silence after which a node is down. It may
/// be the one that is cut off, so it must not judge nodes by their silence. Latency does not
/// stretch it: the newest answer is a heartbeat and a round trip old at most, which is far less.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leader that hands over finishes what it has taken.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A new leader gives the last one's node a second to open a session, however long the election
/// took: both may have been restarted.
const HEARD_AT_MOST: Duration = Duration::from_secs(2);

impl<P: Platform> Leadership<P> {
    /// Runs the loop whenever this manager leads, until the Raft node stops.
    pub async fn run(self) -> End {
        let mut metrics = self.raft.metrics();
        loop {
            let term = {
                let now = metrics.borrow_and_update();
                let applied = now.last_applied.map(|last| *last.committed_leader_id());
                // The first entry of its own term is applied: so is all that was acknowledged. And
                // so is the whole log: where a quorum was away for a moment, the last loop's
                // proposal may still stand there, and would be made a second time.
                let leads = now.state == ServerState::Leader
                    && applied.is_some_and(|leader| *leader == now.current_term)
                    && now.last_applied.map(|last| last.index) == now.last_log_index;
                (leads && has_quorum(&now)).then_some(now.current_term)
            };
            if let Some(term) = term {
                let commands = self.mailbox.open();
                debug!(term, "acquired leadership");
                self.env.witness(&Observation::Leads(term));
                let mut leader = pin!(Leader::new(&self, term).run(commands));
                let mut restart = None;
                tokio::select! {
                    biased;
                    // First, so that a loop whose office is over takes no further step.
                    () = self.lost(term) => {}
                    end = &mut leader => restart = end,
                    heir = self.heir() => if let Some(heir) = heir {
                        // What was taken is answered; what comes now waits for the next leader.
                        self.mailbox.close();
                        let drain = DRAIN_TIMEOUT + self.timing.round_trip() * 3;
                        if self.env.timeout(drain, leader).await.is_none() {
                            warn!("some writes are still pending");
                        }
                        members::hand_over(&self.raft, heir, &self.env).await;
                    },
                }
                self.mailbox.close();
                debug!(term, "lost leadership");
                self.env.witness(&Observation::StopsLeading);
                if restart.is_some() {
                    continue;
                }
            }
            if metrics.changed().await.is_err() {
                return End::Told;
            }
        }
    }

    /// Keeps Raft's members up to date until another manager should lead, and returns its Raft id.
    async fn heir(&self) -> Option<u64> {
        tokio::select! {
            biased;
            heir = self.outvoted() => heir,
            heir = self.reconcile() => heir,
        }
    }

    /// Returns when a majority contradicts this host's clock. Such a leader may take every node's
    /// certificate for invalid and refuse it, while its own heartbeats prevent an election.
    async fn outvoted(&self) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        loop {
            let heir = {
                let now = metrics.borrow_and_update();
                let voters = BTreeSet::from_iter(now.membership_config.membership().voter_ids());
                let reachable = members::reachable(&now, self.timing.current().lease);
                self.clocks.outvoted_by(&(&reachable & &voters), voters.len())
            };
            if let Some(heir) = heir {
                warn!(
                    raft.id = heir,
                    "transferring leadership, because this host's clock differs from most \
                     managers' by over an hour: check NTP"
                );
                return Some(heir);
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Follows the store, once that is the one of this manager's Raft: after a forced recovery it
    /// first names members that are lost.
    async fn reconcile(&self) -> Option<u64> {
        let mut applied = self.view.events.applied();
        while self.forced.is_some() && !knows(&self.view.store(), self.raft_id) {
            if applied.changed().await.is_err() {
                return None;
            }
        }
        members::reconcile(&self.raft, self.raft_id, &self.view, &self.mailbox, &self.env).await
    }

    /// Returns when this manager does not lead in `term` any more, or nobody follows: its nodes are
    /// better off with another leader, and it starts anew when it has a quorum again.
    async fn lost(&self, term: u64) {
        let mut metrics = self.raft.metrics();
        loop {
            let left = {
                let now = metrics.borrow_and_update();
                if now.state != ServerState::Leader || now.current_term != term {
                    return;
                }
                quorum_lasts(&now)
            };
            if left.is_zero() {
                debug!(term, "no response from a quorum of managers");
                return;
            }
            // Nothing changes while nobody answers.
            if let Some(Err(_ended)) = self.env.timeout(left, metrics.changed()).await {
                return;
            }
        }
    }

    /// The old leader was alive when it was last heard, which is some time before the election.
    pub(super) fn last_seen(&self, store: &Store, clock: &Clock) -> BTreeMap<String, Timestamp> {
        // Used once: nobody led since whom this manager followed.
        let Some((raft_id, heard)) = self.last_heard.take() else { return BTreeMap::new() };
        // A session takes four round trips to open.
        let back = HEARD_AT_MOST.saturating_sub(self.timing.round_trip() * 4);
        let of_old_leader = |node: &shoal_api::Node| {
            node.manager.as_ref().is_some_and(|manager| manager.raft_id == raft_id)
        };
        store
            .managers()
            .filter(|node| raft_id != self.raft_id && of_old_leader(node))
            .map(|node| (node.id.clone(), clock.at(heard).max(clock.now() - back)))
            .collect()
    }
}

/// Whether a quorum followed this leader a moment ago.
pub fn has_quorum<P: Platform>(now: &RaftMetrics<Types<P>>) -> bool {
    !quorum_lasts(now).is_zero()
}

/// For how long that still holds without another answer.
fn quorum_lasts<P: Platform>(now: &RaftMetrics<Types<P>>) -> Duration {
    if now.membership_config.membership().voter_ids().count() == 1 {
        return QUORUM_TIMEOUT;
    }
    let acked = now.last_quorum_acked.as_ref();
    acked
        .map_or(Duration::ZERO, |acked| QUORUM_TIMEOUT.saturating_sub(acked.into_inner().elapsed()))
}
