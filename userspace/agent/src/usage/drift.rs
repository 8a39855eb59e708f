//! A task's open connections: those that were not seen to end, corrected by its sockets.
//!
//! A connection that times out ends without a segment, so the counters alone would drift upwards.

use std::time::{Duration, Instant};

/// For how long connections must lack a socket before they count as gone. Those that wait for a
/// full accept queue get one later.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(150);

#[derive(Debug, Default)]
pub(super) struct Drift {
    /// Connections that ended unseen, less those that began unseen.
    unseen: i64,
    /// Since when there have been more connections than sockets, and at least how many more.
    excess: Option<(Instant, i64)>,
}

impl Drift {
    /// * `sockets` - the task's established ones, also outgoing.
    pub(super) fn open(&mut self, unended: i64, sockets: Option<u64>, now: Instant) -> u64 {
        self.unseen = self.unseen.min(unended);
        let counted = unended - self.unseen;
        let open = counted.min(sockets.map_or(i64::MAX, u64::cast_signed));
        let (since, least) = self.excess.take().unwrap_or((now, i64::MAX));
        match least.min(counted - open) {
            0 => {}
            least if now - since >= SOCKET_TIMEOUT => self.unseen += least,
            least => self.excess = Some((since, least)),
        }
        open.cast_unsigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The open connections after each reading: seconds, unended connections, sockets.
    fn opens<const N: usize>(readings: [(u64, i64, u64); N]) -> [u64; N] {
        let (mut drift, start) = (Drift::default(), Instant::now());
        readings.map(|(seconds, unended, sockets)| {
            drift.open(unended, Some(sockets), start + Duration::from_secs(seconds))
        })
    }

    #[test]
    fn connections_that_get_their_socket_late_are_not_forgotten() {
        assert_eq!(opens([(0, 900, 500), (60, 900, 500), (70, 500, 500)]), [500; 3]);
    }

    #[test]
    fn connections_that_vanished_are_forgotten_even_if_outgoing_ones_follow() {
        assert_eq!(opens([(0, 30, 10), (150, 35, 10), (160, 30, 100)]), [10; 3]);
    }

    #[test]
    fn the_ends_of_connections_from_before_the_counters_are_not_subtracted() {
        assert_eq!(opens([(0, -7, 3), (5, -5, 5)]), [0, 2]);
    }
}
