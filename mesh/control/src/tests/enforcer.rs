//! The enforcer marks tasks whose node no longer fits, and no others.

use shoal_api::id::IdSource;
use shoal_api::{NodeAvailability, Service, Task, TaskState, UpdateState, UpdateStatus};

use super::scheduler_model::{CPU, Requirements, Rig, node, service};
use super::{Bed, spec};
use crate::draft::{BATCH_OBJECTS, Draft};
use crate::reconcilers::enforcer::{CONSTRAINTS, Enforcer, RESOURCES};
use crate::role::{Role, StepContext};

/// A store with an enforcer, whose tasks the scheduler placed.
struct Guard {
    rig: Rig,
    enforcer: Enforcer,
}

impl Guard {
    /// Two nodes, in zone `a` and `b`, and tasks of a service with that wish.
    fn new(requirements: &Requirements, tasks: usize) -> Self {
        let mut rig = Rig::new();
        rig.put_node(node("n1", &[("zone", "a")], 4, 2, &["gpu-a", "gpu-b"]));
        rig.put_node(node("n2", &[("zone", "b")], 4, 2, &["gpu-a", "gpu-b"]));
        rig.put_service(service("web", requirements));
        rig.add_tasks("web", &vec![""; tasks]);
        let mut enforcer = Enforcer::default();
        enforcer.reset(&rig.store);
        let mut guard = Self { rig, enforcer };
        assert_eq!(guard.step(|_| {}), 0, "all is well at the beginning");
        guard
    }

