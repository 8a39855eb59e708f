//! `--balance connections`: the share of new connections that each task gets.
//!
//! The connections that are expected soon are poured over the tasks like water, so that the
//! emptiest fill first. At least as many are expected as can arrive before a change takes effect.
//! A task therefore cannot overshoot before its next report, and the shares do not oscillate.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::balancing::{DEFAULT_WEIGHT, SETTLE_TIME};
use shoal_api::time::Timestamp;
use shoal_api::{Service, Task, TaskLoad, TaskState};

use crate::id::Id;
use crate::orchestrator::is_wanted;
use crate::store::Store;

/// Between two looks at a service whose tasks have not changed.
const INTERVAL: Duration = Duration::from_millis(500);
/// A task whose last report is older gets its usual share.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(3);
/// For how long after a task has stopped its clients are expected back.
const RETURN_TIME: Duration = Duration::from_secs(10);
/// While no task is further from even than this share, or one connection, all get their usual one.
const TOLERANCE: f64 = 0.04;
/// Rings change only if a share changes by so many percent, of itself or of the usual one.
const CHANGE_MIN: u32 = 10;

/// By service, while its tasks report.
#[derive(Debug, Default)]
pub(super) struct Loads(BTreeMap<Id, Load>);

#[derive(Debug, Default)]
struct Load {
    /// By task.
    samples: BTreeMap<Id, Sample>,
    /// By task, what the routes say, where that is not the usual share.
    percents: BTreeMap<Id, u32>,
    due_at: Timestamp,
    /// All connections before tasks began to stop, and when the last was seen to stop.
    before_stops: Option<(f64, Timestamp)>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Timestamp,
    open: f64,
    /// Connections per second.
    opening: f64,
    closing: f64,
}

/// What tells how many connections will arrive soon.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    /// Those of stopped tasks, whose clients will connect again.
    returning: f64,
    /// Per second, at the tasks that stay.
    opening: f64,
    closing: f64,
}

/// A task, or an external backend with all its forwarders.
#[derive(Debug, Default)]
struct Member {
    tasks: Vec<Id>,
    weight: f64,
    open: f64,
}

impl Loads {
    pub(super) fn reset(&mut self) {
        self.0.values_mut().for_each(|it| it.due_at = Timestamp(0));
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.0.values().map(|it| it.due_at).min()
    }

    /// A new task must have its share before the clients of the one that it replaces come back.
    pub(super) fn note_change(&mut self, service: &Id) {
        if let Some(load) = self.0.get_mut(service) {
            load.due_at = Timestamp(0);
        }
    }

    pub(super) fn heard(&mut self, task: &Task, traffic: &TaskLoad, seconds: f64, at: Timestamp) {
        let (load, id) = (self.0.entry(Id::of(&task.service_id)).or_default(), Id::of(&task.id));
        let (open, opened) = (traffic.open as f64, traffic.accepted as f64);
        let grown = load.samples.get(&id).map_or(0.0, |before| open - before.open);
        // Those that a stopping task closes are counted as returning.
        let closed = if is_wanted(task) { (opened - grown).max(0.0) } else { 0.0 };
        let (opening, closing) = (opened / seconds, closed / seconds);
        load.samples.insert(id, Sample { at, open, opening, closing });
    }

    /// The tasks whose percentage changes, each with the new one.
    pub(super) fn step(&mut self, store: &Store, now: Timestamp) -> Vec<(Id, u32)> {
        let mut changes = Vec::new();
        self.0.retain(|id, load| {
            // The clock may have been set back.
            if now < load.due_at && load.due_at <= now + INTERVAL {
                return true;
            }
            load.due_at = now + INTERVAL;
            load.samples.retain(|_, it| it.at <= now && now.since(it.at) < SAMPLE_LIFETIME);
            let service = store.service(id).filter(|it| it.balancing().by_connections);
            let wanted = service.map(|it| load.wanted(store, it, now)).unwrap_or_default();
            if wanted.is_empty() || differs(&load.percents, &wanted) {
                let old = std::mem::replace(&mut load.percents, wanted);
                changes.extend(old.into_keys().map(|task| (task, 0)));
                changes.extend(load.percents.iter().map(|(task, percent)| (*task, *percent)));
            }
            !load.samples.is_empty() || !load.percents.is_empty()
        });
        changes
    }
}

