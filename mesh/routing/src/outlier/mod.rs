//! Outlier detection: when a task's node ejects it, and when it lets it back.
//!
//! The node gives a [`Tracker`] the task's counters. While they show a [`Fault`], and while the
//! task gets less than its share, it asks for the [`Symptoms`] of the service's other tasks, the
//! *siblings*. The task is ejected only if at least half of the service does clearly better, so
//! even overload ejects nothing, and only if its fault is not the work of one client.
//!
//! One invariant keeps an ejection from being worse than none: **a task gets less than its share
//! only while its siblings cope**. [`Tracker::compare`] checks that before and after an ejection.
//!
//! Times are durations since any fixed instant.

mod clients;
mod fault;
mod flood;
mod history;
mod siblings;

use std::net::IpAddr;
use std::time::Duration;

use self::clients::Clients;
pub use self::fault::Fault;
pub use self::flood::FloodDetector;
use self::history::History;
pub use self::history::{Queue, Reading, Symptoms, Tally};
use crate::local_view::Condition;
use crate::meter::ConnectionEvent;

/// Between two readings: usually, and while [something is amiss](Tracker::is_alert).
pub const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(100)];
/// How long siblings have to respond before a comparison.
pub const SURVEY_TIME: Duration = Duration::from_millis(300);
/// Comparisons in a row that eject a task. One may precede the siblings' own readings of a burst.
const VERDICTS: u8 = 2;
/// Where only new connections can show the end of a fault, the first ejection lasts this long, and
/// each further one twice as long, up to the second value.
const HOLD: (Duration, Duration) = (Duration::from_secs(30), Duration::from_mins(5));
/// The same for the time in which a task is not ejected again after its siblings have needed it.
const RESPITE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// If no sibling responds for so long, nothing says that they cope.
const SILENCE: Duration = Duration::from_secs(1);
/// A task that has paused works off its queue within this time, unlike one that is slow.
const DRAIN: Duration = Duration::from_secs(3);
/// After so long in service, a task's ejections are forgotten.
const CALM: Duration = Duration::from_mins(5);
/// A returning task gets an eighth, a quarter and half of its share, each for [`RAMP_STEP`].
const RAMP: [u8; 3] = [7, 6, 4];
const RAMP_STEP: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Serving,
    /// With the number of the task's listening ports at that time.
    Ejected {
        until: Duration,
        listeners: usize,
        fault: Fault,
        /// If its queue is empty before this time, the task has only paused, and is not held.
        pause_until: Duration,
    },
    Recovering {
        since: Duration,
    },
}

/// The state of one task.
#[derive(Debug, Default)]
pub struct Tracker {
    history: History,
    clients: Clients,
    phase: Phase,
    verdicts: u8,
    /// The ejections that make the next hold longer.
    ejections: u32,
    /// The returns for the siblings' sake, which make the next respite longer.
    recalls: u32,
    respite_until: Duration,
    readmitted_at: Duration,
    /// The share of the siblings' connections that failed before the ejection.
    usual_failures: f64,
    /// Some are congested, so a task that has only paused gets its whole share back at once.
    are_siblings_busy: bool,
    /// When a sibling last responded, or the task was last seen to have its fault.
    justified_at: Duration,
}

impl Tracker {
    /// That of a task that an earlier daemon has ejected.
    #[must_use]
    pub fn ejected(now: Duration) -> Self {
        // The cause is not stored. A frozen task must not return while its queue stands.
        let fault = Fault::Backlog(Queue::default(), 0);
        let phase =
            Phase::Ejected { until: now + HOLD.0, listeners: usize::MAX, fault, pause_until: now };
        Self { phase, ejections: 1, justified_at: now, ..Self::default() }
    }

    /// Takes a reading.
    pub fn observe(&mut self, reading: Reading) {
        let now = reading.at;
        self.history.push(reading);
        // A task that stands still is not slow, so its queue shows when it is well again.
        if let Phase::Ejected { fault, pause_until, .. } = &mut self.phase
            && self.history.is_frozen()
        {
            (*fault, *pause_until) = (Fault::Backlog(reading.queue, 0), Duration::MAX);
        }
        match self.phase {
            // A server that has opened a port was only slow to start.
            Phase::Ejected { until, listeners, pause_until, .. }
                if (now >= until || now < pause_until || reading.listeners > listeners)
                    && !self.is_visibly_faulty() =>
            {
                let has_paused = now < pause_until;
                self.ejections = self.ejections.saturating_sub(has_paused.into());
                let is_needed = has_paused && self.are_siblings_busy;
                self.readmit(if is_needed {
                    Phase::Serving
                } else {
                    Phase::Recovering { since: now }
                });
            }
            Phase::Recovering { .. } if self.condition().is_none() => self.phase = Phase::Serving,
            Phase::Serving if now >= self.readmitted_at + CALM => {
                (self.ejections, self.recalls) = (0, 0);
            }
            _ => {}
        }
        self.clients.forget(now);
        if self.fault().is_none() {
            self.verdicts = 0;
        }
    }

    /// Whether [`Self::witness`] needs the task's connection events.
    #[must_use]
    pub fn wants_clients(&self) -> bool {
        self.clients.are_watched()
    }

    /// Takes a connection event from the time before the last reading.
    pub fn witness(&mut self, client: IpAddr, event: ConnectionEvent) {
        self.clients.note(client, event, self.history.latest().at);
    }

