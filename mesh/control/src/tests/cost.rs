//! Measures what a task costs in the store and in a draft. With few tasks this is a test.
//!
//! `SHOAL_COST_TASKS=1000000 cargo test --release -p shoal-control cost -- --nocapture` prints
//! microseconds per task.

use prost::Message;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{ContainerSpec, Shared, Task, TaskSpec, TaskState, TaskStatus};

use super::{Bed, spec};
use crate::Store;
use crate::draft::Draft;

/// Tasks of one batch.
const AT_ONCE: usize = 1_000;
const NODES: usize = 100;

fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state: state.into(), message: "as it is".into(), ..TaskStatus::default() }
}

fn tasks(ids: &mut IdSource, count: usize) -> Vec<Task> {
    let service_ids: Vec<_> = (0..10).map(|_| ids.next_id()).collect();
    let container = ContainerSpec {
        image: "registry.example.com/team/web:1.2".into(),
        args: vec!["--port".into(), "8080".into()],
        env: vec!["MODE=production".into()],
        ..ContainerSpec::default()
    };
    let spec: Shared<_> = TaskSpec { container: Some(container), ..TaskSpec::default() }.into();
    let task = |at: usize| Task {
        id: ids.next_id(),
        spec: Some(spec.clone()),
        service_id: service_ids[at % 10].clone(),
        service_name: "web".into(),
        slot: at as u64,
        status: Some(status(TaskState::New)),
        desired_state: TaskState::Running.into(),
        spec_version: 1,
        ..Task::default()
    };
    (0..count).map(task).collect()
}

/// Nanoseconds that this thread was on a CPU, so other processes do not count.
fn on_cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("it begins with a number")
}

/// Nanoseconds for the writes of roles, for making the batch, and for applying it.
#[derive(Default)]
struct Spent {
    writes: u64,
    batch: u64,
    apply: u64,
}

impl Spent {
    /// One step with these writes.
    fn step(&mut self, store: &mut Store, writes: impl FnOnce(&mut Draft<'_>)) {
        let start = on_cpu_ns();
        let mut draft = Draft::new(store, Timestamp(5));
        writes(&mut draft);
        let written = on_cpu_ns();
        let (batch, _) = draft.finish();
        let made = on_cpu_ns();
        store.take_in(store.index() + 1, batch.expect("something was written")).unwrap();
        self.writes += written - start;
        self.batch += made - written;
        self.apply += on_cpu_ns() - made;
    }

    fn tell(&self, what: &str, tasks: usize) {
        let each = |ns: u64| ns as f64 / 1e3 / tasks as f64;
        let (writes, batch, apply) = (each(self.writes), each(self.batch), each(self.apply));
        println!("{what}: writes {writes:.2}, batch {batch:.2}, apply {apply:.2} us per task");
    }
}

#[test]
fn tasks_come_run_and_go_and_all_of_them_are_counted() {
    let wanted = std::env::var("SHOAL_COST_TASKS").ok().and_then(|text| text.parse().ok());
    let count = wanted.unwrap_or(2 * AT_ONCE);
    let mut ids = IdSource::seeded(7);
    let nodes: Vec<_> = (0..NODES).map(|_| ids.next_id()).collect();
    let all = tasks(&mut ids, count);
    let names: Vec<_> = all.iter().map(|task| task.id.clone()).collect();
    let mut store = Store::default();

    let mut spent = Spent::default();
    let mut left = all.into_iter().peekable();
    let mut at = 0;
    while left.peek().is_some() {
        let next: Vec<_> = left.by_ref().take(AT_ONCE).collect();
        spent.step(&mut store, |draft| {
            let ids: Vec<_> = next.iter().map(|task| task.id.clone()).collect();
            next.into_iter().for_each(|task| draft.put(task));
            for id in &ids {
                draft.edit_task(id, |task| task.status = Some(status(TaskState::Pending)));
            }
            for id in &ids {
                at += 1;
                draft.edit_task(id, |task| {
                    task.node_id.clone_from(&nodes[at % NODES]);
                    task.status = Some(status(TaskState::Assigned));
                });
            }
        });
    }
    spent.tell("created, addressed and placed", count);
    assert_eq!(store.task_count(), count);
    assert_eq!(store.tasks_of_node(&nodes[0]).count(), count / NODES);

    for state in [TaskState::Starting, TaskState::Running] {
        let mut spent = Spent::default();
        for ids in names.chunks(AT_ONCE) {
            spent.step(&mut store, |draft| {
                for id in ids {
                    draft.edit_task(id, |task| task.status = Some(status(state)));
                }
            });
        }
        spent.tell("reported", count);
        assert!(store.tasks().all(|task| task.state() == state));
    }

    let mut spent = Spent::default();
    for ids in names.chunks(AT_ONCE) {
        spent.step(&mut store, |draft| {
            ids.iter().for_each(|id| draft.remove(shoal_api::Kind::Task, id));
        });
    }
    spent.tell("removed", count);
    assert_eq!(store.task_count() + store.tasks_of_node(&nodes[0]).count(), 0);
}

#[test]
fn what_grows_with_removed_nodes_is_not_written_with_tasks() {
    const REMOVED: usize = 30_000;
    let mut bed = Bed::new(2);
    let mut cluster = bed.cluster();
    let until = u64::MAX;
    cluster.removed_nodes = (0..REMOVED).map(|node| (format!("{node:025}"), until)).collect();
    let size = cluster.encoded_len();
    let batch = shoal_api::Batch {
        changes: vec![cluster.put()],
        now_ns: bed.now.nanos(),
        ..<_>::default()
    };
    bed.store.apply(bed.store.index() + 1, &batch).unwrap();
    bed.create(spec("web", 20, &[(8080, 80)])).unwrap();
    bed.run_all("web");

    bed.largest = (0, 0);
    for _ in 0..10 {
        for task in bed.live("web") {
            bed.report(&task, TaskState::Failed);
        }
        bed.pass(std::time::Duration::from_secs(6));
        bed.run_all("web");
    }
    assert!(bed.store.task_count() > 100, "replacements came");
    let (_, bytes) = bed.largest;
    assert!(bytes < 100 << 10 && size > 1 << 20, "{bytes} of {size}");
}
