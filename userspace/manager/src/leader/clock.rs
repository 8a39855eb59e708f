//! The cluster's time, as one leader tells it to the control plane, and what the other managers'
//! clocks say.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::time::Timestamp;
use shoal_control::{Store, cluster_time};
use tracing::warn;

use crate::platform::Env;

/// A manager's word on the time counts for so long. Whoever was just elected has heard a quorum.
const SAMPLE_TTL: Duration = Duration::from_secs(60);
/// A clock that is so far off is worth a word to its host's operator.
const SKEW_WARNING_THRESHOLD: Duration = Duration::from_secs(60 * 60);

/// The wall clock, read once, and corrected by those of the other managers and by what earlier
/// leaders wrote: the cluster's time does not go back. A delay is over when it should be.
pub(super) struct Clock {
    started: Instant,
    epoch: Timestamp,
    env: Env,
}

impl Clock {
    /// A leader begins with this store.
    pub(super) fn start(store: &Store, others: &Clocks) -> Self {
        let env = others.env.clone();
        let (started, own) = (env.now(), env.wall());
        let epoch = cluster_time(store, own, &others.now());
        if own.since(epoch).max(epoch.since(own)) > SKEW_WARNING_THRESHOLD {
            warn!(
                clock_ns = own.nanos(),
                cluster_ns = epoch.nanos(),
                "this host's clock is hours off, and the cluster's time goes on without it: set it"
            );
        }
        Self { started, epoch, env }
    }

    /// The cluster's time now.
    pub(super) fn now(&self) -> Timestamp {
        self.epoch + self.env.since(self.started)
    }

    /// The cluster's time at an instant that has passed.
    pub(super) fn at(&self, instant: Instant) -> Timestamp {
        self.now() - self.env.since(instant)
    }
}

/// What the other managers' clocks said last, and when.
#[derive(Clone)]
pub struct Clocks {
    said: Arc<Mutex<BTreeMap<u64, (Timestamp, Instant)>>>,
    env: Env,
}

impl Clocks {
    /// None has said anything yet.
    #[must_use]
    pub fn new(env: Env) -> Self {
        Self { said: Arc::default(), env }
    }

    /// The manager with this Raft id has answered.
    ///
    /// * `now_ns` - by its clock; 0 where it does not say.
    pub fn heard(&self, raft_id: u64, now_ns: u64) {
        if now_ns != 0 {
            self.said.lock().insert(raft_id, (Timestamp(now_ns), self.env.now()));
        }
    }

    /// What they say now.
    fn now(&self) -> Vec<Timestamp> {
        let mut clocks = self.said.lock();
        clocks.retain(|_, (_, heard)| self.env.since(*heard) < SAMPLE_TTL);
        clocks.values().map(|(said, heard)| *said + self.env.since(*heard)).collect()
    }
}
