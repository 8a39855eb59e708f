//! The cluster clock: chooses the instant from which a new leader counts.
//!
//! The cluster's time never goes back, so a single leader with a clock that is years ahead would
//! spoil it for ever. Therefore a leader compares its clock with those of the other managers, and
//! ignores clocks that are behind the newest time in the store. Time may advance by any amount,
//! since a cluster may have been switched off for a year.

use std::time::Duration;

use shoal_api::Meta;
use shoal_api::time::Timestamp;

use crate::store::Store;

/// Clocks that differ by less agree well enough: nothing in the cluster depends on an hour.
const SKEW_TOLERANCE: Duration = Duration::from_secs(60 * 60);

/// The instant from which a new leader counts.
///
/// * `own` - the leader's clock.
/// * `others` - the other managers' clocks, as far as they are known.
#[must_use]
pub fn cluster_time(store: &Store, own: Timestamp, others: &[Timestamp]) -> Timestamp {
    let newest = newest(store);
    let mut clocks: Vec<Timestamp> = others
        .iter()
        .copied()
        .chain([own])
        .filter(|clock| *clock + SKEW_TOLERANCE >= newest)
        .collect();
    clocks.sort_unstable();
    // Of two clocks the slower one counts: time can be made up later, but not taken back.
    let middle = clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(newest);
    let agrees = own.since(middle).max(middle.since(own)) <= SKEW_TOLERANCE;
    if agrees { own } else { middle }.max(newest)
}

/// When the newest object of the store was written.
fn newest(store: &Store) -> Timestamp {
    let nodes = store.nodes().filter_map(|node| node.meta.as_ref());
    let services = store.services().filter_map(|service| service.meta.as_ref());
    let tasks = store.tasks().filter_map(|task| task.meta.as_ref());
    let networks = store.networks().filter_map(|network| network.meta.as_ref());
    let cluster = store.cluster().and_then(|cluster| cluster.meta.as_ref());
    let volumes = store.volume_locations().filter_map(|location| location.meta.as_ref());
    let all = nodes.chain(services).chain(tasks).chain(networks).chain(volumes).chain(cluster);
    Timestamp(all.map(|Meta { updated_at_ns, .. }| *updated_at_ns).max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use shoal_api::{Batch, Network};

    use super::*;

    const HOUR: u64 = 60 * 60;
    const YEAR: u64 = 365 * 24 * HOUR;
    /// When the store's newest object was written, in seconds.
    const NEWEST: u64 = 50 * YEAR;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::default() + Duration::from_secs(seconds)
    }

    fn check(own: u64, others: &[u64], expected: u64) {
        let mut store = Store::default();
        let network = Network { id: "n".into(), ..Network::default() };
        let batch = Batch { changes: vec![network.put()], now_ns: at(NEWEST).nanos() };
        store.apply(1, &batch).unwrap();
        let others: Vec<_> = others.iter().map(|clock| at(*clock)).collect();
        assert_eq!(cluster_time(&store, at(own), &others), at(expected), "{own} beside {others:?}");
    }

    #[test]
    fn the_time_goes_on_by_the_leaders_clock_also_after_a_year() {
        let now = NEWEST + YEAR;
        check(now, &[], now);
        check(now, &[now + 5, now - 5], now);
        check(now, &[now + HOUR, now + HOUR], now);
    }

    #[test]
    fn a_leader_whose_clock_is_years_ahead_goes_by_the_others() {
        let now = NEWEST + 7;
        check(now + 10 * YEAR, &[now], now);
        check(now + 10 * YEAR, &[now + 1, now], now + 1);
        check(now, &[now + 10 * YEAR, now + 1], now);
        check(now, &[now + 10 * YEAR], now);
    }

    #[test]
    fn a_clock_that_began_anew_holds_nobody_up() {
        let now = NEWEST + YEAR;
        check(0, &[now], now);
        check(now, &[0], now);
        check(now, &[0, 0], now);
        check(0, &[0, 0], NEWEST);
        check(0, &[], NEWEST);
        check(NEWEST - 5, &[NEWEST + 5], NEWEST);
    }
}
