//! Random specs of services, and random edits of them.

use shoal_api::{
    ContainerSpec, EndpointSpec, FailureAction, GenericResource, Placement, PlacementPreference,
    PortConfig, PublishMode, ResourceReservations, RestartCondition, RestartPolicy, ServiceMode,
    ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder, generic_resource,
};

use crate::invariants::bounded::ATTEMPTS_MAX;
use crate::rng::Rng;

pub const REPLICAS_MAX: u64 = 6;

/// Times are short compared to the run, and shorter than the quiet time at its end.
const MILLISECOND: u64 = 1_000_000;

const CONSTRAINTS: [&str; 7] = [
    "node.labels.zone==a",
    "node.labels.zone!=a",
    "engine.labels.disk==SSD",
    "node.role==worker",
    "node.hostname!=h2",
    "node.id!=n1",
    "node.labels.zone == nowhere",
];

/// How the tasks of a spec behave. Agents read it from the environment.
pub const MARKS: [&str; 5] = ["CRASH", "LATE", "STUCK", "EXITS", "GOOD"];

/// A random spec. It has any of the modes.
pub fn spec(name: &str, rng: &Rng) -> ServiceSpec {
    let mode = match rng.below(9) {
        0..=4 => ServiceMode::Replicated,
        5..=6 => ServiceMode::Global,
        7 => ServiceMode::ReplicatedJob,
        _ => ServiceMode::GlobalJob,
    };
    let container = ContainerSpec {
        image: "rootfs:/".into(),
        env: vec![mark(rng)],
        ..ContainerSpec::default()
    };
    let restart = Some(restart(rng));
    let mut spec = ServiceSpec {
        name: name.into(),
        mode: mode.into(),
        task: Some(TaskSpec { container: Some(container), restart, ..TaskSpec::default() }.into()),
        replicas: rng.below(REPLICAS_MAX + 1),
        endpoint: Some(ports(rng)),
        ..ServiceSpec::default()
    };
    for edit in [update, update, constrain, reserve] {
        if rng.below(2) == 0 {
            edit(&mut spec, rng);
        }
    }
    spec
}

/// Changes one thing, or a few.
pub fn edit(spec: &mut ServiceSpec, rng: &Rng) {
    loop {
        let task = spec.task.as_mut().expect("services have tasks");
        match rng.below(13) {
            0..=2 => spec.replicas = rng.below(REPLICAS_MAX + 1),
            3 => task.force_update += 1,
            4 | 5 => task.container.get_or_insert_default().env = vec![mark(rng)],
            6 => spec.endpoint = Some(ports(rng)),
            7 => constrain(spec, rng),
            8 => prefer(spec, rng),
            9 => update(spec, rng),
            10 => task.restart = Some(restart(rng)),
            11 => reserve(spec, rng),
            _ => drop(spec.labels.insert("l".into(), rng.below(9).to_string())),
        }
        if rng.below(3) != 0 {
            return;
        }
    }
}

/// Half of all specs have sound tasks. Otherwise little would ever run.
fn mark(rng: &Rng) -> String {
    let sound = rng.below(2) == 0;
    let mark = if sound { "GOOD" } else { rng.of(&MARKS) };
    format!("MARK={mark}")
}

fn restart(rng: &Rng) -> RestartPolicy {
    let condition = match rng.below(6) {
        0 => RestartCondition::None,
        1 => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    RestartPolicy {
        condition: condition.into(),
        delay_ns: rng.of(&[Some(0), Some(700 * MILLISECOND), Some(2_000 * MILLISECOND), None]),
        max_attempts: rng.of(&[0, 0, 1, ATTEMPTS_MAX]),
        window_ns: rng.of(&[None, Some(3_000 * MILLISECOND)]),
    }
}

fn update(spec: &mut ServiceSpec, rng: &Rng) {
    if spec.mode().is_job() {
        let at_once = [None, Some(1), Some(2)];
        spec.max_concurrent = at_once[rng.below(3)];
        if spec.mode() == ServiceMode::GlobalJob {
            spec.max_concurrent = None;
        }
        return;
    }
    for config in [&mut spec.update, &mut spec.rollback] {
        let action = [
            FailureAction::Pause,
            FailureAction::Continue,
            FailureAction::Rollback,
            FailureAction::Rollback,
        ];
        *config = Some(UpdateConfig {
            parallelism: rng.of(&[None, Some(0), Some(1), Some(2), Some(3)]),
            delay_ns: rng.of(&[0, 0, 500 * MILLISECOND, 1_000 * MILLISECOND]),
            failure_action: rng.of(&action).into(),
            monitor_ns: rng.of(&[Some(0), Some(1_000 * MILLISECOND), Some(2_500 * MILLISECOND)]),
            max_failure_ratio: rng.of(&[0.0, 0.0, 0.0, 0.3, 1.0]),
            order: rng.of(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst]).into(),
        });
    }
}

fn placement(spec: &mut ServiceSpec) -> &mut Placement {
    spec.task.get_or_insert_default().placement.get_or_insert_default()
}

fn constrain(spec: &mut ServiceSpec, rng: &Rng) {
    let mut constraints = Vec::new();
    for _ in 0..rng.below(3) {
        // The last constraint is met by no node, so it is used seldom.
        let most = CONSTRAINTS.len() - usize::from(rng.below(4) != 0);
        constraints.push(CONSTRAINTS[rng.below(most)].to_owned());
    }
    placement(spec).constraints = constraints;
}

fn prefer(spec: &mut ServiceSpec, rng: &Rng) {
    let limited = !spec.mode().is_global();
    let placement = placement(spec);
    placement.preferences = (0..rng.below(2))
        .map(|_| PlacementPreference { spread: "node.labels.zone".into() })
        .collect();
    placement.max_replicas = if limited { rng.of(&[0, 0, 1, 2]) } else { 0 };
}

fn reserve(spec: &mut ServiceSpec, rng: &Rng) {
    let generic =
        GenericResource { kind: "SSD".into(), value: Some(generic_resource::Value::Discrete(1)) };
    let reservations = ResourceReservations {
        nano_cpus: rng.of(&[0, 500_000_000, 1_500_000_000]),
        memory_bytes: rng.of(&[0, 0, 1 << 30]),
        generic: if rng.below(4) == 0 { vec![generic] } else { Vec::new() },
    };
    let task = spec.task.get_or_insert_default();
    task.resources.get_or_insert_default().reservations = Some(reservations);
}

fn ports(rng: &Rng) -> EndpointSpec {
    let published = [0, 8_080, 8_081, 30_000];
    let mut ports = Vec::new();
    for target_port in (80..).take(rng.below(3)) {
        let host = rng.below(4) == 0;
        let (mode, published_port) = if host {
            (PublishMode::Host, rng.of(&[0, 9_000, 9_001]))
        } else {
            (PublishMode::Ingress, rng.of(&published))
        };
        let publish_mode = mode.into();
        ports.push(PortConfig {
            target_port,
            published_port,
            publish_mode,
            ..PortConfig::default()
        });
    }
    EndpointSpec { ports, ..EndpointSpec::default() }
}
