//! Makes snapshots and lets go of the log behind them, as the cluster's spec says.
//!
//! Raft's own policy is fixed when it starts, and the spec can change at any time: so its policy is
//! off, and this task asks it for each snapshot and purge. It runs on every manager; where a disk
//! refuses a snapshot the log only grows.
//!
//! All of the log is in memory, so its bytes are bounded, too, whatever the spec says: one entry
//! may have a megabyte.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use shoal_control::Store;
use shoal_loops::End;
use tracing::{debug, warn};

use crate::consensus::state_machine::Raft;
use crate::consensus::state_machine::View;
use crate::consensus::types::{LogId, Types};
use crate::platform::Platform;

/// Bytes between two snapshots: several times what as many entries usually have.
const INTERVAL_BYTES: u64 = 128 << 20;
/// Bytes kept behind a snapshot.
const KEPT_BYTES: usize = 64 << 20;
/// Entries that are let go of at once: one purge writes to the disk; not one for every entry.
const PURGED_AT_ONCE: u64 = 64;

/// How much log a manager keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Entries between two snapshots.
    pub interval: u64,
    /// Entries kept behind a snapshot, so that a follower that was away for a moment gets entries
    /// and not everything.
    pub kept: u64,
}

impl Limits {
    /// What the cluster's spec says, and `self` where it says nothing.
    fn of(self, store: &Store) -> Self {
        let spec = store.cluster().and_then(|cluster| cluster.spec.as_ref()?.raft);
        let spec = spec.unwrap_or_default();
        Self {
            // Never at each entry, whatever was stored.
            interval: spec.snapshot_interval.unwrap_or(self.interval).max(1),
            kept: spec.log_entries_for_slow_followers.unwrap_or(self.kept),
        }
    }
}

/// What is to be done.
#[derive(Debug, PartialEq, Eq)]
enum Due {
    Snapshot,
    /// Up to this index.
    Purge(u64),
}

/// Where a log stands, as indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Log {
    applied: u64,
    /// The last entry that the snapshot holds.
    snapshot: u64,
    /// The last entry that the log does not hold any more.
    purged: u64,
}

/// Runs until Raft ends.
///
/// * `fitting` - how many entries of the log, from an index backwards, fit in so many bytes.
pub async fn run<P: Platform>(
    raft: Raft<P>,
    fitting: impl Fn(u64, usize) -> u64,
    view: Arc<View>,
    usual: Limits,
) -> End {
    let mut metrics = raft.metrics();
    let mut asked = None;
    let mut purging = 0;
    // How many entries behind which snapshot are light enough to be kept.
    let mut light = (0, u64::MAX);
    loop {
        let mut now = Log::of(&metrics.borrow_and_update());
        // Raft puts a purge off while it sends those entries to a follower, and remembers it. Every
        // request changes its metrics, so asking again would spin until the follower has answered.
        now.purged = now.purged.max(purging);
        if light.0 != now.snapshot {
            light = (now.snapshot, fitting(now.snapshot, KEPT_BYTES));
        }
        let mut limits = usual.of(&view.store());
        limits.kept = limits.kept.min(light.1);
        let due = now.due(limits, view.size.since_snapshot());
        // A snapshot that is being made is not asked for again before it would be due anew.
        let again =
            |asked| now.snapshot >= asked || now.applied >= limits.interval.saturating_add(asked);
        let done = match due {
            Some(Due::Snapshot) if asked.is_none_or(again) => {
                asked = Some(now.applied);
                raft.trigger().snapshot().await
            }
            Some(Due::Purge(upto)) => {
                purging = upto;
                debug!(upto, "compacting the Raft log");
                raft.trigger().purge_log(upto).await
            }
            _ => Ok(()),
        };
        if let Err(ended) = done {
            warn!(%ended, "Raft has stopped");
            return End::Told;
        }
        if metrics.changed().await.is_err() {
            return End::Told;
        }
    }
}

impl Log {
    fn of<P: Platform>(metrics: &RaftMetrics<Types<P>>) -> Self {
        let index = |at: &Option<LogId>| at.as_ref().map_or(0, |log_id| log_id.index);
        let [applied, snapshot, purged] =
            [&metrics.last_applied, &metrics.snapshot, &metrics.purged].map(index);
        Self { applied, snapshot, purged }
    }

    /// * `bytes` - of the entries that the snapshot does not hold.
    fn due(self, limits: Limits, bytes: u64) -> Option<Due> {
        let upto = self.snapshot.saturating_sub(limits.kept);
        if upto >= self.purged + PURGED_AT_ONCE.min(limits.interval) {
            return Some(Due::Purge(upto));
        }
        let many = self.applied >= self.snapshot.saturating_add(limits.interval);
        (many || bytes > INTERVAL_BYTES).then_some(Due::Snapshot)
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{Batch, Cluster, ClusterSpec, RaftSpec};

    use super::*;

    const USUAL: Limits = Limits { interval: 100, kept: 10 };

    fn decide(applied: u64, snapshot: u64, purged: u64, limits: Limits) -> Option<Due> {
        Log { applied, snapshot, purged }.due(limits, 0)
    }

    #[test]
    fn a_snapshot_is_due_after_the_interval_and_the_log_behind_it_goes() {
        assert_eq!(decide(99, 0, 0, USUAL), None);
        assert_eq!(decide(100, 0, 0, USUAL), Some(Due::Snapshot));
        assert_eq!(decide(100, 100, 0, USUAL), Some(Due::Purge(90)));
        assert_eq!(decide(150, 100, 90, USUAL), None);
        assert_eq!(decide(200, 100, 90, USUAL), Some(Due::Snapshot));
        assert_eq!(decide(200, 110, 90, USUAL), None, "not for a few entries");
    }

    #[test]
    fn a_few_heavy_entries_are_as_good_a_reason_as_many() {
        let log = Log { applied: 20, snapshot: 10, purged: 0 };
        assert_eq!(log.due(USUAL, INTERVAL_BYTES), None);
        assert_eq!(log.due(USUAL, INTERVAL_BYTES + 1), Some(Due::Snapshot));
    }

    #[test]
    fn a_log_that_is_kept_whole_is_not_purged() {
        let limits = Limits { interval: 100, kept: u64::MAX };
        assert_eq!(decide(100, 100, 0, limits), None);
        let limits = Limits { interval: u64::MAX, kept: 0 };
        assert_eq!(decide(1 << 40, 100, 100, limits), None);
    }

    #[test]
    fn the_spec_outranks_what_is_usual() {
        let mut store = Store::default();
        assert_eq!(USUAL.of(&store), USUAL);
        let raft = RaftSpec { snapshot_interval: Some(0), ..RaftSpec::default() };
        let spec = ClusterSpec { raft: Some(raft), ..ClusterSpec::default() };
        let cluster = Cluster { id: "c".into(), spec: Some(spec), ..Cluster::default() };
        store
            .apply(1, &Batch { changes: vec![cluster.put()], now_ns: 1, ..Batch::default() })
            .unwrap();
        assert_eq!(USUAL.of(&store), Limits { interval: 1, kept: 10 });
    }
}
