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
    /// SYNs that the task has answered with a reset.
    pub refusals: u64,
    /// Established connections that the task has reset.
    pub resets: u64,
    /// TCP segments that the task has sent, or a higher number. It is needed only when
    /// [`Self::unfinished`] has changed.
    pub segments: Option<u64>,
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
    /// Refused, reset, or left without a SYN-ACK. A handshake that its client abandons is neither.
    pub failed: u32,
}

/// How a task does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// Of the last 2 and 30 seconds.
    pub tallies: [Tally; 2],
    /// As in [`Reading`].
    pub loss: u8,
    /// How long a new connection would wait in its accept queue, in tenths of a second. The
    /// highest value if the queue is nearly full.
    pub wait: u8,
    /// If connections have often waited in that queue lately, the percentage of the last 30 seconds
    /// in which they have.
    pub congestion: Option<u8>,
    /// Its other figures then say nothing.
    pub is_ejected: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The oldest first.
    readings: VecDeque<Reading>,
    /// The time of each reading that saw SYNs meet a full queue, with their number.
    overflows: VecDeque<(Duration, u32)>,
    congested_until: Duration,
}

impl Queue {
    /// The kernel then drops SYNs.
    pub(super) fn is_full(self) -> bool {
        self.waiting > self.backlog
    }
}

impl Reading {
    /// Attempts that were neither accepted nor refused, which is the task's or the client's doing.
    #[must_use]
    pub fn unfinished(&self) -> u64 {
        self.attempts.wrapping_sub(self.handshakes).wrapping_sub(self.refusals)
    }

    pub(super) fn growth(&self, first: &Self, count: fn(&Self) -> u64) -> u32 {
        let growth = count(self).wrapping_sub(count(first)).cast_signed().max(0);
        u32::try_from(growth).unwrap_or(u32::MAX)
    }
}

impl Tally {
    /// * `dropped` - the SYNs that got no answer.
    fn between(first: &Reading, last: &Reading, dropped: u32) -> Self {
        let handshakes = last.growth(first, |it| it.handshakes);
        let resets = last.growth(first, |it| it.resets).min(handshakes);
        let kept = handshakes - resets;
        let refusals = last.growth(first, |it| it.refusals);
        Self {
            served: kept.saturating_add(first.queue.waiting).saturating_sub(last.queue.waiting),
            failed: refusals.saturating_add(resets).saturating_add(dropped),
        }
    }

    /// From 0 to 1.
    pub(super) fn failure_ratio(self) -> f64 {
        f64::from(self.failed) / (f64::from(self.failed) + f64::from(self.served)).max(1.0)
    }
}

impl History {
    pub(super) fn push(&mut self, reading: Reading) {
        if let Some(last) = self.readings.back()
            && (last.queue.is_full() || reading.queue.is_full())
        {
            self.overflows.push_back((reading.at, reading.growth(last, Reading::unfinished)));
        }
        self.overflows.retain(|(at, _)| *at + WINDOWS[1] > reading.at);
        self.readings.push_back(reading);
        self.readings.drain(..self.start_of(WINDOWS[1]));
        let queued = self.within(WINDOWS[0]).filter(|it| it.queue.waiting > 0);
        if queued.count() >= CONGESTED_READINGS {
            self.congested_until = reading.at + CONGESTION_MEMORY;
        }
    }

    /// Forgets all but the latest reading.
    pub(super) fn restart(&mut self) {
        *self = Self { readings: [self.latest()].into(), ..Self::default() };
    }

    pub(super) fn latest(&self) -> Reading {
        self.readings.back().copied().unwrap_or_default()
    }

    pub(super) fn tallies(&self) -> [Tally; 2] {
        WINDOWS.map(|window| self.tally(window))
    }

    fn tally(&self, window: Duration) -> Tally {
        let last = self.latest();
        Tally::between(self.within(window).next().unwrap_or(&last), &last, self.dropped(window))
    }

