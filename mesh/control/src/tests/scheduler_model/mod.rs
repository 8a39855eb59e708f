//! Compares the scheduler with a naive one under random events.
//!
//! The naive scheduler asks every node for every task and remembers nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use shoal_api::id::IdSource;
use shoal_api::time::Timestamp;
use shoal_api::{
    GenericResource, Kind, Node, NodeAvailability, NodeDescription, NodeSpec, NodeState,
    NodeStatus, Placement, PlacementPreference, Platform, PortConfig, PublishMode,
    ResourceRequirements, ResourceReservations, Service, ServiceSpec, Task, TaskSpec, TaskState,
    TaskStatus, generic_resource,
};

use crate::Store;
use crate::draft::{Draft, Touched};
use crate::role::{Role, StepContext};
use crate::scheduler::Scheduler;

mod naive;

pub(super) const CPU: u64 = 1_000_000_000;

/// A store with its scheduler, and no other role.
pub(super) struct Rig {
    pub(super) store: Store,
    pub(super) scheduler: Scheduler,
    pub(super) now: Timestamp,
    /// Service, version, node and time of each task that failed.
    failures: Vec<(String, u64, String, Timestamp)>,
    tasks: u64,
    /// Every step is compared with the naive scheduler's.
    checked: bool,
}

impl Rig {
    pub(super) fn new() -> Self {
        let mut scheduler = Scheduler::default();
        let store = Store::default();
        scheduler.reset(&store);
        let now = Timestamp(1_000_000_000_000);
        Self { store, scheduler, now, failures: Vec::new(), tasks: 0, checked: false }
    }

    /// Steps once, after `edit` staged what other roles would write. Returns the number of changes.
    pub(super) fn step(&mut self, edit: impl FnOnce(&mut Draft<'_>)) -> usize {
        let mut draft = Draft::new(&self.store, self.now);
        edit(&mut draft);
        let mut seen = 0;
        let mut ids = IdSource::seeded(0);
        let mut context = StepContext::new(&mut ids);
        loop {
            let news: BTreeSet<Touched> = draft.touched_since(seen).iter().copied().collect();
            seen = draft.touches();
            let expected = self.checked.then(|| naive::schedule(self, &draft));
            self.scheduler.step(&mut draft, &news, &mut context);
            naive::check(&draft, expected.unwrap_or_default());
            if draft.touches() == seen {
                break;
            }
        }
        let (batch, _) = draft.finish();
        let Some(batch) = batch else { return 0 };
        self.store.apply(self.store.index() + 1, &batch).expect("the batch holds");
        batch.changes.len()
    }

    pub(super) fn put_node(&mut self, node: Node) {
        self.step(|draft| draft.put(node));
    }

    pub(super) fn put_service(&mut self, spec: ServiceSpec) {
        let id = spec.name.clone();
        let meta = self.store.service(&id).and_then(|service| service.meta);
        let spec = Some(spec);
        self.step(|draft| {
            draft.put(Service { id, meta, spec, spec_version: 1, ..Service::default() });
        });
    }

    /// Pending tasks of the service, each with the node that it is bound to, if any.
    pub(super) fn add_tasks(&mut self, service: &str, nodes: &[&str]) -> usize {
        let tasks: Vec<_> = nodes.iter().map(|node| self.pending(service, node)).collect();
        self.step(|draft| tasks.into_iter().for_each(|task| draft.put(task)))
    }

    pub(super) fn pending(&mut self, service: &str, node: &str) -> Task {
        self.tasks += 1;
        let spec = self.store.service(service).and_then(|service| service.spec.clone());
        let spec = spec.unwrap_or_default();
        Task {
            id: format!("t{:05}", self.tasks),
            service_id: service.into(),
            slot: self.tasks,
            node_id: node.into(),
            spec_version: 1,
            ports: spec.endpoint.map(|endpoint| endpoint.ports).unwrap_or_default(),
            spec: spec.task,
            status: Some(TaskStatus { state: TaskState::Pending.into(), ..TaskStatus::default() }),
            desired_state: TaskState::Running.into(),
            ..Task::default()
        }
    }

    pub(super) fn end_task(&mut self, id: &str, state: TaskState) {
        let now = self.now;
        let counts = match state {
            TaskState::Rejected => 5,
            TaskState::Failed => 1,
            _ => 0,
        };
        if let Some(task) = self.store.task(id).filter(|task| naive::holds(task)) {
            let (service, node) = (task.service_id.clone(), task.node_id.clone());
            let failure = (service, task.spec_version, node, now);
            self.failures.extend(std::iter::repeat_n(failure, counts));
        }
        self.step(|draft| {
            draft.edit_task(id, |task| {
                task.status = Some(TaskStatus { state: state.into(), ..TaskStatus::default() });
            });
        });
    }

    pub(super) fn err(&self, id: &str) -> String {
        let status = self.store.task(id).and_then(|task| task.status.clone());
        status.map(|status| status.err).unwrap_or_default()
    }
}

pub(super) fn node(
    id: &str,
    labels: &[(&str, &str)],
    cpus: u64,
    ssds: u64,
    names: &[&str],
) -> Node {
    let generic = |kind: &str, value| GenericResource { kind: kind.into(), value: Some(value) };
    let named =
        names.iter().map(|name| generic("GPU", generic_resource::Value::Named((*name).to_owned())));
    let discrete = (ssds > 0).then(|| generic("SSD", generic_resource::Value::Discrete(ssds)));
    let description = NodeDescription {
        hostname: id.into(),
        os: "linux".into(),
        arch: "x86_64".into(),
        nano_cpus: cpus * CPU,
        memory_bytes: 1 << 30,
        generic: discrete.into_iter().chain(named).collect(),
        ..NodeDescription::default()
    };
    let labels = labels.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    Node {
        id: id.into(),
        spec: Some(NodeSpec { labels, ..NodeSpec::default() }),
        description: Some(description),
        status: Some(NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() }),
        ..Node::default()
    }
}

