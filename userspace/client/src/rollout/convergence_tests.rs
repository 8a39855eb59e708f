//! Convergence: test cases.

use shoal_api::{
    JobStatus, Meta, NodeProgress, NodeStatus, RestartPolicy, ServiceSpec, TaskSpec, TaskStatus,
    UpdateConfig, UpdateStatus,
};

use super::*;

struct World {
    service: Service,
    tasks: Vec<Task>,
    nodes: Vec<Node>,
    status: StatusResponse,
}

impl World {
    /// Two ready nodes that hold index 20, a service of `replicas` that was written at 10.
    fn new(replicas: u64) -> Self {
        let node = |id: &str| Node {
            id: id.into(),
            status: Some(NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() }),
            ..Node::default()
        };
        let progress = |id: &str| NodeProgress {
            node_id: id.into(),
            held_index: 20,
            wanted_index: 20,
            ..NodeProgress::default()
        };
        Self {
            service: Service {
                id: "s".into(),
                meta: Some(Meta { version: 10, ..Meta::default() }),
                spec: Some(ServiceSpec { replicas, ..ServiceSpec::default() }),
                spec_version: 10,
                ..Service::default()
            },
            tasks: Vec::new(),
            nodes: vec![node("n1"), node("n2")],
            status: StatusResponse {
                applied_index: 20,
                nodes: vec![progress("n1"), progress("n2")],
                ..StatusResponse::default()
            },
        }
    }

    fn of(mode: ServiceMode, replicas: u64) -> Self {
        let mut world = Self::new(replicas);
        world.service.spec.as_mut().unwrap().mode = mode.into();
        if mode.is_job() {
            world.service.job_status = Some(JobStatus { iteration: 2, ..JobStatus::default() });
        }
        world
    }

    fn task(mut self, slot: u64, version: u64, state: TaskState, err: &str) -> Self {
        let ended = state.is_terminal();
        self.tasks.push(Task {
            id: format!("t{}", self.tasks.len()),
            service_id: "s".into(),
            slot,
            node_id: "n1".into(),
            meta: Some(Meta { version, created_at_ns: version, ..Meta::default() }),
            status: Some(TaskStatus {
                state: state.into(),
                err: err.into(),
                ..TaskStatus::default()
            }),
            desired_state: if ended { TaskState::Shutdown } else { TaskState::Running }.into(),
            spec_version: 10,
            job_iteration: self.service.job_iteration(),
            ..Task::default()
        });
        self
    }

    fn on(mut self, node: &str) -> Self {
        self.tasks.last_mut().unwrap().node_id = node.into();
        self
    }

    fn down(mut self, node: usize) -> Self {
        let status = NodeStatus { state: NodeState::Down.into(), ..NodeStatus::default() };
        self.nodes[node].status = Some(status);
        self
    }

    fn update(mut self, state: UpdateState) -> Self {
        let status = UpdateStatus { state: state.into(), ..UpdateStatus::default() };
        self.service.update_status = Some(status);
        self
    }

    fn evaluate(&self) -> Convergence {
        evaluate(&Snapshot {
            service: &self.service,
            tasks: &self.tasks,
            nodes: &self.nodes,
            status: &self.status,
        })
    }
}

fn running(replicas: u64) -> World {
    (1..=replicas)
        .fold(World::new(replicas), |world, slot| world.task(slot, 20, TaskState::Running, ""))
}

#[test]
fn a_service_has_converged_when_its_tasks_run_and_every_node_knows() {
    assert!(running(3).evaluate().converged());
    assert!(World::new(0).evaluate().converged());
}

#[test]
fn a_task_that_is_not_to_be_restarted_has_come_when_it_has_done_its_work() {
    let mut world = World::new(1).task(1, 20, TaskState::Complete, "");
    assert!(!world.evaluate().converged(), "another one comes");
    let restart = RestartPolicy { condition: RestartCondition::None.into(), ..<_>::default() };
    let spec = TaskSpec { restart: Some(restart), ..TaskSpec::default() };
    world.service.spec.as_mut().unwrap().task = Some(spec.into());
    assert!(world.evaluate().converged());
    world.tasks[0].status.as_mut().unwrap().state = TaskState::Failed.into();
    assert!(!world.evaluate().converged());
}