fn differs(old: &BTreeMap<Id, u32>, new: &BTreeMap<Id, u32>) -> bool {
    old.keys().chain(new.keys()).any(|task| {
        let [old, new] = [old, new].map(|it| it.get(task).copied().unwrap_or(100));
        old.abs_diff(new) >= (old * CHANGE_MIN / 100).max(CHANGE_MIN)
    })
}

impl Load {
    /// Empty if all tasks get their usual share.
    fn wanted(&mut self, store: &Store, service: &Service, now: Timestamp) -> BTreeMap<Id, u32> {
        let (members, leaving) = self.members(store, service, now);
        let returning = self.returning(members.iter().map(|it| it.open).sum(), leaving, now);
        let sum = |of: fn(&Sample) -> f64| self.samples.values().map(of).sum();
        let (opening, closing) = (sum(|it| it.opening), sum(|it| it.closing));
        let percents = percents(&members, Demand { returning, opening, closing });
        let of = |(member, percent): (&Member, u32)| {
            Vec::from_iter(member.tasks.iter().map(|task| (*task, percent)))
        };
        members.iter().zip(percents).flat_map(of).collect()
    }

    /// The connections that stopping tasks still have, or that have not come back since.
    fn returning(&mut self, open: f64, leaving: f64, now: Timestamp) -> f64 {
        self.before_stops.take_if(|(_, at)| *at > now || now.since(*at) > RETURN_TIME);
        if leaving > 0.0 {
            self.before_stops.get_or_insert((open + leaving, now)).1 = now;
        }
        self.before_stops.map_or(0.0, |(all, _)| all - open).max(leaving)
    }

    /// Also returns the connections of the tasks that are about to stop.
    fn members(&self, store: &Store, service: &Service, now: Timestamp) -> (Vec<Member>, f64) {
        let (servers, mut leaving) = (service.servers(), 0.0);
        let mut tasks = Vec::from_iter(store.tasks_and_forwarders(&service.id));
        tasks.retain(|it| it.state() == TaskState::Running && !service.is_canary(it));
        // Of two tasks in one place, the rings have the newer one.
        tasks.sort_by_key(|it| std::cmp::Reverse(it.running_at_ns));
        let mut members = BTreeMap::<_, Member>::new();
        for task in tasks {
            let is_new = now.since(Timestamp(task.running_at_ns)) < SAMPLE_LIFETIME;
            let open = self.samples.get(&Id::of(&task.id)).map(|it| it.open);
            let Some(open) = open.or_else(|| is_new.then_some(0.0)) else { continue };
            let weight = match task.external_backend() {
                Some(address) => {
                    let server = servers.iter().find(|it| it.address == address && it.standby == 0);
                    server.map_or(0, |it| it.weight)
                }
                None if !is_wanted(task) || members.contains_key(&task.place()) => {
                    leaving += open;
                    continue;
                }
                None => store.node(&task.node_id).map_or(DEFAULT_WEIGHT, |it| it.weight()),
            };
            let member = members.entry(task.place()).or_default();
            member.open += open;
            if weight != 0 && is_wanted(task) && task.traffic().is_none() {
                member.weight = weight.into();
                member.tasks.push(Id::of(&task.id));
            }
        }
        (members.into_values().filter(|it| !it.tasks.is_empty()).collect(), leaving)
    }
}