    /// The SYNs that the task has certainly not answered: those that met a full queue, or those
    /// beyond the number of all segments that it has sent.
    pub(super) fn dropped(&self, window: Duration) -> u32 {
        let last = self.latest();
        let first = self.within(window).next().unwrap_or(&last);
        let unfinished = last.growth(first, Reading::unfinished);
        if unfinished == 0 {
            return 0;
        }
        let overflows = self.overflows.iter().filter(|(at, _)| *at > first.at);
        let overflowed = overflows.fold(0, |sum, (_, count)| count.saturating_add(sum));
        let mut counted = self.within(window).filter(|it| it.segments.is_some());
        let unanswered = counted.next().zip(counted.next_back()).map_or(0, |(first, last)| {
            let segments = last.growth(first, |it| it.segments.unwrap_or(0));
            last.growth(first, |it| it.attempts).saturating_sub(segments)
        });
        unfinished.min(overflowed.max(unanswered))
    }

    /// Whether a good part of the very last connections was not served, for whatever reason.
    pub(super) fn still_fails(&self) -> bool {
        let last = self.latest();
        let before = self.readings.iter().rev().find(|it| it.attempts != last.attempts);
        let before = before.unwrap_or(&last);
        let unfinished = last.growth(before, Reading::unfinished);
        Tally::between(before, &last, unfinished).failure_ratio() >= 0.25
    }

    /// As in [`Symptoms`], at the pace of the short window. One connection is no queue.
    pub(super) fn wait(&self) -> u8 {
        let Queue { waiting, backlog, .. } = self.latest().queue;
        let waiting = u64::from(waiting);
        if waiting < 2 {
            return 0;
        }
        if waiting * 4 > u64::from(backlog) * 3 {
            return u8::MAX;
        }
        let tenths = waiting * WINDOWS[0].as_secs() * 10;
        let wait = tenths.checked_div(self.tally(WINDOWS[0]).served.into());
        wait.and_then(|it| it.try_into().ok()).unwrap_or(u8::MAX)
    }

    /// Whether connections have waited throughout the short window, and none was accepted.
    pub(super) fn is_frozen(&self) -> bool {
        self.standing_queue(WINDOWS[0]).is_some_and(|waiting| waiting >= 2)
            && self.tally(WINDOWS[0]).served == 0
    }

    /// The length that the queue had so long ago, if it has not been empty since.
    pub(super) fn standing_queue(&self, time: Duration) -> Option<u32> {
        let first = self.within(time).next().filter(|it| self.is_older(it, time))?;
        self.within(time).all(|it| it.queue.waiting > 0).then_some(first.queue.waiting)
    }

    /// As in [`Symptoms`]. Readings count by their intervals, which shorten while there is a queue.
    pub(super) fn congestion(&self) -> Option<u8> {
        let first = self.readings.front().filter(|_| self.latest().at < self.congested_until)?;
        let pairs = self.readings.iter().zip(self.readings.iter().skip(1));
        let queued = pairs.filter(|(_, it)| it.queue.waiting > 0);
        let queued: Duration = queued.map(|(before, it)| it.at.saturating_sub(before.at)).sum();
        let all = self.latest().at.saturating_sub(first.at).as_millis().max(1);
        Some((queued.as_millis() * 100 / all).try_into().unwrap_or(100))
    }

    /// Whether connections have just waited, or a good part of them has failed.
    pub(super) fn is_eventful(&self) -> bool {
        self.within(WINDOWS[0]).any(|it| it.queue.waiting > 0)
            || self.tally(WINDOWS[0]).failure_ratio() >= 0.1
    }

    /// From the last reading that is at least so old, or else from the first.
    fn within(&self, window: Duration) -> impl DoubleEndedIterator<Item = &Reading> {
        self.readings.range(self.start_of(window)..)
    }

    fn start_of(&self, window: Duration) -> usize {
        self.readings.partition_point(|it| self.is_older(it, window)).saturating_sub(1)
    }

    fn is_older(&self, reading: &Reading, age: Duration) -> bool {
        reading.at + age <= self.latest().at + JITTER
    }
}