    /// Steps until nothing is left to do. Returns the number of batches.
    fn step(&mut self, edit: impl FnOnce(&mut Draft<'_>)) -> usize {
        let mut edit = Some(edit);
        let mut batches = 0;
        loop {
            let store = self.rig.store.clone();
            let mut draft = Draft::new(&store, self.rig.now);
            if let Some(edit) = edit.take() {
                edit(&mut draft);
            }
            let news = draft.touched_since(0).to_vec();
            let mut ids = IdSource::seeded(0);
            let mut context = StepContext::new(&mut ids);
            self.enforcer.step(&mut draft, &news.into_iter().collect(), &mut context);
            let (batch, _) = draft.finish();
            let Some(batch) = batch else { return batches };
            self.rig.store.apply(store.index() + 1, &batch).expect("the batch holds");
            batches += 1;
            if !self.enforcer.has_more() {
                return batches;
            }
        }
    }

    fn edit_node(&mut self, id: &str, edit: impl FnOnce(&mut shoal_api::Node)) {
        let mut node = self.rig.store.node(id).unwrap().as_ref().clone();
        edit(&mut node);
        self.step(|draft| draft.put(node));
    }

    fn edit_service(&mut self, edit: impl FnOnce(&mut Service)) {
        let mut service = self.rig.store.service("web").unwrap().as_ref().clone();
        edit(&mut service);
        self.step(|draft| draft.put(service));
    }

    /// Node, mark and error of every task that is marked.
    fn marked(&self) -> Vec<(&str, &str, &str)> {
        let marked = self.rig.store.tasks().filter(|task| !task.misplaced.is_empty());
        let told = |task: &'_ Task| task.status.as_ref().unwrap().err.clone();
        marked
            .map(|task| {
                assert_eq!(told(task), task.misplaced);
                let node: &str = &task.node_id;
                let err: &str = &task.status.as_ref().unwrap().err;
                (&*task.id, node, err)
            })
            .collect()
    }
}

fn in_zone(constraint: &'static str) -> Requirements {
    Requirements { constraints: vec![constraint], ..Requirements::default() }
}

fn relabel(node: &mut shoal_api::Node, zone: &str) {
    node.spec.as_mut().unwrap().labels.insert("zone".into(), zone.into());
}

fn ask_for(service: &mut Service, constraint: &str) {
    let task = service.spec.as_mut().unwrap().task.as_mut().unwrap();
    task.placement.get_or_insert_default().constraints = vec![constraint.to_owned()];
}

#[test]
fn a_task_whose_node_lost_its_label_is_misplaced_and_its_states_are_its_nodes() {
    let mut guard = Guard::new(&in_zone("node.labels.zone==a"), 2);
    guard.edit_node("n2", |node| relabel(node, "c"));
    assert_eq!(guard.marked(), []);
    guard.edit_node("n1", |node| relabel(node, "c"));
    assert_eq!(guard.marked(), [("t00001", "n1", CONSTRAINTS), ("t00002", "n1", CONSTRAINTS)]);
    let task = guard.rig.store.task("t00001").unwrap();
    assert_eq!((task.state(), task.desired_state()), (TaskState::Assigned, TaskState::Running));
    guard.edit_node("n1", |node| relabel(node, "a"));
    assert_eq!(guard.marked().len(), 2, "a mark stays");
}

#[test]
fn a_misplaced_tasks_end_says_why() {
    let mut guard = Guard::new(&in_zone("node.labels.zone==a"), 2);
    guard.edit_node("n1", |node| relabel(node, "c"));
    for (id, err, expected) in [("t00001", "", CONSTRAINTS), ("t00002", "exit 3", "exit 3")] {
        guard.step(|draft| {
            draft.edit_task(id, |task| {
                let status = task.status.as_mut().unwrap();
                status.set_state(TaskState::Shutdown);
                err.clone_into(&mut status.err);
            });
        });
        assert_eq!(guard.rig.err(id), expected);
    }
}

#[test]
fn a_changed_constraint_moves_what_it_no_longer_lets_stay() {
    let mut guard = Guard::new(&Requirements::default(), 2);
    guard.edit_service(|service| ask_for(service, "node.labels.zone==b"));
    assert_eq!(guard.marked(), [("t00001", "n1", CONSTRAINTS)]);
}

#[test]
fn an_update_has_its_own_pace() {
    let mut guard = Guard::new(&Requirements::default(), 2);
    let status =
        |state: UpdateState| Some(UpdateStatus { state: state.into(), ..UpdateStatus::default() });
    guard.edit_service(|service| {
        ask_for(service, "node.labels.zone==b");
        service.update_status = status(UpdateState::Updating);
    });
    guard.edit_node("n1", |node| relabel(node, "c"));
    assert_eq!(guard.marked(), []);
    guard.edit_service(|service| service.update_status = status(UpdateState::Paused));
    assert_eq!(guard.marked(), []);
    let mut later = Guard { rig: guard.rig, enforcer: Enforcer::default() };
    later.enforcer.reset(&later.rig.store);
    later.step(|_| {});
    assert_eq!(later.marked(), [], "nor under another leader");
    later.edit_service(|service| service.update_status = status(UpdateState::Completed));
    assert_eq!(later.marked(), [("t00001", "n1", CONSTRAINTS)]);
}

#[test]
fn a_node_that_shrank_keeps_its_oldest_tasks() {
    let mut guard = Guard::new(&Requirements { cpus: 1, gpus: 1, ..Requirements::default() }, 4);
    let shrink = |cpus: u64, gpus: usize| {
        move |node: &mut shoal_api::Node| {
            let description = node.description.as_mut().unwrap();
            description.nano_cpus = cpus * CPU;
            description.generic.truncate(1 + gpus);
        }
    };
    guard.edit_node("n1", shrink(2, 2));
    assert_eq!(guard.marked(), []);
    guard.edit_node("n1", shrink(1, 2));
    assert_eq!(guard.marked(), [("t00003", "n1", RESOURCES)]);
    guard.edit_node("n2", shrink(4, 1));
    assert_eq!(guard.marked()[1..], [("t00004", "n2", RESOURCES)]);
}

#[test]
fn paused_and_drained_nodes_are_left_alone_until_they_are_active_again() {
    for availability in [NodeAvailability::Pause, NodeAvailability::Drain] {
        let mut guard = Guard::new(&in_zone("node.labels.zone==a"), 1);
        guard.edit_node("n1", |node| {
            relabel(node, "c");
            node.spec.as_mut().unwrap().set_availability(availability);
        });
        assert_eq!(guard.marked(), []);
        guard.edit_node("n1", |node| {
            node.spec.as_mut().unwrap().set_availability(NodeAvailability::Active);
        });
        assert_eq!(guard.marked().len(), 1);
    }
}

#[test]
fn what_is_not_wanted_or_ended_is_not_marked() {
    let mut guard = Guard::new(&in_zone("node.labels.zone==a"), 3);
    guard.step(|draft| {
        draft.edit_task("t00001", |task| task.set_desired_state(TaskState::Shutdown));
        draft.edit_task("t00002", |task| {
            task.status.as_mut().unwrap().set_state(TaskState::Failed);
        });
    });
    guard.edit_node("n1", |node| relabel(node, "c"));
    assert_eq!(guard.marked(), [("t00003", "n1", CONSTRAINTS)]);
}

#[test]
fn many_misplaced_tasks_are_marked_in_batches_of_a_size() {
    let mut guard = Guard::new(&in_zone("node.labels.zone==a"), BATCH_OBJECTS + 200);
    let mut node = guard.rig.store.node("n1").unwrap().as_ref().clone();
    relabel(&mut node, "c");
    assert_eq!(guard.step(|draft| draft.put(node)), 2);
    assert_eq!(guard.marked().len(), BATCH_OBJECTS + 200);
}

#[test]
fn the_leader_marks_tasks_as_soon_as_a_label_goes() {
    let mut bed = Bed::new(2);
    bed.update_node("n1", |spec| drop(spec.labels.insert("zone".into(), "a".into())));
    let mut web = spec("web", 1, &[]);
    let placement = web.task.as_mut().unwrap().placement.get_or_insert_default();
    placement.constraints = vec!["node.labels.zone == a".into()];
    bed.create(web).unwrap();
    let task = bed.live("web").remove(0);
    assert_eq!(task.node_id, "n1");
    bed.run_all("web");
    bed.update_node("n2", |spec| drop(spec.labels.insert("zone".into(), "a".into())));
    bed.update_node("n1", |spec| drop(spec.labels.remove("zone")));
    let marked = bed.store.task(&task.id).unwrap();
    assert_eq!((marked.misplaced.as_str(), marked.state()), (CONSTRAINTS, TaskState::Running));
}
