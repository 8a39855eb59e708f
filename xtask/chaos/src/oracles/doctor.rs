//! `shoal doctor` never says ok while requests keep failing.

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::step::Record;
use crate::clients::{Incident, Kind};
use crate::cluster::{Cluster, Entry};
use crate::plan::Step;

const INTERVAL: Duration = Duration::from_secs(3);
/// Requests keep failing at an address if some failed in each of so many seconds.
const SECONDS: u64 = 10;

/// Runs `doctor` repeatedly during `work`. Returns when each run that found nothing took place.
pub fn during<T>(
    cluster: &Cluster,
    step: &Step,
    work: impl FnOnce() -> T,
) -> (T, Vec<Range<Instant>>) {
    let (working, done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let runs = scope.spawn(move || {
            let mut all_clear = Vec::new();
            while done.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let began = Instant::now();
                let output = cluster.operator(Some(step)).ask("doctor --format {{.Severity}}");
                if output.is_ok_and(|it| it.lines().all(|severity| severity == "ok")) {
                    all_clear.push(began..Instant::now());
                }
            }
            all_clear
        });
        let outcome = work();
        drop(working);
        (outcome, runs.join().expect("a panic ends the process"))
    })
}

/// A request that failed after such a run, at an address that had kept failing before it.
pub fn missed<'i>(
    record: &Record<'_>,
    incidents: &'i [Incident],
    run: &Range<Instant>,
) -> Option<&'i Incident> {
    let second = Duration::from_secs(1);
    let failure = |entry: Entry, from: Instant| {
        incidents.iter().find(|it| {
            let Kind::Failed { began, .. } = it.kind else { return false };
            it.entry == entry && began < from + second && it.at >= from
        })
    };
    // One that began earlier may only be waiting for its timeout.
    let later = incidents.iter().filter(|it| {
        matches!(it.kind, Kind::Failed { began, .. } if (run.end..run.end + 5 * second).contains(&began))
    });
    later.filter(|it| !record.is_unpublished(it.entry)).find(|it| {
        (1..=SECONDS).all(|ago| failure(it.entry, run.start - Duration::from_secs(ago)).is_some())
    })
}
