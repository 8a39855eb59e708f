//! Random specs of services, and random edits of them.

use shoal_api::{
    ContainerSpec, EndpointSpec, FailureAction, GenericResource, Placement, PlacementPreference,
    PortConfig, PublishMode, ResourceReservations, RestartCondition, RestartPolicy, ServiceMode,
    ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder, generic_resource,
};

use crate::dice::Dice;

pub const REPLICAS_MAX: u64 = 6;
pub const ATTEMPTS_MAX: u64 = 3;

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
pub fn spec(name: &str, dice: &mut Dice) -> ServiceSpec {
    let mode = match dice.below(9) {
        0..=4 => ServiceMode::Replicated,
        5..=6 => ServiceMode::Global,
        7 => ServiceMode::ReplicatedJob,
        _ => ServiceMode::GlobalJob,
    };
    let container = ContainerSpec {
        image: "rootfs:/".into(),
        env: vec![mark(dice)],
        ..ContainerSpec::default()
    };
    let restart = Some(restart(dice));
    let mut spec = ServiceSpec {
        name: name.into(),
        mode: mode.into(),
        task: Some(TaskSpec { container: Some(container), restart, ..TaskSpec::default() }.into()),
        replicas: dice.up_to_number(REPLICAS_MAX),
        endpoint: Some(ports(dice)),
        ..ServiceSpec::default()
    };
    for edit in [update, update, constrain, reserve] {
        if dice.below(2) == 0 {
            edit(&mut spec, dice);
        }
    }
    spec
}

/// Changes one thing, or a few.
pub fn edit(spec: &mut ServiceSpec, dice: &mut Dice) {
    loop {
        let task = spec.task.as_mut().expect("services have tasks");
        match dice.below(13) {
            0..=2 => spec.replicas = dice.up_to_number(REPLICAS_MAX),
            3 => task.force_update += 1,
            4 | 5 => task.container.get_or_insert_default().env = vec![mark(dice)],
            6 => spec.endpoint = Some(ports(dice)),
            7 => constrain(spec, dice),
            8 => prefer(spec, dice),
            9 => update(spec, dice),
            10 => task.restart = Some(restart(dice)),
            11 => reserve(spec, dice),
            _ => drop(spec.labels.insert("l".into(), dice.below(9).to_string())),
        }
        if dice.below(3) != 0 {
            return;
        }
    }
}

/// Half of all specs have sound tasks. Otherwise little would ever run.
fn mark(dice: &mut Dice) -> String {
    let sound = dice.below(2) == 0;
    let mark = if sound { "GOOD" } else { dice.of(&MARKS) };
    format!("MARK={mark}")
}

fn restart(dice: &mut Dice) -> RestartPolicy {
    let condition = match dice.below(6) {
        0 => RestartCondition::None,
        1 => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    RestartPolicy {
        condition: condition.into(),
        delay_ns: dice.of(&[Some(0), Some(700 * MILLISECOND), Some(2_000 * MILLISECOND), None]),
        max_attempts: dice.of(&[0, 0, 1, ATTEMPTS_MAX]),
        window_ns: dice.of(&[None, Some(3_000 * MILLISECOND)]),
    }
}

fn update(spec: &mut ServiceSpec, dice: &mut Dice) {
    if spec.mode().is_job() {
        let at_once = [None, Some(1), Some(2)];
        spec.max_concurrent = at_once[dice.below(3)];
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
            parallelism: dice.of(&[None, Some(0), Some(1), Some(2), Some(3)]),
            delay_ns: dice.of(&[0, 0, 500 * MILLISECOND, 1_000 * MILLISECOND]),
            failure_action: dice.of(&action).into(),
            monitor_ns: dice.of(&[Some(0), Some(1_000 * MILLISECOND), Some(2_500 * MILLISECOND)]),
            max_failure_ratio: dice.of(&[0.0, 0.0, 0.0, 0.3, 1.0]),
            order: dice.of(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst]).into(),
        });
    }
}

fn placement(spec: &mut ServiceSpec) -> &mut Placement {
    spec.task.get_or_insert_default().placement.get_or_insert_default()
}

fn constrain(spec: &mut ServiceSpec, dice: &mut Dice) {
    let mut constraints = Vec::new();
    for _ in 0..dice.below(3) {
        // The last constraint is met by no node, so it is used seldom.
        let most = CONSTRAINTS.len() - usize::from(dice.below(4) != 0);
        constraints.push(CONSTRAINTS[dice.below(most)].to_owned());
    }
    placement(spec).constraints = constraints;
}

fn prefer(spec: &mut ServiceSpec, dice: &mut Dice) {
    let limited = !spec.mode().is_global();
    let placement = placement(spec);
    placement.preferences = (0..dice.below(2))
        .map(|_| PlacementPreference { spread: "node.labels.zone".into() })
        .collect();
    placement.max_replicas = if limited { dice.of(&[0, 0, 1, 2]) } else { 0 };
}

fn reserve(spec: &mut ServiceSpec, dice: &mut Dice) {
    let generic =
        GenericResource { kind: "SSD".into(), value: Some(generic_resource::Value::Discrete(1)) };
    let reservations = ResourceReservations {
        nano_cpus: dice.of(&[0, 500_000_000, 1_500_000_000]),
        memory_bytes: dice.of(&[0, 0, 1 << 30]),
        generic: if dice.below(4) == 0 { vec![generic] } else { Vec::new() },
    };
    let task = spec.task.get_or_insert_default();
    task.resources.get_or_insert_default().reservations = Some(reservations);
}

fn ports(dice: &mut Dice) -> EndpointSpec {
    let published = [0, 8_080, 8_081, 30_000];
    let mut ports = Vec::new();
    for target_port in (80..).take(dice.below(3)) {
        let host = dice.below(4) == 0;
        let (mode, published_port) = if host {
            (PublishMode::Host, dice.of(&[0, 9_000, 9_001]))
        } else {
            (PublishMode::Ingress, dice.of(&published))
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