    /// Whether the next reading is due after the shorter interval.
    #[must_use]
    pub fn is_alert(&self) -> bool {
        self.condition().is_some() || self.history.is_eventful() || self.verdicts > 0
    }

    /// What may get the task ejected now.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        match self.phase {
            Phase::Serving => Fault::find(&self.history, fault::USUAL),
            Phase::Ejected { .. } => None,
            Phase::Recovering { .. } => Fault::find(&self.history, fault::RELAPSE),
        }
    }

    /// Whether [`Self::compare`] is due after each [`SURVEY_TIME`].
    #[must_use]
    pub fn wants_survey(&self) -> bool {
        self.condition().is_some() || self.fault().is_some()
    }

    /// What its siblings compare themselves with.
    #[must_use]
    pub fn symptoms(&self) -> Symptoms {
        Symptoms {
            tallies: self.history.tallies(),
            loss: self.history.latest().loss,
            wait: self.history.wait(),
            congestion: self.history.congestion(),
            is_ejected: matches!(self.phase, Phase::Ejected { .. }),
        }
    }

    /// Compares the task with its siblings, and gives it its whole share back if they do not cope.
    /// Returns the figures, if it is ejected.
    ///
    /// * `siblings` - `None` for one whose node has not responded.
    /// * `is_sticky` - whether the service keeps each client address with one task.
    pub fn compare(&mut self, siblings: &[Option<Symptoms>], is_sticky: bool) -> Option<String> {
        let now = self.history.latest().at;
        let known = Vec::from_iter(siblings.iter().flatten().copied());
        let (fault, is_serving) = (self.fault(), self.condition().is_none());
        self.are_siblings_busy = known.iter().any(|it| it.congestion.is_some() && !it.is_ejected);
        if is_serving {
            self.usual_failures = siblings::usual_failures(&known);
        }
        if is_serving || self.is_visibly_faulty() || !known.is_empty() {
            self.justified_at = now;
        }
        if now > self.justified_at + SILENCE
            || !siblings::cope(&known, self.usual_failures)
            || is_serving && !siblings::have_room(&known)
        {
            if !is_serving {
                self.respite_until = now + doubled(RESPITE, self.recalls);
                self.recalls = self.recalls.saturating_add(1);
                self.readmit(Phase::Serving);
            }
            self.verdicts = 0;
            return None;
        }
        let fault = fault.filter(|_| now >= self.respite_until)?;
        // A sibling whose daemon is down, or of an older release, is no worse than a frozen task.
        let unknown = matches!(fault, Fault::Backlog(_, 0)).then(Symptoms::default);
        let siblings = Vec::from_iter(siblings.iter().filter_map(|it| it.or(unknown)));
        let better = siblings.iter().filter(|it| fault.spares(it)).count();
        if better * 2 <= siblings.len() {
            self.verdicts = 0;
            return None;
        }
        self.verdicts = self.verdicts.saturating_add(1);
        self.clients.watch(now);
        if is_serving && self.verdicts < VERDICTS
            || !self.clients.confirm(fault, &self.history, is_sticky, !is_serving)
        {
            return None;
        }
        self.eject(fault);
        Some(format!("{fault}, unlike {better} of {} other tasks", siblings.len()))
    }

    /// What the rings must know.
    #[must_use]
    pub fn condition(&self) -> Option<Condition> {
        match self.phase {
            Phase::Serving => None,
            Phase::Ejected { .. } => Some(Condition::Ejected),
            Phase::Recovering { since } => {
                let now = self.history.latest().at;
                let step = (1..).zip(RAMP).find(|(step, _)| now < since + RAMP_STEP * *step);
                step.map(|(_, cold)| Condition::Recovering(cold))
            }
        }
    }

    /// Whether it has a fault that would show without new connections, too.
    fn is_visibly_faulty(&self) -> bool {
        let fault = match self.phase {
            Phase::Ejected { fault, .. } => Some(fault),
            _ => self.fault(),
        };
        fault.is_some_and(|fault| fault.persists(&self.history))
    }

    fn eject(&mut self, fault: Fault) {
        let Reading { at, listeners, queue, .. } = self.history.latest();
        // A short queue overflows before it has stood for long.
        let fault = match fault {
            Fault::Failures(tally, _) if queue.is_full() => Fault::Backlog(queue, tally.served),
            _ => fault,
        };
        let hold = match (fault, self.ejections) {
            (Fault::PacketLoss(_), 0) => Duration::ZERO,
            (_, earlier) => doubled(HOLD, earlier),
        };
        // The short queue of a relapse is soon empty, however slow the task is.
        let may_pause = matches!((fault, self.phase), (Fault::Backlog(..), Phase::Serving));
        let pause_until = if may_pause { at + DRAIN } else { at };
        self.phase = Phase::Ejected { until: at + hold, listeners, fault, pause_until };
        self.ejections = self.ejections.saturating_add(1);
        (self.verdicts, self.clients) = (0, Clients::default());
    }

    fn readmit(&mut self, phase: Phase) {
        // A queue that still stands remains evidence, so the task can be ejected again soon.
        if !self.is_visibly_faulty() {
            self.history.restart();
        }
        let now = self.history.latest().at;
        (self.phase, self.readmitted_at, self.clients) = (phase, now, Clients::default());
        if self.condition().is_some() {
            // A relapse must not wait for evidence.
            self.clients.watch(now);
        }
    }
}

/// The first of two times, doubled so often, up to the second.
fn doubled((first, longest): (Duration, Duration), times: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

#[cfg(test)]
mod tests;
