//! A task's recent readings, and the figures that follow from them.

use std::collections::VecDeque;
use std::time::Duration;

/// What a [`Tally`] covers. The longer one is for services with little traffic.
pub(super) const WINDOWS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];
/// Readings may be this much early or late.
const JITTER: Duration = Duration::from_millis(50);
/// Readings with waiting connections, within the short window, that make a task congested.
const CONGESTED_READINGS: usize = 5;
/// For how long it then counts as such. Under overload, any one queue is empty now and then.
const CONGESTION_MEMORY: Duration = Duration::from_secs(15);

/// A listening socket's accept queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// The socket's.
    pub port: u16,
    /// Connections that the server has not accepted yet.
    pub waiting: u32,
    /// The queue is full when more than this wait.
    pub backlog: u32,
}

/// What the kernel says of a task at one time. Counts are since any beginning.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// When it was taken.
    pub at: Duration,
    /// First SYNs.
    pub attempts: u64,
    /// Complete handshakes.
    pub handshakes: u64,
    /// Established connections that the task has reset.
    pub resets: u64,
    /// Its longest one.
    pub queue: Queue,
    /// The number of its listening ports.
    pub listeners: usize,
    /// Of its node, as in [`Detector::loss`](crate::suspicion::Detector::loss).
    pub loss: u8,
}

/// What became of the new connections of a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Accepted by the server, and not reset.
    pub served: u32,
    /// Refused, reset, or left without a complete handshake.
    pub failed: u32,
}

/// How a task does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// Of the last 2 and 30 seconds.
    pub tallies: [Tally; 2],
    /// As in [`Reading`].
    pub loss: u8,
    /// Connections have often waited in its accept queue lately.
    pub is_congested: bool,
    /// Its other figures then say nothing.
    pub is_ejected: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The oldest first.
    readings: VecDeque<Reading>,
    congested_until: Duration,
}

impl Tally {
    fn between(first: &Reading, last: &Reading) -> Self {
        let growth = |count: fn(&Reading) -> u64| {
            u32::try_from(count(last).saturating_sub(count(first))).unwrap_or(u32::MAX)
        };
        let kept = growth(|it| it.handshakes).saturating_sub(growth(|it| it.resets));
        Self {
            served: kept.saturating_add(first.queue.waiting).saturating_sub(last.queue.waiting),
            failed: growth(|it| it.attempts).saturating_sub(kept),
        }
    }

    /// From 0 to 1.
    pub(super) fn failure_ratio(self) -> f64 {
        f64::from(self.failed) / (f64::from(self.failed) + f64::from(self.served)).max(1.0)
    }
}

impl History {
    pub(super) fn push(&mut self, reading: Reading) {
        self.readings.push_back(reading);
        self.readings.drain(..self.start_of(WINDOWS[1]));
        let queued = self.within(WINDOWS[0]).filter(|it| it.queue.waiting > 0);
        if queued.count() >= CONGESTED_READINGS {
            self.congested_until = reading.at + CONGESTION_MEMORY;
        }
    }

    pub(super) fn latest(&self) -> Reading {
        self.readings.back().copied().unwrap_or_default()
    }

    pub(super) fn tallies(&self) -> [Tally; 2] {
        let last = self.latest();
        WINDOWS.map(|window| Tally::between(self.within(window).next().unwrap_or(&last), &last))
    }

    /// The tally between the last two readings that had new connections between them.
    pub(super) fn last_outcome(&self) -> Tally {
        let last = self.latest();
        let before = self.readings.iter().rev().find(|it| it.attempts != last.attempts);
        Tally::between(before.unwrap_or(&last), &last)
    }

    /// The length that the queue had so long ago, if it has not been empty since.
    pub(super) fn standing_queue(&self, time: Duration) -> Option<u32> {
        let first = self.within(time).next().filter(|it| self.is_older(it, time))?;
        self.within(time).all(|it| it.queue.waiting > 0).then_some(first.queue.waiting)
    }

    pub(super) fn is_congested(&self) -> bool {
        self.latest().at < self.congested_until
    }

    /// Whether connections have just waited, or a good part of them has failed.
    pub(super) fn is_eventful(&self) -> bool {
        self.within(WINDOWS[0]).any(|it| it.queue.waiting > 0)
            || self.tallies()[0].failure_ratio() >= 0.1
    }

    /// From the last reading that is at least so old, or else from the first.
    fn within(&self, window: Duration) -> impl Iterator<Item = &Reading> {
        self.readings.range(self.start_of(window)..)
    }

    fn start_of(&self, window: Duration) -> usize {
        self.readings.partition_point(|it| self.is_older(it, window)).saturating_sub(1)
    }

    fn is_older(&self, reading: &Reading, age: Duration) -> bool {
        reading.at + age <= self.latest().at + JITTER
    }
}