#[test]
fn a_ready_node_that_is_behind_holds_it_back_and_a_lost_one_does_not() {
    let mut world = running(2);
    world.status.nodes[1] = NodeProgress {
        node_id: "n2".into(),
        held_index: 19,
        wanted_index: 20,
        ..NodeProgress::default()
    };
    assert_eq!(world.evaluate().behind, 1);
    assert!(!world.evaluate().converged());
    assert!(world.down(1).evaluate().converged());
}

#[test]
fn a_node_that_the_change_does_not_concern_is_not_waited_for() {
    let mut world = running(2);
    world.status.nodes[1] = NodeProgress {
        node_id: "n2".into(),
        held_index: 12,
        wanted_index: 12,
        ..NodeProgress::default()
    };
    assert!(world.evaluate().converged());
    world.status.applied_index = 19;
    assert_eq!(world.evaluate().behind, 1, "the answer is older than the tasks");
    world.status.nodes.pop();
    assert_eq!(world.evaluate().behind, 1, "a node without a session is behind");
}

#[test]
fn tasks_of_an_older_spec_or_on_a_lost_node_do_not_count() {
    let mut world = running(2);
    world.tasks[0].spec_version = 9;
    let update =
        |state: UpdateState| Some(UpdateStatus { state: state.into(), ..UpdateStatus::default() });
    world.service.update_status = update(UpdateState::Updating);
    assert_eq!(world.evaluate().done, 1);
    // A rollback found it as it is to be.
    world.service.update_status = update(UpdateState::RollbackCompleted);
    assert_eq!(world.evaluate().done, 2);
    assert_eq!(running(2).down(0).evaluate().done, 0);
}

#[test]
fn more_tasks_than_wanted_is_not_converged() {
    let mut world = running(3);
    world.service.spec.as_mut().unwrap().replicas = 2;
    assert!(!world.evaluate().converged());
    world.tasks[2].desired_state = TaskState::Shutdown.into();
    assert!(world.evaluate().converged(), "a task that is told to stop is not waited for");
}

#[test]
fn the_error_of_the_task_before_shows_while_its_successor_waits() {
    let err = "task: non-zero exit (1)";
    let world = World::new(1).task(1, 11, TaskState::Failed, err).task(1, 12, TaskState::Ready, "");
    let convergence = world.evaluate();
    let expected =
        SlotState { slot: SlotId::Slot(1), state: TaskState::Ready, err: err.to_owned() };
    assert_eq!(convergence.slots, [expected]);
    assert_eq!(
        (convergence.failing, convergence.stuck),
        (None, None),
        "its successor may do better"
    );
}

#[test]
fn tasks_keep_failing_when_the_last_three_of_a_place_ended_alike() {
    let (err, other) = ("task: non-zero exit (1)", "task: non-zero exit (2)");
    let failed =
        |world: World, slot, version, err| world.task(slot, version, TaskState::Failed, err);
    let twice = failed(failed(World::new(1), 1, 11, other), 1, 12, err);
    let twice = failed(twice, 1, 13, err);
    assert_eq!(twice.evaluate().failing, None);
    let often = failed(twice, 1, 14, err).task(1, 15, TaskState::Ready, "");
    assert_eq!(often.evaluate().failing.as_deref(), Some(err));
    assert_eq!(often.task(1, 16, TaskState::Running, "").evaluate().failing, None, "one runs");

    let ended = |world: World, version| world.task(1, version, TaskState::Complete, "");
    let ended = ended(ended(ended(World::new(1), 11), 12), 13);
    let reason = "the task exited with code 0";
    assert_eq!(ended.evaluate().failing.as_deref(), Some(reason));
}

