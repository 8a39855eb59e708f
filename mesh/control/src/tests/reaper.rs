//! The reaper removes what is over, and finds as much by looking at changes as by looking at all.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use shoal_api::id::IdSource;
use shoal_api::{NodeState, TaskState};

use super::{Bed, restart_after, spec};
use crate::Input;
use crate::draft::Draft;
use crate::reconcilers::reaper::Reaper;
use crate::role::{Role, StepContext};

/// Tasks and services that a new reaper, which looks at everything, would still remove.
fn left_over(bed: &Bed) -> usize {
    let mut reaper = Reaper::default();
    reaper.reset(&bed.store);
    let mut draft = Draft::new(&bed.store, bed.now);
    let mut ids = IdSource::seeded(0);
    let mut context = StepContext::new(&mut ids);
    context.held_by_all = bed.store.index();
    reaper.step(&mut draft, &BTreeSet::new(), &mut context);
    draft.touches()
}

#[test]
fn a_full_batch_is_followed_by_what_is_left_not_by_a_look_at_everything() {
    let mut bed = Bed::with_subnet(3, "10.4.0.0/16");
    let service = spec("web", 2_500, &[(0, 80)]);
    let request = shoal_api::CreateServiceRequest { spec: Some(service) };
    let write = shoal_api::Write { write: Some(shoal_api::write::Write::CreateService(request)) };
    let input = Input::Write { id: 1, write };
    let mut inputs = vec![input];
    let mut steps = 0;
    while !inputs.is_empty() || bed.control.deadline().is_some_and(|at| at <= bed.now) {
        bed.step_once(std::mem::take(&mut inputs));
        assert!(!bed.control.looks_at_everything());
        steps += 1;
    }
    let placed = |task: &shoal_api::Task| task.state() == TaskState::Assigned;
    assert_eq!(bed.live("web").into_iter().filter(placed).count(), 2_500);
    assert!(bed.largest.0 <= crate::draft::BATCH_OBJECTS + 2, "and the cursors: {:?}", bed.largest);
    assert!(steps <= 6, "{steps}");
}

fn ended(bed: &Bed, name: &str, slot: u64) -> usize {
    let tasks = bed.all(name).into_iter();
    tasks.filter(|task| task.slot == slot && task.state().is_terminal()).count()
}

fn check_history(attempts: u64, failures: u64, kept: usize) {
    let mut bed = Bed::new(1);
    let mut web = spec("web", 2, &[]);
    let policy = restart_after(Duration::ZERO)
        .map(|policy| shoal_api::RestartPolicy { max_attempts: attempts, ..policy });
    web.task.as_mut().unwrap().restart = policy;
    bed.create(web).unwrap();
    for _ in 0..failures {
        bed.run_all("web");
        let task = bed.live("web").into_iter().find(|task| task.slot == 1).unwrap();
        bed.report(&task, TaskState::Failed);
        bed.pass(Duration::from_secs(6));
    }
    assert_eq!((ended(&bed, "web", 1), ended(&bed, "web", 2)), (kept, 0));
}

#[test]
fn a_slot_keeps_five_ended_tasks() {
    check_history(0, 8, 5);
}

#[test]
fn a_slot_keeps_as_many_ended_tasks_as_its_restarts_are_counted_by() {
    check_history(7, 8, 8);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn what_changed_is_all_that_must_be_looked_at(
        steps in prop::collection::vec((0_u8..6, 0_usize..8, 0_u64..7), 1..40)
    ) {
        let mut bed = Bed::new(3);
        for (action, which, replicas) in steps {
            let name = format!("s{}", which % 3);
            let known = bed.store.service_by_name(&name).is_some();
            let tasks: Vec<_> = bed.store.tasks().map(|task| (**task).clone()).collect();
            let task = tasks.get(which * 3 % tasks.len().max(1));
            match (action, task) {
                (0, _) if !known => {
                    let ports: &[(u32, u32)] = if which % 2 == 0 { &[(0, 80)] } else { &[] };
                    let mut new = spec(&name, replicas, ports);
                    new.task.as_mut().unwrap().restart = restart_after(Duration::ZERO);
                    drop(bed.create(new).unwrap());
                }
                (0, _) => drop(bed.update(&name, |spec| spec.replicas = replicas).unwrap()),
                (1, _) if known => drop(bed.remove(&name).unwrap()),
                (2, Some(task)) => bed.report(task, TaskState::Running),
                (3, Some(task)) => bed.report(task, TaskState::Failed),
                (4, _) => bed.now = bed.now + Duration::from_secs(20),
                _ => {
                    let all: Vec<_> = tasks.iter().filter(|task| !task.node_id.is_empty()).collect();
                    all.into_iter().for_each(|task| bed.report(task, TaskState::Shutdown));
                }
            }
            bed.step(Vec::new());
            for node in ["n1", "n2", "n3"] {
                if bed.node(node).state() != NodeState::Ready {
                    bed.open(node);
                }
            }
            bed.pass(Duration::from_secs(1));
            prop_assert_eq!(left_over(&bed), 0);
        }
    }
}
