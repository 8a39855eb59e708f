//! Timing between managers: heartbeat interval, election timeout and lease.
//!
//! [`Timings`] are for a local network. Here they are stretched by the round trip to the farthest
//! manager, or replaced by what the cluster's spec sets. Nothing here measures or waits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api::RaftSpec;

use crate::config::Timings;
use crate::consensus::state_machine::View;

/// Round trips of which the median counts: a busy moment must not slow the next fail-over down.
const SAMPLES: usize = 5;
/// Raft gives a heartbeat less than a second, so waiting for a longer round trip helps nobody.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(800);

/// The times that hold at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// To the farthest manager and back.
    pub round_trip: Duration,
    /// Between two heartbeats of the leader.
    pub heartbeat: Duration,
    /// How long a heartbeat, or the answer to one, counts as a sign of life.
    pub lease: Duration,
    /// Shortest silence of a leader before an election.
    pub election: Duration,
    /// Shortest time between two campaigns.
    pub campaign: Duration,
    /// Up to this is added to both by chance, so that two candidates do not split the votes.
    pub spread: Duration,
    /// How long a read waits for the leader's word.
    pub read: Duration,
    /// The same for a write.
    pub write: Duration,
}

/// Tells the [`Timing`] of now, and takes the measurements that it follows.
#[derive(Clone)]
pub struct AdaptiveTiming {
    timings: Arc<Timings>,
    view: Arc<View>,
    /// The newest ones of each manager, by Raft id.
    round_trips: Arc<Mutex<BTreeMap<u64, VecDeque<Duration>>>>,
}

impl Timing {
    fn new(timings: &Timings, spec: &RaftSpec, round_trip: Duration) -> Self {
        // A heartbeat waits for the answer to the one before it, so a faster pace only ages it.
        let measured = timings.raft_heartbeat.max(round_trip * 5 / 4);
        let heartbeat = spec.heartbeat_ns.map_or(measured, Duration::from_nanos);
        let lease = timings.lease + round_trip * 2;
        let measured = lease + timings.election_spread;
        Self {
            round_trip,
            // Raft takes no write when the newest answered heartbeat is older than its lease.
            heartbeat: heartbeat.min(timings.lease / 2),
            lease,
            election: spec.election_timeout_ns.map_or(measured, Duration::from_nanos),
            // A campaign is a round of pre-votes and a round of votes.
            campaign: timings.election_spread + round_trip * 2,
            spread: timings.election_spread + round_trip * 3,
            // Both last through a fail-over: the longer wait, the campaign, the leader's first
            // entry, a connection to it, and the call itself.
            read: timings.read_timeout + round_trip * 14,
            write: timings.write_timeout + round_trip * 14,
        }
    }
}

impl AdaptiveTiming {
    /// Without a measurement yet, as on a local network.
    #[must_use]
    pub fn new(timings: Timings, view: Arc<View>) -> Self {
        Self { timings: Arc::new(timings), view, round_trips: Arc::default() }
    }

    /// The times that hold now.
    #[must_use]
    pub fn current(&self) -> Timing {
        Timing::new(&self.timings, &self.view.raft_spec(), self.round_trip())
    }

    /// To the farthest manager and back.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        let median = |samples: &VecDeque<Duration>| {
            let mut sorted = Vec::from(samples.clone());
            sorted.sort_unstable();
            sorted.get(sorted.len().saturating_sub(1) / 2).copied()
        };
        self.round_trips.lock().values().filter_map(median).max().unwrap_or_default()
    }

    /// A manager took so long to answer a question that needs no work.
    pub fn measured(&self, raft_id: u64, round_trip: Duration) {
        let mut all = self.round_trips.lock();
        let samples = all.entry(raft_id).or_default();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(round_trip.min(ROUND_TRIP_MAX));
    }

    /// A manager is no member any more.
    pub fn forget(&self, raft_id: u64) {
        self.round_trips.lock().remove(&raft_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn current(spec: RaftSpec, round_trip: u64) -> Timing {
        Timing::new(&Timings::default(), &spec, ms(round_trip))
    }

    #[test]
    fn on_a_local_network_an_election_begins_within_two_seconds() {
        let near = current(RaftSpec::default(), 0);
        assert_eq!((near.heartbeat, near.election, near.spread), (ms(300), ms(1_500), ms(500)));
    }

    #[test]
    fn between_regions_a_campaign_has_time_to_end_and_the_lease_holds() {
        let far = current(RaftSpec::default(), 300);
        assert!(far.campaign > far.round_trip * 3);
        assert!(far.heartbeat > far.round_trip);
        assert!(far.heartbeat + far.round_trip < Timings::default().lease);
        assert!(far.read > far.election + far.spread + far.round_trip * 9);
    }

    #[test]
    fn the_spec_outranks_the_measurement_but_heartbeats_stay_within_the_lease() {
        let set = |heartbeat: u64| RaftSpec {
            heartbeat_ns: Some(heartbeat * 1_000_000),
            election_timeout_ns: Some(10_000_000_000),
            ..RaftSpec::default()
        };
        assert_eq!(current(set(100), 300).election, ms(10_000));
        assert_eq!(current(set(100), 300).heartbeat, ms(100));
        assert_eq!(current(set(3_000), 0).heartbeat, ms(500));
    }

    #[test]
    fn the_farthest_member_counts_and_a_busy_moment_does_not() {
        let timing = AdaptiveTiming::new(Timings::default(), Arc::default());
        for took in [1, 1, 700, 900, 1] {
            timing.measured(2, ms(took));
        }
        assert_eq!(timing.round_trip(), ms(1));
        timing.measured(3, ms(140));
        assert_eq!(timing.round_trip(), ms(140));
        timing.forget(3);
        assert_eq!(timing.round_trip(), ms(1));
        (0..3).for_each(|_| timing.measured(2, ms(300)));
        assert_eq!(timing.round_trip(), ms(300));
    }
}