#[test]
fn a_task_that_every_node_refuses_can_never_run() {
    let gone = "No such image: rootfs:/x";
    let world = World::new(1).task(1, 11, TaskState::Rejected, gone).on("n1");
    assert_eq!(world.evaluate().failing, None, "the other node may have it");
    let world = world.task(1, 12, TaskState::Rejected, gone).on("n2");
    assert_eq!(world.evaluate().failing.as_deref(), Some(gone));
    let world = world.task(1, 13, TaskState::Running, "");
    assert_eq!(world.evaluate().failing, None);
}

#[test]
fn a_place_is_stuck_without_a_task_on_its_way() {
    let none = "no suitable node (insufficient memory on 2 nodes)";
    let waits = World::new(1).task(1, 11, TaskState::Pending, none);
    assert_eq!(waits.evaluate().stuck.as_deref(), Some(none));
    let replaced = World::new(1).task(1, 11, TaskState::Running, "");
    assert_eq!(replaced.task(1, 12, TaskState::Pending, none).evaluate().stuck, None, "one serves");
    // Also where only the constraints changed, so that both have one spec.
    let updated = World::new(1)
        .task(1, 11, TaskState::Running, "")
        .task(1, 12, TaskState::Pending, none)
        .update(UpdateState::Updating);
    let convergence = updated.evaluate();
    assert_eq!((convergence.done, convergence.stuck.as_deref()), (0, Some(none)));
    let mut makes_room = updated.task(2, 11, TaskState::Running, "");
    makes_room.tasks[2].set_desired_state(TaskState::Shutdown);
    assert_eq!(makes_room.evaluate().stuck, None, "another task makes room");
    let job = |awaits_capacity: Option<bool>| {
        let mut job =
            World::of(ServiceMode::ReplicatedJob, 1).task(0, 11, TaskState::Pending, none);
        job.tasks[0].unschedulable = awaits_capacity
            .map(|awaits_capacity| Unschedulable { awaits_capacity, ..<_>::default() });
        job.evaluate().stuck
    };
    assert_eq!(job(Some(true)), None, "a job waits for room");
    assert_eq!(job(Some(false)).as_deref(), Some(none), "but not for a node that is not there");
    assert_eq!(job(None), None, "the scheduler has not said why yet");
}

#[test]
fn who_waits_for_an_end_takes_neither_a_running_task_nor_a_former_specs_end() {
    let has_ended = |world: &World| world.evaluate().until_complete().converged();
    assert!(!has_ended(&World::new(1).task(1, 11, TaskState::Running, "")));
    let ended = World::new(1).task(1, 11, TaskState::Complete, "");
    assert!(has_ended(&ended));
    let mut again = ended.task(1, 12, TaskState::Running, "");
    assert!(has_ended(&again));
    again.tasks[0].spec_version = 9;
    assert!(!has_ended(&again));

    let mut failed =
        World::new(1).task(1, 11, TaskState::Complete, "").task(1, 12, TaskState::Failed, "exit 1");
    failed.tasks[0].spec_version = 9;
    assert_eq!(failed.evaluate().stuck.as_deref(), Some("exit 1"));

    for second in [TaskState::Running, TaskState::Failed, TaskState::Complete] {
        let first = World::of(ServiceMode::Global, 0).task(0, 11, TaskState::Complete, "");
        let mut both = first.task(0, 12, second, "").on("n2");
        let task = both.service.spec.as_mut().unwrap().task.get_or_insert_default();
        task.restart.get_or_insert_default().set_condition(RestartCondition::None);
        assert_eq!(has_ended(&both), second == TaskState::Complete, "{second:?}");
    }
}

