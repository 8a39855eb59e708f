//! Jobs: each slot, or each node, completes once in each run.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use shoal_api::{
    NodeAvailability, NodeRole, RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, Task,
    TaskState, write,
};

use super::replicated::change_leader;
use super::{Bed, node_request, restart_after, spec};

pub(super) fn job(total: u64, at_once: u64) -> ServiceSpec {
    let mut spec = spec("job", total, &[]);
    spec.set_mode(ServiceMode::ReplicatedJob);
    spec.max_concurrent = Some(at_once);
    spec.task.as_mut().unwrap().restart = restart_after(Duration::ZERO);
    spec
}

pub(super) fn global_job() -> ServiceSpec {
    let mut spec = job(0, 0);
    spec.set_mode(ServiceMode::GlobalJob);
    spec.max_concurrent = None;
    spec
}

/// The tasks that are wanted and have not ended.
pub(super) fn busy(bed: &Bed) -> Vec<Task> {
    let tasks = bed.all("job").into_iter();
    let wanted = |task: &Task| task.desired_state() <= TaskState::Complete;
    tasks.filter(|task| wanted(task) && !task.state().is_terminal()).collect()
}

fn slots(tasks: &[Task]) -> Vec<u64> {
    tasks.iter().map(|task| task.slot).collect()
}

/// Slots, or nodes, that have completed in a run.
pub(super) fn completed(bed: &Bed, run: u64) -> Vec<(u64, String)> {
    let done = |task: &Task| task.state() == TaskState::Complete && task.job_iteration == run;
    let tasks = bed.all("job").into_iter().filter(done);
    let mut done: Vec<_> = tasks.map(|task| (task.slot, task.node_id)).collect();
    done.sort();
    done
}

/// All running tasks complete.
pub(super) fn complete_all(bed: &mut Bed) {
    for task in busy(bed) {
        if task.desired_state() == TaskState::Complete && task.state() >= TaskState::Assigned {
            bed.report(&task, TaskState::Running);
            bed.report(&task, TaskState::Complete);
        }
    }
}

#[test]
fn slots_run_once_each_and_so_many_at_a_time() {
    let mut bed = Bed::new(2);
    bed.create(job(5, 2)).unwrap();
    assert_eq!(slots(&busy(&bed)), [0, 1]);
    assert!(
        busy(&bed)
            .iter()
            .all(|task| { (task.desired_state(), task.job_iteration) == (TaskState::Complete, 1) })
    );
    let first = busy(&bed).remove(0);
    bed.report(&first, TaskState::Running);
    bed.report(&first, TaskState::Complete);
    assert_eq!(slots(&busy(&bed)), [1, 2]);
    for _ in 0..4 {
        assert!(busy(&bed).len() <= 2);
        complete_all(&mut bed);
    }
    assert_eq!(busy(&bed), []);
    let slots: Vec<_> = completed(&bed, 1).into_iter().map(|(slot, _)| slot).collect();
    assert_eq!(slots, [0, 1, 2, 3, 4]);
    let count = bed.all("job").len();
    bed.pass(Duration::from_secs(30));
    assert_eq!(bed.all("job").len(), count, "what completed is not restarted");
}

#[test]
fn a_slot_that_fails_is_tried_again_after_its_delay() {
    let mut bed = Bed::new(1);
    let mut spec = job(1, 1);
    spec.task.as_mut().unwrap().restart = restart_after(Duration::from_secs(5));
    bed.create(spec).unwrap();
    let first = busy(&bed).remove(0);
    bed.report(&first, TaskState::Failed);
    let second = busy(&bed).remove(0);
    assert_eq!((second.slot, second.desired_state()), (0, TaskState::Ready));
    bed.pass(Duration::from_secs(5));
    assert_eq!(busy(&bed)[0].desired_state(), TaskState::Complete);
    complete_all(&mut bed);
    assert_eq!(completed(&bed, 1).len(), 1);
}

