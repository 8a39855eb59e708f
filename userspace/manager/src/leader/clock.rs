//! The cluster's time, as one leader tells it to the control plane, and what the other managers'
//! clocks say.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::time::Timestamp;
use shoal_control::{ClockCorrection, Store, cluster_time};
use tracing::warn;

use crate::consensus::state_machine::View;
use crate::platform::Env;

/// A manager's word on the time counts for so long. Whoever was just elected has heard a quorum.
const SAMPLE_TTL: Duration = Duration::from_secs(60);
/// A clock that is so far off is worth a word to its host's operator.
const SKEW_WARNING_THRESHOLD: Duration = Duration::from_secs(60 * 60);
/// How long the host's clock must differ from the cluster's time before that is corrected. After a
/// boot, NTP has set the clock by then.
pub(super) const CORRECTION_DELAY: Duration = Duration::from_mins(1);

/// The wall clock, read once, and corrected by those of the other managers and by what earlier
/// leaders wrote: an election does not set time back. A delay is over when it should be.
pub(super) struct Clock {
    started: Instant,
    epoch: Timestamp,
    /// Since when the host's clock has differed from it.
    differs_since: Option<Instant>,
    others: Clocks,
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
                "this host's clock differs from the cluster's time by hours: check NTP"
            );
        }
        Self { started, epoch, differs_since: None, others: others.clone(), env }
    }

    /// The correction that is due. It makes this clock obsolete.
    pub(super) fn correction(&mut self, view: &View) -> Option<ClockCorrection> {
        let (now, own) = (self.now(), self.env.wall());
        self.differs_since = ClockCorrection::is_worthwhile(now, own)
            .then(|| self.differs_since.unwrap_or_else(|| self.env.now()));
        self.differs_since.take_if(|it| self.env.since(*it) >= CORRECTION_DELAY)?;
        let correction = ClockCorrection::of(&view.store(), now, own, &self.others.now());
        let (cluster_ns, clock_ns) = (now.nanos(), own.nanos());
        if correction.is_some() {
            warn!(cluster_ns, clock_ns, "setting the cluster's time to the managers' clocks");
        } else {
            warn!(
                cluster_ns,
                clock_ns, "this host's clock differs from the cluster's time: check NTP"
            );
        }
        correction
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