#[test]
fn a_global_service_wants_a_task_on_each_node_that_has_one() {
    let world = World::of(ServiceMode::Global, 0);
    assert_eq!((world.evaluate().desired, world.evaluate().converged()), (None, false));
    let world = world.task(0, 20, TaskState::Running, "").on("n1");
    assert!(world.evaluate().converged());
    let world = world.task(0, 20, TaskState::Starting, "").on("n2");
    assert_eq!((world.evaluate().done, world.evaluate().desired), (1, Some(2)));
    assert_eq!(world.evaluate().slots[1].slot, SlotId::Node("n2".into()));
    assert!(world.down(1).evaluate().converged(), "a lost node is no slot");
    let mut old = World::of(ServiceMode::Global, 0)
        .task(0, 20, TaskState::Running, "")
        .on("n1")
        .task(0, 20, TaskState::Running, "")
        .on("n2");
    old.tasks[1].spec_version = 9;
    let state = UpdateState::Updating.into();
    old.service.update_status = Some(UpdateStatus { state, ..UpdateStatus::default() });
    assert_eq!((old.evaluate().done, old.evaluate().desired), (1, Some(2)), "the other one is old");
}

#[test]
fn a_job_has_converged_when_each_slot_ran_to_its_end() {
    let mut world = World::of(ServiceMode::ReplicatedJob, 2)
        .task(0, 11, TaskState::Failed, "x")
        .task(0, 12, TaskState::Complete, "")
        .task(1, 13, TaskState::Running, "");
    let convergence = world.evaluate();
    assert_eq!((convergence.done, convergence.active, convergence.desired), (1, 1, Some(2)));
    assert_eq!(convergence.slots[0].err, "", "it did end well");
    assert_eq!(convergence.monitor, Duration::ZERO);
    assert!(!convergence.converged());
    world.status.nodes.clear();
    let world = world.task(1, 14, TaskState::Complete, "");
    assert!(world.evaluate().converged(), "nobody sends requests to a job");
}

#[test]
fn an_earlier_run_of_a_job_does_not_count() {
    let mut world = World::of(ServiceMode::ReplicatedJob, 1).task(0, 11, TaskState::Complete, "");
    assert!(world.evaluate().converged());
    world.tasks[0].job_iteration = 1;
    assert_eq!((world.evaluate().done, world.evaluate().converged()), (0, false));
    let global = World::of(ServiceMode::GlobalJob, 0);
    assert_eq!(global.evaluate().desired, None);
    let global = global.task(0, 11, TaskState::Complete, "").on("n2");
    assert!(global.evaluate().converged());
}

#[test]
fn an_update_is_watched_as_long_as_its_config_says() {
    let mut world = running(1);
    let config = |ns| Some(UpdateConfig { monitor_ns: Some(ns), ..UpdateConfig::default() });
    assert_eq!(world.evaluate().monitor, Duration::from_secs(5), "Docker's default");
    let spec = world.service.spec.as_mut().unwrap();
    (spec.update, spec.rollback) = (config(1), config(2));
    assert_eq!(world.evaluate().monitor, Duration::from_nanos(1));
    let world = world.update(UpdateState::RollbackStarted);
    let convergence = world.evaluate();
    assert_eq!(convergence.monitor, Duration::from_nanos(2));
    assert!(convergence.updating() && convergence.rolls_back() && !convergence.updated());
    assert!(world.update(UpdateState::RollbackCompleted).evaluate().updated());
}

#[test]
fn only_a_change_that_starts_tasks_or_publishes_a_port_is_monitored() {
    let changed = || {
        let mut world = World::new(1).task(1, 11, TaskState::Running, "");
        world.service.previous_spec = world.service.spec.clone();
        world.service.meta.as_mut().unwrap().updated_at_ns = 12;
        world
    };
    let is_monitored = |world: World| !world.evaluate().after(&world.service).monitor.is_zero();
    assert!(!is_monitored(changed()));
    assert!(is_monitored(World::new(1).task(1, 11, TaskState::Running, "")));
    assert!(is_monitored(changed().update(UpdateState::Updating)));
    assert!(is_monitored(changed().task(2, 12, TaskState::Running, "")));
    let mut published = changed();
    let ports = vec![shoal_api::PortConfig::default()];
    published.service.spec.as_mut().unwrap().endpoint =
        Some(shoal_api::EndpointSpec { ports, ..<_>::default() });
    assert!(is_monitored(published));
}