#[test]
fn a_slot_that_may_not_be_tried_again_is_given_up() {
    let mut bed = Bed::new(1);
    let mut spec = job(3, 1);
    let condition = RestartCondition::None.into();
    spec.task.as_mut().unwrap().restart =
        Some(RestartPolicy { condition, ..RestartPolicy::default() });
    bed.create(spec).unwrap();
    let first = busy(&bed).remove(0);
    bed.report(&first, TaskState::Failed);
    assert_eq!(slots(&busy(&bed)), [1]);
    complete_all(&mut bed);
    complete_all(&mut bed);
    bed.pass(Duration::from_secs(30));
    assert_eq!(completed(&bed, 1).len(), 2);
    assert_eq!(busy(&bed), []);
}

#[test]
fn an_update_ends_what_runs_and_begins_anew() {
    let mut bed = Bed::new(2);
    bed.create(job(3, 2)).unwrap();
    let before = busy(&bed);
    bed.report(&before[0], TaskState::Running);
    bed.report(&before[0], TaskState::Complete);
    let running = busy(&bed);
    bed.update("job", |spec| spec.task.as_mut().unwrap().force_update = 1).unwrap();
    for task in &running {
        let task = bed.store.task(&task.id).unwrap();
        assert_eq!(task.desired_state(), TaskState::Remove);
    }
    assert_eq!(slots(&busy(&bed)), [0, 1]);
    assert!(busy(&bed).iter().all(|task| task.job_iteration == 2));
    complete_all(&mut bed);
    complete_all(&mut bed);
    assert_eq!(completed(&bed, 2).len(), 3);
    assert_eq!(bed.service("job").update_status, None);
    bed.update("job", |_| ()).unwrap();
    assert_eq!(slots(&busy(&bed)), [0, 1], "an equal spec runs it again, too");
}

#[test]
fn a_task_of_a_former_run_is_not_restarted() {
    let mut bed = Bed::new(1);
    bed.create(job(1, 1)).unwrap();
    let first = busy(&bed).remove(0);
    bed.update("job", |_| ()).unwrap();
    bed.report(&first, TaskState::Failed);
    bed.pass(Duration::from_secs(10));
    assert_eq!(busy(&bed).len(), 1);
    assert_eq!(busy(&bed)[0].job_iteration, 2);
}

#[test]
fn former_runs_are_kept_as_far_as_the_history_goes() {
    for mode in [ServiceMode::ReplicatedJob, ServiceMode::GlobalJob] {
        let mut bed = Bed::new(2);
        let mut spec = if mode.is_global() { global_job() } else { job(2, 2) };
        let policy = RestartPolicy { max_attempts: 1, ..RestartPolicy::default() };
        spec.task.as_mut().unwrap().restart = Some(policy);
        bed.create(spec).unwrap();
        for run in 0..12 {
            if run > 0 {
                bed.update("job", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
            }
            for task in busy(&bed) {
                bed.report(&task, TaskState::Failed);
            }
            bed.pass(Duration::from_secs(6));
            complete_all(&mut bed);
        }
        bed.pass(Duration::from_secs(6));
        assert_eq!(completed(&bed, 12).len(), 2, "{mode:?}");
        // Two slots, each with five ended tasks of earlier runs and two of this one.
        assert_eq!(bed.all("job").len(), 2 * (5 + 2), "{mode:?}");
    }
}

#[test]
fn a_lost_nodes_slots_run_elsewhere() {
    let mut bed = Bed::new(2);
    bed.create(job(2, 2)).unwrap();
    let lost = busy(&bed).into_iter().find(|task| task.node_id == "n2").unwrap();
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Drain));
    bed.report(&lost, TaskState::Shutdown);
    bed.pass(Duration::from_secs(1));
    assert!(busy(&bed).iter().all(|task| task.node_id == "n1"));
    assert_eq!(slots(&busy(&bed)), [0, 1]);
}

