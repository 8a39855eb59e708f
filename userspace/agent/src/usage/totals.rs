//! The counters of a task, or the sum of several tasks'.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_api::Usage;
use shoal_routing::meter::{ConnectionEvent, Connections, HANDSHAKE_BOUNDS};

const EVENTS: usize = ConnectionEvent::ALL.len();
const BUCKETS: usize = HANDSHAKE_BOUNDS.len() + 1;
const OTHERS: usize = Total::ThrottledMicros as usize + 1;

/// A counter beside those of [`ConnectionEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Total {
    /// The sum of the handshake times that were measured.
    HandshakeMicros,
    /// On all interfaces but the loopback.
    ReceivedBytes,
    /// The same.
    SentBytes,
    /// TCP segments that the task sent for the first time.
    Segments,
    /// Those that it sent again.
    Retransmits,
    /// Time on any CPU.
    CpuMicros,
    /// Time that it was held back by its CPU limit.
    ThrottledMicros,
}

/// Counters that only grow. Sums and differences wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals([u64; EVENTS + BUCKETS + OTHERS]);

impl Totals {
    /// Handshakes by [`HANDSHAKE_BOUNDS`], and those above the last bound.
    #[must_use]
    pub fn handshakes(&self) -> &[u64] {
        &self.0[EVENTS..EVENTS + BUCKETS]
    }

    /// Adds the connections of one of the task's networks.
    pub(super) fn count(&mut self, connections: &Connections) {
        let counted = connections.events.iter().chain(&connections.handshakes);
        self.0.iter_mut().zip(counted).for_each(|(sum, count)| *sum += count);
        self[Total::HandshakeMicros] += connections.handshake_micros;
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.join(other, u64::wrapping_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.join(other, u64::wrapping_sub)
    }

    /// After a newer reading, in which what could not be read is zero.
    pub(super) fn updated(self, reading: Self) -> Self {
        self.join(reading, u64::max)
    }

    fn join(self, other: Self, join: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|at| join(self.0[at], other.0[at])))
    }

    /// Accepted connections that were not seen to end. Negative for a task that is older than its
    /// counters.
    pub(super) fn unended(&self) -> i64 {
        use ConnectionEvent::{Accepted, ClientReset, Closed, TaskReset};
        self[Accepted]
            .wrapping_sub(self[Closed] + self[ClientReset] + self[TaskReset])
            .cast_signed()
    }

    /// The rates of a task that has counted this much in this time.
    pub(super) fn rates(&self, elapsed: Duration) -> Usage {
        let rate = |count: u64| count as f64 / elapsed.as_secs_f64();
        Usage {
            accepted: rate(self[ConnectionEvent::Accepted]),
            refused: rate(self[ConnectionEvent::Refused]),
            task_resets: rate(self[ConnectionEvent::TaskReset] + self[ConnectionEvent::Stale]),
            client_resets: rate(self[ConnectionEvent::ClientReset]),
            received_bytes: rate(self[Total::ReceivedBytes]),
            sent_bytes: rate(self[Total::SentBytes]),
            segments: rate(self[Total::Segments]),
            retransmits: rate(self[Total::Retransmits]),
            handshakes: rate(self.handshakes().iter().sum()),
            handshake_seconds: rate(self[Total::HandshakeMicros]) / 1e6,
            cpu: rate(self[Total::CpuMicros]) / 1e6,
            open: 0.0,
            memory_bytes: 0.0,
        }
    }
}

impl Index<ConnectionEvent> for Totals {
    type Output = u64;

    fn index(&self, event: ConnectionEvent) -> &u64 {
        &self.0[event as usize]
    }
}

impl Index<Total> for Totals {
    type Output = u64;

    fn index(&self, total: Total) -> &u64 {
        &self.0[EVENTS + BUCKETS + total as usize]
    }
}

impl IndexMut<Total> for Totals {
    fn index_mut(&mut self, total: Total) -> &mut u64 {
        &mut self.0[EVENTS + BUCKETS + total as usize]
    }
}
