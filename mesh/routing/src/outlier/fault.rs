//! The faults for which a task may be ejected, and what a sibling must show to count as better.

use std::fmt;
use std::time::Duration;

use super::history::{History, Queue, Reading, Symptoms, Tally, WINDOWS};

/// The percentage of lost probes from which a node is lossy.
const LOSS: u8 = 4;
/// A difference of so few served connections may be chance.
const NOISE: u64 = 8;

/// How much it takes to find a fault.
#[derive(Clone, Copy)]
pub(super) struct Evidence {
    failures: u32,
    /// For which the accept queue was never empty.
    standing: Duration,
}

pub(super) const USUAL: Evidence = Evidence { failures: 5, standing: WINDOWS[0] };
/// For a task that has just returned: each piece of evidence is a request that fails.
pub(super) const RELAPSE: Evidence = Evidence { failures: 2, standing: Duration::from_millis(500) };

/// What is wrong with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Connections pile up in an accept queue; with the number that it has just served.
    Backlog(Queue, u32),
    /// At least half of its connections fail; with the index of that tally in [`Symptoms`].
    Failures(Tally, usize),
    /// Its node loses this percentage of probes.
    PacketLoss(u8),
}

impl Fault {
    pub(super) fn find(history: &History, evidence: Evidence) -> Option<Self> {
        let (Reading { queue, loss, .. }, tallies) = (history.latest(), history.tallies());
        let (waiting, served) = (u64::from(queue.waiting), tallies[0].served);
        // A quarter of the window's connections is a wait of half a second.
        let is_long = waiting >= 2 && waiting * 4 >= served.into();
        let overflows = queue.is_full() && tallies[0].failed >= served / 10;
        let piles_up = |before: u32| overflows || is_long && waiting * 8 >= u64::from(before) * 7;
        if history.standing_queue(evidence.standing).is_some_and(piles_up) {
            return Some(Self::Backlog(queue, served));
        }
        let fails = |tally: &Tally| tally.failed >= tally.served.max(evidence.failures);
        let window = tallies.iter().position(fails);
        let failures = window.filter(|_| history.still_fails());
        let failures = failures.map(|window| Self::Failures(tallies[window], window));
        failures.or_else(|| (loss >= LOSS).then_some(Self::PacketLoss(loss)))
    }

    /// Whether a sibling does clearly better.
    ///
    /// A task is no outlier for traffic that it gets on top of its share. Otherwise a heavy or
    /// hostile client could have any task ejected.
    pub(super) fn spares(self, sibling: &Symptoms) -> bool {
        let theirs = |window: usize| u64::from(sibling.tallies[window].served);
        match self {
            _ if sibling.is_ejected => false,
            Self::Backlog(_, own) if sibling.congestion.is_some() => {
                theirs(0) >= 4 * u64::from(own) + 2 * NOISE
            }
            Self::Backlog(_, own) => u64::from(own) <= 2 * theirs(0) + NOISE,
            Self::Failures(own, window) => {
                let fails_less = |it: &Tally| it.failure_ratio() * 4.0 <= own.failure_ratio();
                // A task with a small share is no worse for failures that all get alike.
                sibling.tallies[window].failed < own.failed / 2
                    && sibling.tallies.iter().all(fails_less)
                    && theirs(window) >= 2 * u64::from(own.served) + NOISE / 2
            }
            Self::PacketLoss(own) => sibling.loss <= own / 8,
        }
    }

    /// Whether it still shows, although the task gets no new connections.
    pub(super) fn persists(self, history: &History) -> bool {
        let Reading { queue, loss, .. } = history.latest();
        match self {
            Self::Backlog(..) => queue.waiting >= 2 || queue.is_full(),
            Self::PacketLoss(_) => loss >= LOSS / 2,
            Self::Failures(..) => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Backlog(Queue { port, waiting, .. }, 0) => write!(
                f,
                "the task does not accept connections on port {port}/tcp ({waiting} are queued)"
            ),
            Self::Backlog(Queue { port, waiting, .. }, served) => write!(
                f,
                "{waiting} connections are queued on port {port}/tcp and {served} were accepted \
                 in {} s",
                WINDOWS[0].as_secs()
            ),
            Self::Failures(Tally { served, failed }, window) => write!(
                f,
                "{failed} of {} connections in {} s were refused, reset or not answered",
                u64::from(served) + u64::from(failed),
                WINDOWS[window].as_secs()
            ),
            Self::PacketLoss(loss) => write!(f, "its node has {loss}% packet loss"),
        }
    }
}