#[test]
fn a_large_job_comes_in_batches() {
    let mut bed = Bed::new(3);
    bed.create(job(2_500, 2_500)).unwrap();
    assert_eq!(busy(&bed).len(), 2_500);
    let slots: BTreeSet<_> = slots(&busy(&bed)).into_iter().collect();
    assert_eq!(slots, (0..2_500).collect());
    assert!(bed.largest.0 <= 1_100, "{} changes", bed.largest.0);
}

#[test]
fn a_global_job_completes_once_on_every_node_that_was_there() {
    let mut bed = Bed::new(2);
    bed.create(global_job()).unwrap();
    assert_eq!(busy(&bed).len(), 2);
    bed.pass(Duration::from_secs(1));
    let join = node_request("n3", NodeRole::Worker);
    bed.write(write::Write::Join(join)).unwrap();
    bed.open("n3");
    let failed = busy(&bed).remove(0);
    bed.report(&failed, TaskState::Failed);
    bed.pass(Duration::from_secs(1));
    complete_all(&mut bed);
    let nodes: Vec<_> = completed(&bed, 1).into_iter().map(|(_, node)| node).collect();
    assert_eq!(nodes, ["n1", "n2"], "n3 came late");
    assert_eq!(busy(&bed), []);
    bed.update("job", |_| ()).unwrap();
    assert_eq!(busy(&bed).len(), 3);
    complete_all(&mut bed);
    assert_eq!(completed(&bed, 2).len(), 3);
}

#[test]
fn a_drained_nodes_part_of_a_global_job_runs_when_it_is_back() {
    let mut bed = Bed::new(2);
    bed.create(global_job()).unwrap();
    let lost = busy(&bed).into_iter().find(|task| task.node_id == "n2").unwrap();
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Drain));
    bed.report(&lost, TaskState::Shutdown);
    complete_all(&mut bed);
    assert_eq!(completed(&bed, 1).len(), 1);
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Active));
    complete_all(&mut bed);
    assert_eq!(completed(&bed, 1).len(), 2);
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Drain));
    bed.update_node("n2", |spec| spec.set_availability(NodeAvailability::Active));
    assert_eq!(busy(&bed), [], "what completed does not run again");
}

#[test]
fn a_removed_job_leaves_nothing() {
    let mut bed = Bed::new(2);
    bed.create(job(4, 2)).unwrap();
    complete_all(&mut bed);
    bed.remove("job").unwrap();
    for task in bed.all("job") {
        if !task.state().is_terminal() {
            bed.report(&task, TaskState::Shutdown);
        }
    }
    bed.pass(Duration::from_secs(1));
    assert_eq!((bed.store.tasks().count(), bed.store.services().count()), (0, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_slot_completes_once_whatever_fails_and_whoever_leads(
        history in prop::collection::vec((0..5u8, 0..4usize), 1..40),
        at_once in 1..4u64,
    ) {
        let mut bed = Bed::new(3);
        bed.create(job(6, at_once)).unwrap();
        for (what, which) in history {
            let tasks = busy(&bed);
            let placed = |task: &&Task| {
                task.state() >= TaskState::Assigned && task.desired_state() == TaskState::Complete
            };
            let task = tasks.get(which).filter(placed);
            match (what, task) {
                (0, Some(task)) => bed.report(task, TaskState::Running),
                (1, Some(task)) => bed.report(task, TaskState::Complete),
                (2, Some(task)) => bed.report(task, TaskState::Failed),
                (3, _) => change_leader(&mut bed),
                _ => bed.pass(Duration::from_secs(1)),
            }
            prop_assert!(busy(&bed).len() as u64 <= at_once);
        }
        for _ in 0..10 {
            bed.pass(Duration::from_secs(1));
            complete_all(&mut bed);
        }
        let slots: Vec<_> = completed(&bed, 1).into_iter().map(|(slot, _)| slot).collect();
        prop_assert_eq!(slots, (0..6).collect::<Vec<u64>>());
        prop_assert_eq!(busy(&bed), []);
    }
}
