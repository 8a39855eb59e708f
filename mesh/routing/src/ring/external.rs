//! The ring slots of external backends, by weighted rendezvous hashing.
//!
//! All tasks together are one more candidate. Shares follow weights of any ratio, and a change
//! moves only slots to or from the candidate that has changed.
//!
//! Source: Schindelhauer and Schomaker, "Weighted Distributed Hash Tables", SPAA 2005.

use shoal_datapath::abi::{BIG_RING_SIZE, Slot};

use super::hash::mix;

/// An external backend in one node's ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExternalShare {
    /// A hash of its address.
    pub key: u64,
    /// Its weight, times the steps that it has taken of a slow start.
    pub weight: u32,
    /// The forwarder that this node uses. Without one, the others stand in.
    pub forwarder: Option<u32>,
}

/// The owner of each slot. The ring is a big one, since shares are exact only on average.
///
/// * `tasks` - the ring that the tasks would have alone.
/// * `task_weight` - the sum of their weights.
pub(super) fn owners(
    tasks: &[Slot],
    task_weight: f64,
    external: &[ExternalShare],
    seed: u64,
) -> Vec<Slot> {
    let owner = |index: usize| {
        let hash = mix(seed ^ index as u64);
        // Exponentially distributed, so that a candidate is nearest in proportion to its weight.
        let distance = |key: u64, weight: f64| {
            -(((mix(hash ^ key) >> 12) as f64 + 0.5) / (1_u64 << 52) as f64).ln() / weight
        };
        let of_tasks = if task_weight > 0.0 { distance(0, task_weight) } else { f64::INFINITY };
        let (mut nearest, mut absent) =
            ((of_tasks, tasks[index * tasks.len() / BIG_RING_SIZE]), f64::INFINITY);
        for share in external {
            match (distance(share.key, share.weight.into()), share.forwarder) {
                (distance, None) => absent = absent.min(distance),
                (distance, Some(number)) if distance < nearest.0 => {
                    nearest = (distance, Slot::new(number, [0; 2]));
                }
                _ => {}
            }
        }
        nearest.1.with(if absent < nearest.0 { Slot::FALLBACK } else { 0 })
    };
    (0..BIG_RING_SIZE).map(owner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK: u32 = 9;

    /// Backend N has the Nth weight; `dead` has no forwarder.
    fn ring(task_weight: f64, weights: &[u32], dead: u32) -> Vec<Slot> {
        let share = |(number, weight): (u32, &u32)| ExternalShare {
            key: mix(number.into()),
            weight: *weight,
            forwarder: (number != dead).then_some(number),
        };
        let shares = Vec::from_iter((1..).zip(weights).map(share));
        owners(&[Slot::new(TASK, [0; 2])], task_weight, &shares, 7)
    }

    #[test]
    fn shares_follow_weights_of_any_ratio() {
        let ring = ring(200.0, &[10, 90, 700], 0);
        for (backend, expected) in [(1, 0.01), (2, 0.09), (3, 0.7), (TASK, 0.2)] {
            let share =
                ring.iter().filter(|it| it.backend() == backend).count() as f64 / ring.len() as f64;
            assert!((share - expected).abs() < 0.025 * f64::sqrt(expected), "{backend}: {share}");
        }
    }

    #[test]
    fn only_the_slots_of_a_changed_backend_move_and_stand_ins_keep_no_clients() {
        let before = ring(0.0, &[100; 3], 0);
        for (old, new) in before.iter().zip(ring(0.0, &[100; 3], 2)) {
            assert_eq!(
                [old.backend() == 2; 2],
                [new.backend() != old.backend(), new.has(Slot::FALLBACK)]
            );
        }
        for (old, new) in before.iter().zip(ring(0.0, &[100, 100, 100, 50], 0)) {
            assert!(new == *old || new.backend() == 4);
        }
    }
}
