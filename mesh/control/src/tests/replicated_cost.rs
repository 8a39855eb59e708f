//! Measures what a slot costs the orchestrator of replicated services. With few slots this is a
//! test.
//!
//! `SHOAL_COST_TASKS=1000000 cargo test --release -p shoal-control slots_cost -- --nocapture`
//! prints microseconds of this thread's time.

use std::collections::BTreeSet;

use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{Node, NodeState, NodeStatus, Service, Task, TaskState, TaskStatus, UpdateConfig};

use super::spec;
use crate::draft::{Draft, Touched};
use crate::orchestrator::Replicated;
use crate::role::{Role, StepContext};
use crate::{Id, Store};

/// Nodes that the tasks are on.
const NODES: usize = 100;

struct Rig {
    store: Store,
    role: Replicated,
    ids: IdSource,
    now: u64,
    news: BTreeSet<Touched>,
    /// Time of the role alone, and number of steps.
    spent_ns: u64,
    steps: usize,
}

impl Rig {
    /// One step: writes of others, then the role until it changes nothing more.
    fn step(&mut self, writes: impl FnOnce(&mut Draft<'_>)) {
        self.now += 1_000_000;
        let mut draft = Draft::new(&self.store, Timestamp(self.now));
        writes(&mut draft);
        let mut seen = 0;
        loop {
            let mut news = std::mem::take(&mut self.news);
            news.extend(draft.touched_since(seen).iter().copied());
            seen = draft.touches();
            let mut context = StepContext::new(&mut self.ids);
            let start = on_cpu_ns();
            self.role.step(&mut draft, &news, &mut context);
            self.spent_ns += on_cpu_ns() - start;
            if draft.touches() == seen || !draft.has_room() {
                break;
            }
        }
        self.news = draft.touched_since(seen).iter().copied().collect();
        self.steps += 1;
        if let (Some(batch), _) = draft.finish() {
            self.store.take_in(self.store.index() + 1, batch).expect("the batch holds");
        }
    }

    fn steps_while_more(&mut self) {
        while self.role.has_more() || !self.news.is_empty() {
            self.step(|_| {});
        }
    }

    /// Prints the time since the last call.
    fn tell(&mut self, what: &str, of: usize) {
        let each = self.spent_ns as f64 / 1e3 / of as f64;
        println!("{what}: {each:.2} us for each of {of}, {} steps", self.steps);
        (self.spent_ns, self.steps) = (0, 0);
    }

    fn report(&mut self, ids: &[String], state: TaskState) {
        for ids in ids.chunks(800) {
            self.step(|draft| {
                for (at, id) in ids.iter().enumerate() {
                    draft.edit_task(id, |task| set(task, at, state));
                }
            });
        }
        self.steps_while_more();
    }

    fn edit_service(&mut self, edit: impl FnOnce(&mut Service)) {
        self.step(|draft| {
            let mut service = Service::clone(draft.service("web").expect("it is there"));
            edit(&mut service);
            draft.put(service);
        });
        self.steps_while_more();
    }

    fn wanted(&self) -> Vec<String> {
        let tasks = self.store.tasks().filter(|task| task.desired_state() <= TaskState::Running);
        tasks.map(|task| task.id.clone()).collect()
    }
}

fn set(task: &mut Task, at: usize, state: TaskState) {
    task.status = Some(TaskStatus { state: state.into(), ..TaskStatus::default() });
    if task.node_id.is_empty() {
        task.node_id = format!("n{}", at % NODES);
    }
}

/// Nanoseconds that this thread was on a CPU, so other processes do not count.
fn on_cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("it begins with a number")
}

#[test]
fn slots_cost_what_changes_and_all_of_them_are_filled() {
    let wanted = std::env::var("SHOAL_COST_TASKS").ok().and_then(|text| text.parse().ok());
    let count: usize = wanted.unwrap_or(3_000);
    let mut store = Store::default();
    let mut draft = Draft::new(&store, Timestamp(1));
    for node in 0..NODES {
        let status = NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() };
        draft.put(Node { id: format!("n{node}"), status: Some(status), ..Node::default() });
    }
    let (batch, _) = draft.finish();
    store.take_in(1, batch.unwrap()).unwrap();
    let mut role = Replicated::default();
    role.reset(&store);
    let (ids, news) = (IdSource::seeded(7), BTreeSet::new());
    let mut rig = Rig { store, role, ids, now: 1, news, spent_ns: 0, steps: 0 };

    let mut web = spec("web", count as u64, &[]);
    web.update = Some(UpdateConfig { parallelism: Some(10), ..UpdateConfig::default() });
    let id = "web".to_owned();
    rig.step(|draft| {
        draft.put(Service { id, spec: Some(web), spec_version: 1, ..Service::default() });
    });
    rig.steps_while_more();
    rig.tell("created", count);
    let tasks = rig.wanted();
    assert_eq!(tasks.len(), count);

    rig.report(&tasks, TaskState::Assigned);
    rig.tell("assigned", count);
    rig.report(&tasks, TaskState::Running);
    rig.tell("running", count);
    assert_eq!(rig.wanted().len(), count);

    rig.report(&tasks[..1], TaskState::Failed);
    rig.tell("one that failed", 1);
    assert_eq!(rig.wanted().len(), count);

    rig.edit_service(|service| service.spec.as_mut().unwrap().replicas -= 10);
    rig.tell("ten fewer", 10);
    assert_eq!(rig.wanted().len(), count - 10);

    let node = Id::of("n1");
    let on_node = rig.store.tasks_of_node(&node).count();
    rig.step(|draft| {
        let mut node = Node::clone(draft.node(&node).expect("it is there"));
        node.status = Some(NodeStatus { state: NodeState::Down.into(), ..NodeStatus::default() });
        draft.put(node);
    });
    rig.steps_while_more();
    rig.tell("of a node that is down", on_node);
    assert_eq!(rig.wanted().len(), count - 10);

    rig.edit_service(|service| {
        service.spec_version += 1;
        let spec = service.spec.as_mut().unwrap();
        spec.task.as_mut().unwrap().force_update = 1;
    });
    rig.tell("begun to update", 10);
    let new = rig.store.tasks().filter(|task| task.spec_version == 2).count();
    assert_eq!(new, 10);

    let start = on_cpu_ns();
    rig.role.reset(&rig.store);
    rig.spent_ns = on_cpu_ns() - start;
    rig.steps_while_more();
    rig.tell("under a new leader", count);
    assert_eq!(rig.wanted().len(), count - 10);

    rig.edit_service(|service| service.pending_delete = true);
    rig.tell("removed", count);
    assert_eq!(rig.wanted().len(), 0);
}
