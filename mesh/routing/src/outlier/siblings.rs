//! Whether a task's siblings cope with the connections that it does not get.

use super::history::Symptoms;

/// A sibling struggles from this [wait](Symptoms::wait) on.
const WAIT: u8 = 5;
/// From this wait on, one overloaded sibling is enough to need the task.
const LONG_WAIT: u8 = 10;
/// Fewer failed connections in the short window may be chance.
const FAILURES: u32 = 3;

/// The median share of their connections that fail.
pub(super) fn usual_failures(siblings: &[Symptoms]) -> f64 {
    let ratio = |it: &Symptoms| it.tallies.map(super::Tally::failure_ratio);
    let mut ratios =
        Vec::from_iter(serving(siblings).map(ratio).map(|[short, long]| short.max(long)));
    ratios.sort_by(f64::total_cmp);
    ratios.get(ratios.len().saturating_sub(1) / 2).copied().unwrap_or(0.0)
}

/// Whether they do, as far as is known.
///
/// A sibling struggles if connections wait for it, or clearly more of them fail than usual.
pub(super) fn cope(siblings: &[Symptoms], usual_failures: f64) -> bool {
    let fails = |it: &Symptoms| {
        it.tallies[0].failed >= FAILURES
            && it.tallies[0].failure_ratio() > 2.0 * usual_failures + 0.01
    };
    let struggles = |it: &&Symptoms| it.wait >= WAIT || fails(it);
    siblings.is_empty()
        || serving(siblings).any(|it| !struggles(&it))
            && working(siblings).filter(struggles).count() * 2 <= serving(siblings).count()
            && !working(siblings).any(|it| it.wait >= LONG_WAIT || fails(it))
}

/// Whether each could take its part of one more task's connections.
///
/// Connections wait for a single thread for about the square of its utilisation, as a share of the
/// time (the M/M/1 queue).
pub(super) fn have_room(siblings: &[Symptoms]) -> bool {
    let count = working(siblings).count();
    let mut congestions = working(siblings).filter_map(|it| it.congestion);
    congestions.all(|percent| usize::from(percent) * (count + 1).pow(2) < 100 * count.pow(2))
}

fn serving(siblings: &[Symptoms]) -> impl Iterator<Item = &Symptoms> {
    siblings.iter().filter(|it| !it.is_ejected)
}

/// Those that serve their part. Any other is idle, or has a fault of its own, which the task could
/// not relieve.
fn working(siblings: &[Symptoms]) -> impl Iterator<Item = &Symptoms> {
    let most = serving(siblings).map(|it| it.tallies[0].served).max().unwrap_or(0);
    serving(siblings).filter(move |it| it.tallies[0].served >= most / 2)
}
