//! A task with a writable bound volume stops before its replacement starts, whatever the order.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_api::{
    Batch, FailureAction, MountType, ServiceMode, ServiceSpec, Task, TaskState, UpdateConfig,
    UpdateState,
};

use super::Bed;
use super::canary::ask;
use super::replicated::{change_leader, obey};
use super::silence::with_volume;
use super::update::{force, start_first, status};
use super::volumes::mounts;
use crate::orchestrator::new_task;

const LABEL: &str = "shoal.volume-overlap";

/// `web`, which starts first in updates and rollbacks.
fn web(edit: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let update = UpdateConfig { failure_action: FailureAction::Rollback.into(), ..start_first(1) };
    let (update, rollback) = (Some(update), Some(start_first(1)));
    let mut spec = ServiceSpec { update, rollback, ..with_volume("web", 1) };
    edit(&mut spec);
    spec
}

fn deployed(spec: ServiceSpec) -> Bed {
    let mut bed = Bed::upgraded(2);
    bed.deploy(spec);
    bed
}

/// Lets the update finish. Returns whether two tasks of a slot were ever meant to run on one node.
///
/// * `state` - what a task reports that is told to start.
fn overlaps(bed: &mut Bed, state: impl Fn(&Task) -> TaskState) -> bool {
    let mut has_overlapped = false;
    for _ in 0..60 {
        let mut places = BTreeSet::new();
        let runs = |task: &Task| {
            task.state() == TaskState::Running
                || task.desired_state() == TaskState::Running && !task.state().is_terminal()
        };
        let mut tasks = bed.all("web").into_iter().filter(runs);
        has_overlapped |= !tasks.all(|task| places.insert((task.slot, task.node_id)));
        obey(bed, "web", |task| Some(state(task)));
        bed.pass(Duration::from_millis(500));
    }
    assert!(!status(bed).state().is_unfinished(), "{:?}", status(bed));
    has_overlapped
}

#[test]
fn no_update_or_rollback_gives_a_bound_volume_two_writers() {
    let kinds: [fn(&mut ServiceSpec); 3] = [
        |_| {},
        |spec| (spec.replicas, mounts(spec)[0].source) = (3, "data-{{.Task.Slot}}".into()),
        |spec| (spec.mode, spec.replicas) = (ServiceMode::Global.into(), 0),
    ];
    for kind in kinds {
        let mut bed = deployed(web(kind));
        force(&mut bed);
        assert!(!overlaps(&mut bed, |_| TaskState::Running));
        ask(&mut bed, |request| request.rollback = true).unwrap();
        assert!(!overlaps(&mut bed, |_| TaskState::Running));
        force(&mut bed);
        let bad = bed.service("web").spec_version;
        let crashes = |task: &Task| match task.spec_version == bad {
            true => TaskState::Failed,
            false => TaskState::Running,
        };
        assert!(!overlaps(&mut bed, crashes));
        assert_eq!(status(&bed).state(), UpdateState::RollbackCompleted);
    }
}

#[test]
fn a_label_or_a_read_only_mount_lets_the_new_task_start_first() {
    let mut read_only = deployed(web(|spec| mounts(spec)[0].read_only = true));
    force(&mut read_only);
    assert!(overlaps(&mut read_only, |_| TaskState::Running));

    let mut bed = deployed(web(|_| {}));
    let tasks = bed.wanted("web");
    bed.update("web", |spec| drop(spec.labels.insert(LABEL.into(), "allow".into()))).unwrap();
    assert_eq!(bed.wanted("web"), tasks, "the label replaces no task");
    force(&mut bed);
    assert!(overlaps(&mut bed, |_| TaskState::Running));
    bed.update("web", |spec| drop(spec.labels.remove(LABEL))).unwrap();
    force(&mut bed);
    assert!(!overlaps(&mut bed, |_| TaskState::Running));
}

#[test]
fn a_task_with_a_local_volume_gets_no_canary_beside_it() {
    let mut bed = deployed(web(|_| {}));
    let refusal = bed.update("web", |spec| spec.edit_balancing(|it| it.canary = 500)).unwrap_err();
    assert!(refusal.to_string().starts_with("--canary cannot be used with"), "{refusal}");
}

#[test]
fn a_task_that_an_older_leader_started_first_does_not_wait_for_ever_on_its_node() {
    let mut bed = deployed(web(|_| {}));
    let old = bed.live("web").remove(0);
    let mut service = bed.service("web");
    service.spec.as_mut().unwrap().task.as_mut().unwrap().force_update += 1;
    service.spec_version += 1;
    let mut new = new_task(&service, "new".into(), old.slot, &old.node_id, bed.now);
    new.status.as_mut().unwrap().set_state(TaskState::Ready);
    new.bound_volumes.clone_from(&old.bound_volumes);
    let changes = vec![service.put(), new.put()];
    bed.pass(Duration::from_secs(1));
    let batch = Batch { changes, now_ns: bed.now.nanos(), ..Batch::default() };
    bed.store.apply(bed.store.index() + 1, &batch).unwrap();
    change_leader(&mut bed);
    assert_eq!(bed.store.task(&old.id).unwrap().desired_state(), TaskState::Shutdown);
}

#[test]
fn each_update_that_stops_first_against_its_order_says_so() {
    fn warnings(bed: &mut Bed, edit: impl FnOnce(&mut ServiceSpec)) -> String {
        let (store, before) = (bed.store.clone(), bed.service("web").spec);
        bed.update("web", edit).unwrap();
        crate::service_warnings(&store, before.as_ref(), &bed.service("web")).concat()
    }
    let raise = |spec: &mut ServiceSpec| spec.task.as_mut().unwrap().force_update += 1;
    let mut bed = deployed(web(|_| {}));
    let text = "service web: its old task stops first despite start-first, because both tasks \
                would write to volume data. If that is safe, set the label \
                shoal.volume-overlap=allow";
    assert_eq!(warnings(&mut bed, raise), text);
    assert_eq!(warnings(&mut bed, |spec| drop(spec.labels.insert("a".into(), "b".into()))), "");
    let on_host = |spec: &mut ServiceSpec| {
        mounts(spec)[0].set_type(MountType::Bind);
        mounts(spec)[0].source = "/srv".into();
    };
    assert!(warnings(&mut bed, on_host).contains("write to /srv at the same time"));
    assert_eq!(warnings(&mut bed, raise), "", "it was said before");
}
