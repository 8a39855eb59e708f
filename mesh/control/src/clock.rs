//! The cluster clock: chooses the instant from which a new leader counts.
//!
//! An election never sets the cluster's time back. A leader compares its clock with those of the
//! other managers, and ignores clocks that are behind the newest time in the store. Time may
//! advance by any amount, since a cluster may have been switched off for a year.
//!
//! If the managers later agree on another time, the leader makes a [`ClockCorrection`].

use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{Batch, Meta, TaskState, UpdateState};

use crate::store::Store;
use crate::volumes::reschedule_after;
use shoal_api::duration::REMOVED_NODE_KEPT;

/// Clocks that differ by less agree well enough: nothing in the cluster depends on an hour.
const SKEW_TOLERANCE: Duration = Duration::from_secs(60 * 60);

/// The instant from which a new leader counts.
///
/// * `own` - the leader's clock.
/// * `others` - the other managers' clocks, as far as they are known.
#[must_use]
pub fn cluster_time(store: &Store, own: Timestamp, others: &[Timestamp]) -> Timestamp {
    let newest = newest(store);
    let mut clocks: Vec<Timestamp> = others
        .iter()
        .copied()
        .chain([own])
        .filter(|clock| *clock + SKEW_TOLERANCE >= newest)
        .collect();
    clocks.sort_unstable();
    // Of two clocks the slower one counts: time can be made up later, but not taken back.
    let middle = clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(newest);
    let agrees = own.since(middle).max(middle.since(own)) <= SKEW_TOLERANCE;
    if agrees { own } else { middle }.max(newest)
}

/// Sets the cluster's time to the leader's clock. The leader then starts over, as if just elected.
#[derive(Debug, PartialEq)]
pub enum ClockCorrection {
    /// Needs no write.
    Forward,
    /// The leader must commit this batch first.
    Back(Batch),
}

impl ClockCorrection {
    /// Whether two clocks differ by enough for a correction.
    #[must_use]
    pub fn is_worthwhile(one: Timestamp, other: Timestamp) -> bool {
        one.since(other).max(other.since(one)) > Duration::from_mins(1)
    }

    /// The correction of the cluster's time `now` that is safe, if any. The clocks are as in
    /// [`cluster_time`].
    #[must_use]
    pub fn of(store: &Store, now: Timestamp, own: Timestamp, others: &[Timestamp]) -> Option<Self> {
        let agreeing = others.iter().filter(|it| !Self::is_worthwhile(own, **it)).count() + 1;
        if agreeing * 2 <= store.managers().count().max(others.len() + 1) {
            return None;
        }
        if own > now {
            // If the clocks are wrong, such a certificate would be accepted after the step back.
            let mut revocations = store.cluster()?.removed_nodes.values();
            let forgets =
                revocations.any(|it| (now + REMOVED_NODE_KEPT..=own).contains(&Timestamp(*it)));
            let waits = is_waiting(store, now) || waits_for_node(store, now);
            return (!forgets && !waits).then_some(Self::Forward);
        }
        // A host without a battery boots into a time before the cluster existed.
        let is_plausible = own.nanos() >= store.cluster()?.meta?.created_at_ns;
        let batch = Batch { now_ns: own.nanos(), rewound_from_ns: now.nanos(), ..Batch::default() };
        is_plausible.then_some(Self::Back(batch))
    }
}

/// Whether a step forward would cut short a wait that began within the last hour. Older ones do not
/// count, or one dead node would prevent the step for ever.
fn is_waiting(store: &Store, now: Timestamp) -> bool {
    let silences = store.nodes().filter_map(|node| node.silent_since());
    let tasks = store.tasks().filter(|task| match task.state() {
        TaskState::Running => task.desired_state() > TaskState::Running,
        state => state == TaskState::Starting,
    });
    let updates = store.services().filter_map(|service| service.update_status.as_ref());
    let updates = updates
        .filter(|it| matches!(it.state(), UpdateState::Updating | UpdateState::RollbackStarted));
    let mut waits = silences
        .chain(tasks.filter_map(|task| Some(Timestamp(task.meta?.updated_at_ns))))
        .chain(updates.map(|it| Timestamp(it.started_at_ns)));
    waits.any(|since| now.since(since) < Duration::from_hours(1))
        || store.volume_locations().any(|it| it.moving.is_some())
}

/// Whether a service still waits for a silent node that has its task or volume, however long it has
/// asked to. After that wait, its task may start without its data.
fn waits_for_node(store: &Store, now: Timestamp) -> bool {
    store.nodes().any(|node| {
        let Some(since) = node.silent_since() else { return false };
        let copies = Vec::from_iter(store.volume_locations().filter(|it| it.node_id == node.id));
        let mut waiting =
            store.services().filter(|it| reschedule_after(it) > Some(now.since(since)));
        waiting.any(|service| {
            store.tasks_of_service_on(&node.id, &service.id).next().is_some()
                || copies.iter().any(|it| it.binding(service.name()).is_some())
        })
    })
}

