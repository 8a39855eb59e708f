//! How often a wait asks the managers.
//!
//! A cluster converges in a few hundred milliseconds, and an answer mostly costs well under one.
//! But where it costs much, of a large cluster or on a slow host, questions one after the other
//! would take the processor from the very tasks that are waited for: the daemon comes before them.

use std::time::{Duration, Instant};

/// The rest between two looks, at least and at most.
const REST: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// A rest is so many times as long as the look before it.
const REST_PER_LOOK: u32 = 4;

/// The looks of one wait.
#[derive(Default)]
pub(super) struct Pace {
    /// When the last one began.
    began: Option<Instant>,
}

impl Pace {
    /// Rests until the next look; not before the first.
    pub(super) async fn rest(&mut self) {
        if let Some(began) = self.began {
            tokio::time::sleep(rest_after(began.elapsed())).await;
        }
        self.began = Some(Instant::now());
    }
}

fn rest_after(look: Duration) -> Duration {
    look.saturating_mul(REST_PER_LOOK).clamp(REST.0, REST.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_managers_are_asked_less_often() {
        for (look, rest) in [(1, 50), (100, 400), (4_000, 2_000)] {
            assert_eq!(rest_after(Duration::from_millis(look)), Duration::from_millis(rest));
        }
    }
}
