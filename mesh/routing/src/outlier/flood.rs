//! Tells a SYN flood from a task that is only overloaded.
//!
//! Both leave handshakes unfinished, but only in a flood has the task answered their SYNs. Cookies
//! would harm an overloaded task: its clients would take themselves for connected.

use std::time::Duration;

use shoal_api::syn_flood::FLOOD_RATE;

use super::history::Reading;

/// Two periods of this length in a row make a flood. In one, a burst of real clients may just not
/// have finished yet.
const PERIOD: Duration = Duration::from_millis(450);
/// At least one in so many SYNs must be forged. Some real clients always give up.
const SHARE: u64 = 10;

/// Follows one task's readings.
#[derive(Debug, Default)]
pub struct FloodDetector {
    /// The first reading of the present period.
    first: Option<Reading>,
    segments: Option<u64>,
    was_full: bool,
    /// Forged SYNs per second in the last two periods, the later one last.
    rates: [u64; 2],
}

impl FloodDetector {
    /// Takes the next reading.
    pub fn observe(&mut self, reading: Reading) {
        self.segments = reading.segments.or(self.segments);
        self.was_full |= reading.queue.is_full();
        let last = Reading { segments: self.segments, ..reading };
        let first = *self.first.get_or_insert(last);
        let elapsed = last.at.saturating_sub(first.at);
        if elapsed < PERIOD {
            return;
        }
        let growth = |count: fn(&Reading) -> u64| u64::from(last.growth(&first, count));
        let forged = growth(Reading::unfinished).min(growth(|it| it.segments.unwrap_or(0)));
        let rate = forged * 1_000 / u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let is_flood =
            rate >= FLOOD_RATE && forged * SHARE >= growth(|it| it.attempts) && !self.was_full;
        self.rates = [self.rates[1], if is_flood { rate } else { 0 }];
        (self.first, self.was_full) = (Some(last), reading.queue.is_full());
    }

    /// Forged SYNs per second; 0 without a flood.
    #[must_use]
    pub const fn rate(&self) -> u64 {
        if self.rates[0] == 0 { 0 } else { self.rates[1] }
    }

    /// Whether the next reading should come soon.
    #[must_use]
    pub const fn is_alert(&self) -> bool {
        self.rates[1] != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outlier::Queue;

    /// The rate after seconds with so many SYNs, handshakes and sent segments each.
    fn rate_after(seconds: &[[u64; 3]], waiting: u32) -> u64 {
        let (mut detector, mut reading) = (FloodDetector::default(), Reading::default());
        detector.observe(reading);
        for [attempts, handshakes, segments] in seconds {
            reading = Reading {
                at: reading.at + Duration::from_secs(1),
                attempts: reading.attempts + attempts,
                handshakes: reading.handshakes + handshakes,
                segments: Some(reading.segments.unwrap_or(0) + segments),
                queue: Queue { port: 80, waiting, backlog: 10 },
                ..reading
            };
            detector.observe(reading);
        }
        detector.rate()
    }

    #[test]
    fn only_answered_syns_that_go_on_without_handshakes_are_a_flood() {
        let flood = [1_050, 50, 2_000];
        assert_eq!(rate_after(&[flood; 2], 0), 1_000);
        assert_eq!(rate_after(&[flood], 0), 0, "it may be a burst");
        assert_eq!(rate_after(&[flood, flood, [50, 50, 100]], 0), 0, "it has ended");
        assert_eq!(rate_after(&[flood; 2], 11), 0, "the accept queue is full");
        assert_eq!(rate_after(&[[1_000, 0, 0]; 2], 0), 0, "the server is silent");
        assert_eq!(rate_after(&[[50_000, 49_000, 90_000]; 2], 0), 0, "a few clients give up");
    }
}
