//! The cluster's time, as one leader tells it to the control plane, and what the other managers'
//! clocks say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::time::Timestamp;
use shoal_control::{ClockCorrection, Store, cluster_time};
use shoal_identity::renewal::BACKDATE;
use tracing::warn;

use crate::consensus::state_machine::View;
use crate::platform::Env;

/// A manager's word on the time counts for so long. Whoever was just elected has heard a quorum.
const SAMPLE_TTL: Duration = Duration::from_secs(60);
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
        if !agree(own, epoch) {
            warn!(
                clock_ns = own.nanos(),
                cluster_ns = epoch.nanos(),
                "this host's clock differs from the cluster's time by hours: check NTP"
            );
        }
        *others.cluster.lock() = Some((epoch, started));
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

/// Whether two clocks are close enough to accept each other's new certificates.
fn agree(one: Timestamp, other: Timestamp) -> bool {
    one.since(other).max(other.since(one)) <= BACKDATE
}

/// What a clock showed, and when.
type Reading = (Timestamp, Instant);

/// What the other managers' clocks said last, and when.
#[derive(Clone)]
pub struct Clocks {
    said: Arc<Mutex<BTreeMap<u64, Reading>>>,
    /// The cluster's time when this manager last began to lead.
    cluster: Arc<Mutex<Option<Reading>>>,
    env: Env,
}

impl Clocks {
    /// None has said anything yet.
    #[must_use]
    pub fn new(env: Env) -> Self {
        Self { said: Arc::default(), cluster: Arc::default(), env }
    }

    /// The manager with this Raft id has answered.
    ///
    /// * `now_ns` - by its clock; 0 where it does not say.
    pub fn heard(&self, raft_id: u64, now_ns: u64) {
        if now_ns != 0 {
            self.said.lock().insert(raft_id, (Timestamp(now_ns), self.env.now()));
        }
    }

    /// The time by which a leader dates certificates: its own clock's, unless most others
    /// contradict it. The cluster's time, which no jump of a clock changes, decides a tie.
    #[must_use]
    pub fn agreed(&self) -> Timestamp {
        let (own, mut clocks) = (self.env.wall(), self.now());
        clocks.push(own);
        if clocks.len().is_multiple_of(2) {
            clocks.extend(self.cluster.lock().map(|it| self.advanced(it)));
        }
        clocks.sort_unstable();
        let middle = clocks[(clocks.len() - 1) / 2];
        if agree(own, middle) { own } else { middle }
    }

    /// A manager that should lead in place of this one, because a majority of `count` voters agree
    /// with its clock and contradict this one's. That majority keeps it from being outvoted itself.
    ///
    /// * `reachable` - the voters that respond.
    pub(super) fn outvoted_by(&self, reachable: &BTreeSet<u64>, count: usize) -> Option<u64> {
        let (own, mut against) = (self.env.wall(), self.by_manager());
        against.retain(|id, clock| reachable.contains(id) && !agree(own, *clock));
        let has_majority = |clock: Timestamp| {
            against.values().filter(|other| agree(clock, **other)).count() * 2 > count
        };
        against.iter().find(|(_, clock)| has_majority(**clock)).map(|(id, _)| *id)
    }

    /// What they say now.
    fn now(&self) -> Vec<Timestamp> {
        self.by_manager().into_values().collect()
    }

    fn by_manager(&self) -> BTreeMap<u64, Timestamp> {
        let mut clocks = self.said.lock();
        clocks.retain(|_, (_, heard)| self.env.since(*heard) < SAMPLE_TTL);
        clocks.iter().map(|(id, reading)| (*id, self.advanced(*reading))).collect()
    }

    fn advanced(&self, (shown, at): Reading) -> Timestamp {
        shown + self.env.since(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::wall;

    /// Managers 2, 3 and so on, whose clocks are that many days behind this host's.
    fn beside(days: &[u64]) -> Clocks {
        let clocks = Clocks::new(Env::default());
        for (id, days) in (2..).zip(days) {
            clocks.heard(id, behind(*days).nanos());
        }
        clocks
    }

    fn behind(days: u64) -> Timestamp {
        wall() - Duration::from_hours(24 * days)
    }

    #[test]
    fn no_single_clock_dates_a_certificate_against_the_others() {
        let agreed = |others: &[u64], cluster: u64| {
            let clocks = beside(others);
            *clocks.cluster.lock() = Some((behind(cluster), Instant::now()));
            let agreed = clocks.agreed();
            wall().since(agreed).as_secs() / (24 * 60 * 60)
        };
        assert_eq!(agreed(&[60, 60], 0), 60);
        assert_eq!(agreed(&[0, 60], 60), 0);
        assert_eq!(agreed(&[60], 60), 60, "the leader's clock has jumped");
        assert_eq!(agreed(&[60], 0), 0, "the follower's clock has jumped");
        assert_eq!(agreed(&[], 60), 0);
    }

    #[test]
    fn only_a_majority_that_agrees_outvotes_the_leaders_clock() {
        let heir = |others: &[u64], reachable: &[u64]| {
            beside(others).outvoted_by(&reachable.iter().copied().collect(), others.len() + 1)
        };
        assert_eq!(heir(&[400, 400], &[2, 3]), Some(2));
        assert_eq!(heir(&[9, 400, 400, 400], &[2, 3, 4, 5]), Some(3));
        assert_eq!(heir(&[0, 400], &[2, 3]), None);
        assert_eq!(heir(&[400], &[2]), None);
        assert_eq!(heir(&[9, 400], &[2, 3]), None, "the office would go round for ever");
        assert_eq!(heir(&[400, 400], &[2]), None, "the heir would have no quorum");
    }
}