/// A service by what it asks for.
#[derive(Clone, Debug, Default)]
pub(super) struct Requirements {
    pub(super) cpus: u64,
    pub(super) ssds: u64,
    pub(super) gpus: u64,
    pub(super) constraints: Vec<&'static str>,
    pub(super) arch: &'static str,
    pub(super) spread: Vec<&'static str>,
    pub(super) max_replicas: u64,
    /// 0 is chosen.
    pub(super) host_ports: Vec<u32>,
}

pub(super) fn service(name: &str, requirements: &Requirements) -> ServiceSpec {
    let count = |kind: &str, count: u64| {
        let value = Some(generic_resource::Value::Discrete(count));
        (count > 0).then(|| GenericResource { kind: kind.into(), value })
    };
    let reservations = ResourceReservations {
        nano_cpus: requirements.cpus * CPU,
        memory_bytes: 0,
        generic: count("SSD", requirements.ssds)
            .into_iter()
            .chain(count("GPU", requirements.gpus))
            .collect(),
    };
    let preference = |key: &&str| PlacementPreference { spread: (*key).to_owned() };
    let platform = Platform { architecture: requirements.arch.into(), os: String::new() };
    let placement = Placement {
        constraints: requirements.constraints.iter().map(|it| (*it).to_owned()).collect(),
        preferences: requirements.spread.iter().map(preference).collect(),
        max_replicas: requirements.max_replicas,
        platforms: if requirements.arch.is_empty() { Vec::new() } else { vec![platform] },
        reschedule_after_ns: None,
    };
    let resources = ResourceRequirements {
        reservations: Some(reservations),
        ..ResourceRequirements::default()
    };
    let ports = requirements.host_ports.iter().map(|port| PortConfig {
        target_port: 80,
        published_port: *port,
        publish_mode: PublishMode::Host.into(),
        ..PortConfig::default()
    });
    let task =
        TaskSpec { resources: Some(resources), placement: Some(placement), ..TaskSpec::default() };
    let endpoint =
        shoal_api::EndpointSpec { ports: ports.collect(), ..shoal_api::EndpointSpec::default() };
    ServiceSpec {
        name: name.into(),
        task: Some(task.into()),
        endpoint: Some(endpoint),
        ..ServiceSpec::default()
    }
}