/// When the newest object of the store was written.
fn newest(store: &Store) -> Timestamp {
    let nodes = store.nodes().filter_map(|node| node.meta.as_ref());
    let services = store.services().filter_map(|service| service.meta.as_ref());
    let tasks = store.tasks().filter_map(|task| task.meta.as_ref());
    let networks = store.networks().filter_map(|network| network.meta.as_ref());
    let cluster = store.cluster().and_then(|cluster| cluster.meta.as_ref());
    let volumes = store.volume_locations().filter_map(|location| location.meta.as_ref());
    let all = nodes.chain(services).chain(tasks).chain(networks).chain(volumes).chain(cluster);
    Timestamp(all.map(|Meta { updated_at_ns, .. }| *updated_at_ns).max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        Cluster, Network, Node, NodeState, NodeStatus, Service, ServiceSpec, Task, TaskStatus,
    };

    use super::*;

    const HOUR: u64 = 60 * 60;
    const YEAR: u64 = 365 * 24 * HOUR;
    /// When the store's newest object was written, in seconds.
    const NEWEST: u64 = 50 * YEAR;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::default() + Duration::from_secs(seconds)
    }

    fn check(own: u64, others: &[u64], expected: u64) {
        let mut store = Store::default();
        let network = Network { id: "n".into(), ..Network::default() };
        let batch =
            Batch { changes: vec![network.put()], now_ns: at(NEWEST).nanos(), ..Batch::default() };
        store.apply(1, &batch).unwrap();
        let others: Vec<_> = others.iter().map(|clock| at(*clock)).collect();
        assert_eq!(cluster_time(&store, at(own), &others), at(expected), "{own} beside {others:?}");
    }

    #[test]
    fn the_time_goes_on_by_the_leaders_clock_also_after_a_year() {
        let now = NEWEST + YEAR;
        check(now, &[], now);
        check(now, &[now + 5, now - 5], now);
        check(now, &[now + HOUR, now + HOUR], now);
    }

    #[test]
    fn a_leader_whose_clock_is_years_ahead_goes_by_the_others() {
        let now = NEWEST + 7;
        check(now + 10 * YEAR, &[now], now);
        check(now + 10 * YEAR, &[now + 1, now], now + 1);
        check(now, &[now + 10 * YEAR, now + 1], now);
        check(now, &[now + 10 * YEAR], now);
    }

    #[test]
    fn a_clock_that_began_anew_holds_nobody_up() {
        let now = NEWEST + YEAR;
        check(0, &[now], now);
        check(now, &[0], now);
        check(now, &[0, 0], now);
        check(0, &[0, 0], NEWEST);
        check(0, &[], NEWEST);
        check(NEWEST - 5, &[NEWEST + 5], NEWEST);
    }

    #[test]
    fn a_correction_needs_a_majority_of_plausible_clocks_and_shortens_no_grace_period() {
        let mut store = Store::default();
        let batch = |change| Batch {
            changes: vec![change],
            now_ns: at(NEWEST).nanos(),
            ..Batch::default()
        };
        let removed_nodes = [("gone".into(), at(NEWEST + 2 * YEAR).nanos())].into();
        store
            .apply(1, &batch(Cluster { id: "c".into(), removed_nodes, ..Cluster::default() }.put()))
            .unwrap();
        let [right, ahead] = [NEWEST + 5, NEWEST + YEAR].map(at);
        let goes_back = |own, others: &[Timestamp]| {
            matches!(
                ClockCorrection::of(&store, ahead, own, others),
                Some(ClockCorrection::Back(_))
            )
        };
        assert!(goes_back(right, &[]) && goes_back(right, &[right, ahead]));
        assert!(!goes_back(right, &[ahead]) && !goes_back(at(HOUR), &[]));

        assert_eq!(ClockCorrection::of(&store, right, ahead, &[]), Some(ClockCorrection::Forward));
        assert_eq!(ClockCorrection::of(&store, right, at(NEWEST + 3 * YEAR), &[]), None);
        let stopping = Task {
            id: "t".into(),
            desired_state: TaskState::Shutdown.into(),
            status: Some(TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() }),
            ..Task::default()
        };
        store.apply(2, &batch(stopping.put())).unwrap();
        assert_eq!(ClockCorrection::of(&store, right, ahead, &[]), None);
        assert!(ClockCorrection::of(&store, at(NEWEST + HOUR), ahead, &[]).is_some());
    }

    #[test]
    fn a_step_forward_does_not_shorten_a_services_wait_for_its_own_node() {
        let steps = |task_on: &str, hours: u64| {
            let (now_ns, state) = (at(NEWEST).nanos(), NodeState::Down.into());
            let status = NodeStatus { state, silent_since_ns: now_ns, ..NodeStatus::default() };
            let mut spec = ServiceSpec::default();
            spec.set_reschedule_after_ns(Some(at(24 * HOUR).nanos()));
            let (service_id, node_id) = ("s".into(), task_on.into());
            let changes = vec![
                Cluster { id: "c".into(), ..Cluster::default() }.put(),
                Node { id: "dead".into(), status: Some(status), ..Node::default() }.put(),
                Service { id: "s".into(), spec: Some(spec), ..Service::default() }.put(),
                Task { id: "t".into(), service_id, node_id, ..Task::default() }.put(),
            ];
            let mut store = Store::default();
            store.apply(1, &Batch { changes, now_ns, ..Batch::default() }).unwrap();
            ClockCorrection::of(&store, at(NEWEST + hours * HOUR), at(NEWEST + YEAR), &[]).is_some()
        };
        assert_eq!([2, 23, 24].map(|hours| steps("dead", hours)), [false, false, true]);
        assert!(steps("other", 2));
    }
}
