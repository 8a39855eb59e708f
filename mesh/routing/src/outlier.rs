//! Outlier detection: when a task's node ejects it, and when it lets it back.
//!
//! The node gives a [`Tracker`] the task's counters. While they show a [`Fault`], it asks for the
//! [`Symptoms`] of the service's other tasks, the *siblings*. The task is ejected only if at least
//! half of the service does clearly better, so even overload ejects nothing.
//!
//! Times are durations since any fixed instant.

mod fault;
mod history;

use std::time::Duration;

pub use self::fault::Fault;
use self::history::History;
pub use self::history::{Queue, Reading, Symptoms, Tally};
use crate::local_view::Condition;

/// Between two readings: usually, and while [something is amiss](Tracker::is_alert).
pub const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(100)];
/// How long siblings have to respond before a comparison.
pub const SURVEY_TIME: Duration = Duration::from_millis(300);
/// Comparisons in a row that eject a task. One may precede the siblings' own readings of a burst.
const VERDICTS: u8 = 2;
/// The first ejection lasts this long, and each further one twice as long, up to the second value.
const HOLD: (Duration, Duration) = (Duration::from_secs(30), Duration::from_mins(5));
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
    },
    Recovering {
        since: Duration,
    },
}

/// The state of one task.
#[derive(Debug, Default)]
pub struct Tracker {
    history: History,
    phase: Phase,
    verdicts: u8,
    ejections: u32,
    readmitted_at: Duration,
}

impl Tracker {
    /// That of a task that an earlier daemon has ejected.
    #[must_use]
    pub fn ejected(now: Duration) -> Self {
        // The cause is not stored. A frozen task must not return while its queue stands.
        let fault = Fault::Backlog(Queue { waiting: 2, ..Queue::default() }, 0);
        let phase = Phase::Ejected { until: now + HOLD.0, listeners: usize::MAX, fault };
        Self { phase, ejections: 1, ..Self::default() }
    }

    /// Takes a reading.
    pub fn observe(&mut self, reading: Reading) {
        let now = reading.at;
        self.history.push(reading);
        match self.phase {
            // A server that has opened a port was only slow to start.
            Phase::Ejected { until, listeners, fault }
                if (now >= until || reading.listeners > listeners)
                    && !fault.persists(&self.history) =>
            {
                (self.phase, self.readmitted_at) = (Phase::Recovering { since: now }, now);
                self.history = History::default();
                self.history.push(reading);
            }
            Phase::Recovering { .. } if self.condition().is_none() => self.phase = Phase::Serving,
            Phase::Serving if now >= self.readmitted_at + CALM => self.ejections = 0,
            _ => {}
        }
        if self.fault().is_none() {
            self.verdicts = 0;
        }
    }

    /// Whether the next reading is due after the shorter interval.
    #[must_use]
    pub fn is_alert(&self) -> bool {
        match self.phase {
            Phase::Serving => self.history.is_eventful() || self.verdicts > 0,
            Phase::Ejected { .. } => false,
            Phase::Recovering { .. } => true,
        }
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

    /// What its siblings compare themselves with.
    #[must_use]
    pub fn symptoms(&self) -> Symptoms {
        Symptoms {
            tallies: self.history.tallies(),
            loss: self.history.latest().loss,
            is_congested: self.history.is_congested(),
            is_ejected: matches!(self.phase, Phase::Ejected { .. }),
        }
    }

    /// Compares the task with its siblings. Returns the figures, if that ejects it.
    ///
    /// * `siblings` - `None` for one whose node has not responded.
    pub fn compare(&mut self, siblings: &[Option<Symptoms>]) -> Option<String> {
        let fault = self.fault()?;
        // A sibling whose daemon is down, or of an older release, is no worse than a frozen task.
        let unknown = matches!(fault, Fault::Backlog(_, 0)).then(Symptoms::default);
        let siblings = Vec::from_iter(siblings.iter().filter_map(|it| it.or(unknown)));
        let better = siblings.iter().filter(|it| fault.spares(it)).count();
        self.verdicts = if better * 2 > siblings.len() { self.verdicts + 1 } else { 0 };
        let needed = if matches!(self.phase, Phase::Serving) { VERDICTS } else { 1 };
        if self.verdicts < needed {
            return None;
        }
        let hold = match self.ejections {
            0 if fault.ends_visibly() => Duration::ZERO,
            earlier => HOLD.0.saturating_mul(2_u32.saturating_pow(earlier)).min(HOLD.1),
        };
        let Reading { at, listeners, .. } = self.history.latest();
        self.phase = Phase::Ejected { until: at + hold, listeners, fault };
        (self.verdicts, self.ejections) = (0, self.ejections.saturating_add(1));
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
}

#[cfg(test)]
mod tests;