/// Something that happens.
#[derive(Clone, Debug)]
enum Event {
    Node { id: u8, zone: u8, rack: u8, cpus: u64, ssds: u64, gpus: u8, state: u8 },
    NodeGone(u8),
    Service { id: u8, requirements: u8, zone: u8 },
    Tasks { service: u8, count: u8 },
    BoundTask { service: u8, node: u8 },
    End { task: u8, state: u8 },
    Fail { count: u8 },
    AskedToStop(u8),
    TimePasses(u64),
    NewLeader,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..6_u8, 0..3_u8, 0..3_u8, 0..10_u64, 0..4_u64, 0..3_u8, 0..8_u8).prop_map(
            |(id, zone, rack, cpus, ssds, gpus, state)| Event::Node {
                id, zone, rack, cpus, ssds, gpus, state
            }
        ),
        1 => (0..6_u8).prop_map(Event::NodeGone),
        2 => (0..4_u8, 0..8_u8, 0..3_u8).prop_map(|(id, requirements, zone)| Event::Service { id, requirements, zone }),
        6 => (0..4_u8, 1..8_u8).prop_map(|(service, count)| Event::Tasks { service, count }),
        2 => (0..4_u8, 0..6_u8).prop_map(|(service, node)| Event::BoundTask { service, node }),
        4 => (any::<u8>(), 0..3_u8).prop_map(|(task, state)| Event::End { task, state }),
        2 => (1..8_u8).prop_map(|count| Event::Fail { count }),
        1 => any::<u8>().prop_map(Event::AskedToStop),
        1 => (1..400_u64).prop_map(Event::TimePasses),
        1 => Just(Event::NewLeader),
    ]
}

fn requirements(number: u8, zone: u8) -> Requirements {
    let zone =
        ["node.labels.zone==z0", "node.labels.zone!=z1", "node.labels.zone==z2"][usize::from(zone)];
    match number {
        0 => Requirements::default(),
        1 => Requirements { cpus: 2, ..Requirements::default() },
        2 => Requirements { ssds: 1, gpus: 1, ..Requirements::default() },
        3 => Requirements { constraints: vec![zone], ..Requirements::default() },
        4 => Requirements { spread: vec!["node.labels.zone"], cpus: 1, ..Requirements::default() },
        5 => Requirements {
            spread: vec!["node.labels.zone", "node.labels.rack"],
            ..Requirements::default()
        },
        6 => Requirements { max_replicas: 2, host_ports: vec![0, 0], ..Requirements::default() },
        _ => Requirements { host_ports: vec![8080], arch: "amd64", ..Requirements::default() },
    }
}