/// For each member, the percentage of its usual share that it gets; empty if they are even enough.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is clamped")]
fn percents(members: &[Member], demand: Demand) -> Vec<u32> {
    let (open, weight) =
        members.iter().fold((0.0, 0.0), |sum, it| (sum.0 + it.open, sum.1 + it.weight));
    let is_even = |it: &Member| {
        let due = open * it.weight / weight;
        (it.open - due).abs() <= (due * TOLERANCE).max(1.0)
    };
    if members.iter().all(is_even) {
        return Vec::new();
    }
    let (settle, mean) = (SETTLE_TIME.as_secs_f64(), open / members.len() as f64);
    let poured = if demand.returning > mean * TOLERANCE {
        demand.returning + demand.closing * settle
    } else {
        // With fewer than the mean, a small difference would send a whole burst to one task.
        (mean + demand.closing * settle).max(demand.opening * settle / 2.0)
    };
    let mut by_height = Vec::from_iter(members);
    by_height.sort_by(|one, other| (one.open / one.weight).total_cmp(&(other.open / other.weight)));
    // Each further member under water lowers the level, and each one above it would raise it.
    let levels = by_height.iter().scan((poured, 0.0), |(water, width), member| {
        (*water, *width) = (*water + member.open, *width + member.weight);
        Some(*water / *width)
    });
    let level = levels.fold(f64::INFINITY, f64::min);
    let percent = |it: &Member| {
        let share = (level * it.weight - it.open) / poured;
        (100.0 * share * weight / it.weight).round().clamp(1.0, 1e6) as u32
    };
    members.iter().map(percent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(open: &[f64]) -> Vec<Member> {
        open.iter().map(|open| Member { weight: 100.0, open: *open, ..Member::default() }).collect()
    }

    const fn steady(rate: f64) -> Demand {
        Demand { returning: 0.0, opening: rate, closing: rate }
    }

    #[test]
    fn returning_clients_all_go_to_the_task_that_has_replaced_theirs() {
        let (mut load, at) =
            (Load::default(), |seconds| Timestamp(0) + Duration::from_secs(seconds));
        assert!((load.returning(200.0, 100.0, at(0)) - 100.0).abs() < 0.1);
        let returning = load.returning(280.0, 0.0, at(2));
        let demand = Demand { returning, opening: 50.0, closing: 0.0 };
        assert_eq!(percents(&members(&[100.0, 100.0, 80.0]), demand), [1, 1, 300]);
        assert!(load.returning(280.0, 0.0, at(11)) < 0.1, "the others will not come");
    }

    #[test]
    fn the_emptiest_tasks_fill_first_and_even_ones_keep_their_shares() {
        assert_eq!(percents(&members(&[100.0, 100.0, 0.0]), Demand::default()), [1, 1, 300]);
        assert_eq!(percents(&members(&[136.0, 108.0, 56.0]), Demand::default()), [1, 72, 228]);
        assert_eq!(percents(&members(&[103.0, 100.0, 97.0]), Demand::default()), [0; 0]);
        assert_eq!(percents(&members(&[9.0, 3.0, 0.0]), steady(1_000.0)), [99, 100, 101]);
        let mut weighted = members(&[50.0, 100.0]);
        weighted[1].weight = 200.0;
        assert_eq!(percents(&weighted, Demand::default()), [0; 0]);
    }

    /// The shares follow the connections of a second ago.
    #[test]
    fn an_added_task_fills_without_overshooting_at_any_rate() {
        for (rate, lifetime) in [(5.0, 60.0), (100.0, 3.0), (100.0, 600.0), (20_000.0, 1.0)] {
            let all = rate * lifetime;
            let mut history = vec![[all / 2.0, all / 2.0, 0.0]; 10];
            for _ in 0..6_000 {
                let (seen, now) = (history[history.len() - 10], history[history.len() - 1]);
                let mut shares = percents(&members(&seen), steady(rate));
                shares.resize(3, 100);
                let sum = f64::from(shares.iter().sum::<u32>());
                history.push(std::array::from_fn(|at| {
                    now[at] + 0.1 * (rate * f64::from(shares[at]) / sum - now[at] / lifetime)
                }));
            }
            let added = || history.iter().map(|it| it[2] / (all / 3.0));
            assert!(added().all(|it| it < 1.1), "{rate} a second for {lifetime} s");
            assert!(added().next_back() > Some(0.95), "{rate} a second for {lifetime} s");
        }
    }
}
