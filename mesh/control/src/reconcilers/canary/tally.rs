//! The failed connections of one version of a service, in a sliding window.
//!
//! Workers are untrusted. Memory does not grow with the number of their samples, and where other
//! nodes have enough traffic to compare with, no single one can hide a failing canary.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::time::Timestamp;

use crate::id::Id;

/// How long connections count.
pub(super) const WINDOW: Duration = Duration::from_secs(60);
/// A node's samples within this period share one count.
const PERIOD: Duration = Duration::from_secs(5);
/// The factor by which one node can move the others' failure share in the canary's favour.
const INFLUENCE: f64 = 2.0;
/// Connections that the other nodes need for that comparison.
const ATTEMPTS_MIN: f64 = 100.0;

/// Connections, and how many of them failed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) attempts: f64,
    pub(super) failures: f64,
}

/// Counts by node, each with the start of its period.
#[derive(Debug, Default)]
pub(super) struct Tally(BTreeMap<Id, Vec<(Timestamp, Count)>>);

impl Count {
    fn plus(self, other: Self) -> Self {
        Self { attempts: self.attempts + other.attempts, failures: self.failures + other.failures }
    }

    fn share(self) -> f64 {
        self.failures / self.attempts.max(1.0)
    }
}

impl Tally {
    pub(super) fn add(&mut self, node: Id, now: Timestamp, count: Count) {
        let counts = self.0.entry(node).or_default();
        match counts.last_mut().filter(|(since, _)| now.since(*since) < PERIOD) {
            Some((_, last)) => *last = last.plus(count),
            None => counts.push((now, count)),
        }
    }

    /// Drops what has left the window. Returns whether anything remains.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        self.0.retain(|_, counts| {
            counts.retain(|(since, _)| now.since(*since) < WINDOW);
            !counts.is_empty()
        });
        !self.0.is_empty()
    }

    pub(super) fn total(&self) -> Count {
        self.by_node().fold(Count::default(), Count::plus)
    }

    /// Whether a canary's failure share is within `limit` of the stable version's. Where one node's
    /// failures are limited in the stable version, the canary's on that node do not count either.
    pub(super) fn is_within(&self, limit: f64, stable: &Self) -> bool {
        let nodes = stable.0.keys().zip(stable.by_node());
        let worst = nodes.max_by(|a, b| a.1.failures.total_cmp(&b.1.failures)).map(|(id, _)| id);
        let mut others = Self(self.0.clone());
        others.0.retain(|id, _| Some(id) != worst);
        let share = self.undiluted_share();
        share <= stable.total().share() + limit
            && share.min(others.undiluted_share()) <= stable.uninflated_share() + limit
    }

    /// The failure share, limiting the node that reports most failures.
    fn uninflated_share(&self) -> f64 {
        let others = self.share_without_highest(|count| count.failures);
        self.total().share().min(others.unwrap_or(1.0) * INFLUENCE)
    }

    /// The failure share, limiting the node that reports most connections.
    fn undiluted_share(&self) -> f64 {
        let others = self.share_without_highest(|count| count.attempts);
        self.total().share().max(others.unwrap_or(0.0) / INFLUENCE)
    }

    fn share_without_highest(&self, key: fn(&Count) -> f64) -> Option<f64> {
        let mut nodes: Vec<_> = self.by_node().collect();
        nodes.sort_by(|a, b| key(b).total_cmp(&key(a)));
        let others = nodes.into_iter().skip(1).reduce(Count::plus)?;
        (others.attempts >= ATTEMPTS_MIN).then(|| others.share())
    }

    fn by_node(&self) -> impl Iterator<Item = Count> {
        self.0.values().map(|counts| {
            let sum = counts.iter().fold(Count::default(), |sum, (_, count)| sum.plus(*count));
            // A connection may be reset long after it was accepted.
            Count { attempts: sum.attempts.max(sum.failures), ..sum }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_moves_the_share_of_the_others_by_a_factor_of_two_at_most() {
        let beside_honest_node = |attempts, failures| {
            let mut tally = Tally::default();
            tally.add(Id::of("n1"), Timestamp(0), Count { attempts: 1_000.0, failures: 100.0 });
            tally.add(Id::of("n2"), Timestamp(0), Count { attempts, failures });
            tally
        };
        for (share, expected) in [
            (beside_honest_node(1e12, 1e12).uninflated_share(), 0.2),
            (beside_honest_node(1e12, 0.0).undiluted_share(), 0.05),
            (beside_honest_node(1e3, 140.0).uninflated_share(), 0.12),
            (beside_honest_node(1e3, 140.0).undiluted_share(), 0.12),
        ] {
            assert!((share - expected).abs() < 1e-9, "{share} is not {expected}");
        }
    }

    #[test]
    fn failures_that_both_versions_have_on_one_node_do_not_count_against_the_canary() {
        let tally = |failures: [f64; 2]| {
            let mut tally = Tally::default();
            for (node, failures) in ["n1", "n2"].into_iter().zip(failures) {
                tally.add(Id::of(node), Timestamp(0), Count { attempts: 1_000.0, failures });
            }
            tally
        };
        assert!(tally([100.0, 0.0]).is_within(0.01, &tally([100.0, 0.0])));
        assert!(!tally([0.0, 100.0]).is_within(0.01, &tally([1_000.0, 0.0])));
    }

    #[test]
    fn a_flood_of_samples_takes_one_count_for_each_period() {
        let mut tally = Tally::default();
        for millis in 0..60_000 {
            tally.add(Id::of("n1"), Timestamp(millis * 1_000_000), Count::default());
        }
        assert_eq!(tally.0[&Id::of("n1")].len(), 12);
        assert!(!tally.expire(Timestamp(0) + WINDOW * 2));
    }
}