fn happen(rig: &mut Rig, event: &Event) {
    let names = |id: &u8| format!("n{id}");
    let tasks: Vec<_> = rig.store.tasks().map(|task| task.id.clone()).collect();
    let task_at = |at: u8| tasks.get(usize::from(at) % tasks.len().max(1)).cloned();
    match event {
        Event::Node { id, zone, rack, cpus, ssds, gpus, state } => {
            let (zone, rack) = (format!("z{zone}"), format!("r{rack}"));
            let labels = [("zone", zone.as_str()), ("rack", rack.as_str())];
            // The third zone and rack are the lack of one.
            let labels: Vec<_> =
                labels.into_iter().filter(|(_, value)| !value.ends_with('2')).collect();
            let gpus = &["gpu-a", "gpu-b", "gpu-c"][..usize::from(*gpus)];
            let mut node = node(&names(id), &labels, *cpus, *ssds, gpus);
            match state {
                0 => node.status.as_mut().unwrap().set_state(NodeState::Down),
                1 => node.spec.as_mut().unwrap().set_availability(NodeAvailability::Pause),
                2 => node.spec.as_mut().unwrap().set_availability(NodeAvailability::Drain),
                _ => {}
            }
            node.meta = rig.store.node(&node.id).and_then(|node| node.meta);
            rig.put_node(node);
        }
        Event::NodeGone(id) => {
            rig.step(|draft| draft.remove(Kind::Node, &names(id)));
        }
        Event::Service { id, requirements: number, zone } => {
            let name = format!("s{id}");
            let mut spec = service(&name, &requirements(*number, *zone));
            // Of a service that is there only the placement may change without a new version.
            if let Some(old) = rig.store.service(&name).and_then(|service| service.spec.clone()) {
                let placement = spec.task.take().and_then(|task| task.placement.clone());
                spec = old;
                spec.task.as_mut().unwrap().placement = placement;
            }
            rig.put_service(spec);
        }
        Event::Tasks { service, count } => {
            let name = format!("s{service}");
            if rig.store.service(&name).is_some() {
                rig.add_tasks(&name, &vec![""; usize::from(*count)]);
            }
        }
        Event::BoundTask { service, node } => {
            let name = format!("s{service}");
            if rig.store.service(&name).is_some() {
                rig.add_tasks(&name, &[&names(node)]);
            }
        }
        Event::End { task, state } => {
            let states = [TaskState::Complete, TaskState::Failed, TaskState::Rejected];
            let state = states[usize::from(*state)];
            if let Some(id) = task_at(*task).filter(|id| naive::holds(rig.store.task(id).unwrap()))
            {
                rig.end_task(&id, state);
            }
        }
        Event::Fail { count } => {
            for _ in 0..*count {
                let first =
                    rig.store.tasks().find(|task| naive::holds(task)).map(|it| it.id.clone());
                if let Some(id) = first {
                    rig.end_task(&id, TaskState::Failed);
                }
            }
        }
        Event::AskedToStop(task) => {
            let wanted = |id: &String| {
                let task = rig.store.task(id).unwrap();
                !task.state().is_terminal() && task.desired_state() <= TaskState::Complete
            };
            if let Some(id) = task_at(*task).filter(wanted) {
                rig.step(|draft| {
                    draft.edit_task(&id, |task| task.set_desired_state(TaskState::Shutdown));
                });
            }
        }
        Event::TimePasses(seconds) => rig.now = rig.now + Duration::from_secs(*seconds),
        Event::NewLeader => {
            rig.scheduler = Scheduler::default();
            rig.scheduler.reset(&rig.store);
        }
    }
    rig.step(|_| {});
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn under_any_history_the_scheduler_chooses_as_one_that_asks_every_node_every_time(
        events in prop::collection::vec(event(), 1..60)
    ) {
        let mut rig = Rig::new();
        rig.checked = true;
        for event in &events {
            happen(&mut rig, event);
        }
    }
}

#[test]
fn a_task_is_told_what_those_before_it_left() {
    let mut rig = Rig::new();
    rig.checked = true;
    rig.put_node(node("n0", &[("zone", "z1")], 2, 0, &[]));
    rig.put_service(service("first", &Requirements { cpus: 2, ..Requirements::default() }));
    let elsewhere = vec!["node.labels.zone==z0"];
    let requirements = Requirements { cpus: 2, constraints: elsewhere, ..Requirements::default() };
    rig.put_service(service("second", &requirements));
    rig.add_tasks("second", &[""]);
    assert!(rig.err("t00001").contains("constraints"));
    // The task that waits is told in the same step in which the other one takes the CPUs.
    rig.add_tasks("first", &[""]);
    assert!(rig.err("t00001").contains("insufficient resources"));
}

#[test]
fn the_random_histories_reach_every_filter() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let histories = prop::collection::vec(event(), 40..60);
    let (mut reasons, mut placed) = (BTreeSet::new(), 0);
    for _ in 0..60 {
        let mut rig = Rig::new();
        let events = histories.new_tree(&mut runner).expect("there are events").current();
        for event in &events {
            happen(&mut rig, event);
            for task in rig.store.tasks() {
                let err = task.unschedulable().map(ToString::to_string).unwrap_or_default();
                let words = err.trim_start_matches("no suitable node (").trim_end_matches(')');
                // Without numbers: the first word or two of each reason.
                reasons.extend(words.split("; ").map(|reason| {
                    reason.replace(|c: char| c.is_ascii_digit(), "").replace("nodes", "node")
                }));
            }
        }
        placed += rig.store.tasks().filter(|task| !task.node_id.is_empty()).count();
    }
    for expected in [
        " node not available for new tasks",
        "insufficient resources on  node",
        "scheduling constraints not satisfied on  node",
        "host-mode port already in use on  node",
        "max replicas per node limit exceed",
    ] {
        assert!(reasons.contains(expected), "{expected}: {reasons:?}");
    }
    assert!(placed > 600, "{placed}");
}
