//! Poll interval: how often a rollout is checked.
//!
//! A cluster converges in a few hundred milliseconds, and an answer mostly costs well under one.
//! But where it costs much, of a large cluster or on a slow host, questions one after the other
//! would take the CPU from the very tasks that are waited for: the daemon comes before them.

use std::time::{Duration, Instant};

/// Shortest and longest interval between two polls.
const INTERVAL_BOUNDS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// An interval is this many times as long as the poll before it took.
const INTERVAL_PER_LATENCY: u32 = 4;

/// The polls of one wait.
#[derive(Default)]
pub(super) struct PollInterval {
    /// When the last one began.
    began: Option<Instant>,
}

impl PollInterval {
    /// Sleeps until the next poll; not before the first.
    pub(super) async fn tick(&mut self) {
        if let Some(began) = self.began {
            tokio::time::sleep(interval_after(began.elapsed())).await;
        }
        self.began = Some(Instant::now());
    }
}

fn interval_after(latency: Duration) -> Duration {
    latency.saturating_mul(INTERVAL_PER_LATENCY).clamp(INTERVAL_BOUNDS.0, INTERVAL_BOUNDS.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_managers_are_asked_less_often() {
        for (latency, interval) in [(1, 50), (100, 400), (4_000, 2_000)] {
            assert_eq!(
                interval_after(Duration::from_millis(latency)),
                Duration::from_millis(interval)
            );
        }
    }
}
