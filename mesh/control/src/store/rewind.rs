//! Sets the cluster's time back in all objects, after a clock that was ahead has been corrected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::object::Object;

use super::Store;

/// After a smaller step back, scheduled jobs wait for their next run, as in cron. After a larger
/// one they would wait too long, and may repeat runs instead.
const RESCHEDULE_FROM: Duration = Duration::from_hours(3);

/// A job's next run that the leader has yet to compute. The managers' time zone data may differ, so
/// it cannot be done while a batch is applied.
pub(crate) const UNKNOWN_RUN: u64 = u64::MAX;

impl Store {
    /// Deadlines keep their remaining time. Past events that would lie in the future move to just
    /// before `to_ns` and keep their order, so a delay may start again but never ends early.
    pub(super) fn rewind(&mut self, from_ns: u64, to_ns: u64) {
        let mut snapshot = self.snapshot();
        let objects = snapshot.objects.iter_mut().filter_map(|it| it.object.as_mut());
        let (deadlines, events): (Vec<_>, Vec<_>) =
            objects.flat_map(timestamps).partition(|it| **it > from_ns);
        for deadline in deadlines {
            *deadline -= from_ns - to_ns;
        }
        let sorted: BTreeSet<u64> = events.iter().map(|it| **it).collect();
        let latest: BTreeMap<u64, u64> = sorted.into_iter().rev().zip((0..to_ns).rev()).collect();
        for event in events {
            *event = latest.get(event).map_or(0, |latest| (*event).min(*latest));
        }
        for object in &mut snapshot.objects {
            if let Some(Object::Service(service)) = &mut object.object
                && let Some(job) = service.job_status.as_mut().filter(|it| it.next_run_at_ns != 0)
                && Duration::from_nanos(from_ns - to_ns) >= RESCHEDULE_FROM
            {
                job.next_run_at_ns = UNKNOWN_RUN;
            }
        }
        *self = Self::restore(snapshot);
    }
}

/// Certificates go by the hosts' clocks.
fn timestamps(object: &mut Object) -> Vec<&mut u64> {
    let mut all = Vec::new();
    let meta = match object {
        Object::Node(node) => {
            if let Some(status) = &mut node.status {
                all.extend([&mut status.silent_since_ns, &mut status.returned_at_ns]);
            }
            &mut node.meta
        }
        Object::Service(service) => {
            if let Some(update) = &mut service.update_status {
                all.extend([&mut update.started_at_ns, &mut update.completed_at_ns]);
            }
            if let Some(job) = &mut service.job_status {
                all.extend([&mut job.started_at_ns, &mut job.last_skipped_at_ns]);
            }
            if let Some(flood) = &mut service.syn_flood {
                all.extend([&mut flood.started_at_ns, &mut flood.ended_at_ns]);
            }
            all.extend(service.last_scaling.as_mut().map(|it| &mut it.at_ns));
            &mut service.meta
        }
        Object::Task(task) => {
            all.extend(task.status.as_mut().map(|it| &mut it.timestamp_ns));
            all.extend([&mut task.start_after_ns, &mut task.running_at_ns]);
            all.push(&mut task.readiness_changed_at_ns);
            &mut task.meta
        }
        Object::VolumeLocation(location) => {
            all.extend(location.moving.as_mut().map(|it| &mut it.expires_at_ns));
            &mut location.meta
        }
        Object::Cluster(it) => &mut it.meta,
        Object::Network(it) => &mut it.meta,
        Object::Secret(it) => &mut it.meta,
        Object::Config(it) => &mut it.meta,
        Object::Address(it) => &mut it.meta,
        Object::DenyList(it) => &mut it.meta,
    };
    all.extend(meta.iter_mut().flat_map(|it| [&mut it.created_at_ns, &mut it.updated_at_ns]));
    all
}

#[cfg(test)]
mod tests {
    use shoal_api::{Batch, Task};

    use super::*;

    #[test]
    fn events_keep_their_order_and_deadlines_their_remaining_time() {
        let mut store = Store::default();
        let tasks = [("c", 100, 0), ("b", 8_000, 0), ("a", 8_500, 9_030)];
        for (index, (id, now_ns, start_after_ns)) in (1..).zip(tasks) {
            let changes = vec![Task { id: id.into(), start_after_ns, ..Task::default() }.put()];
            store.apply(index, &Batch { changes, now_ns, ..Batch::default() }).unwrap();
        }
        store.apply(4, &Batch { now_ns: 200, rewound_from_ns: 9_000, ..Batch::default() }).unwrap();
        let tasks = tasks.map(|(id, ..)| store.task(id).unwrap());
        let times = tasks.map(|it| (it.meta.unwrap().created_at_ns, it.start_after_ns));
        assert_eq!(times, [(100, 0), (198, 0), (199, 230)]);
        assert_eq!(store.index(), 4);
    }
}
