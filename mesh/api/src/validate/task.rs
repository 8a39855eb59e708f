//! Checks the rest of a task's spec, beside its container, and how tasks are replaced.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go and api/genericresource; moby,
//! daemon/cluster/convert/service.go and daemon/daemon_unix.go, for the texts.

use std::fmt;

use super::container::{self, InvalidContainer};
use crate::constraint::{self, InvalidConstraint};
use crate::{
    FailureAction, GenericResource, ResourceRequirements, RestartCondition, TaskSpec, UpdateConfig,
    UpdateOrder,
};

/// A thousandth of a CPU. The kernel's scheduler cannot give less.
const NANO_CPUS_MIN: u64 = 1_000_000;
/// Docker's limit. No process starts with less memory.
const MEMORY_MIN: u64 = 4 << 20;

/// Why a task's spec is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidTask {
    /// The spec names no container.
    #[error("TaskSpec: missing container spec")]
    NoContainer,
    /// The container is refused.
    #[error("ContainerSpec: {0}")]
    Container(#[from] InvalidContainer),
    /// Less than the smallest share of a CPU.
    #[error("invalid cpu value {}: Must be at least 0.001", Cpus(*nano_cpus))]
    Cpus { nano_cpus: u64 },
    /// Less than the smallest amount of memory.
    #[error("invalid memory value {bytes}: Must be at least 4MiB")]
    Memory { bytes: u64 },
    /// The swap limit includes memory, so it needs a memory limit.
    #[error("memory swap provided, but no memory-limit was set")]
    SwapWithoutLimit,
    /// A negative value other than -1, which means no limit.
    #[error("invalid swap value {bytes}: use -1 for no limit")]
    Swap { bytes: i64 },
    /// The kernel does not accept this value.
    #[error("Invalid value: {value}, valid memory swappiness range is 0-100")]
    Swappiness { value: i64 },
    /// It has no kind, or no value.
    #[error("invalid argument for resource {kind}")]
    Generic { kind: String },
    /// This release has no such value.
    #[error("{what}: \"{number}\"")]
    Unknown {
        /// Docker's name of the field.
        what: &'static str,
        number: i32,
    },
    /// Not a constraint.
    #[error(transparent)]
    Constraint(#[from] InvalidConstraint),
    /// The ratio is not between 0 and 1.
    #[error("TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1")]
    FailureRatio,
}

/// A number of CPUs, printed like `%g` in Go, since scripts compare the whole text.
struct Cpus(u64);

impl fmt::Display for Cpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(nano) = *self;
        // Go writes values from a ten-thousandth on as decimal fractions, smaller ones with an
        // exponent.
        if nano >= 100_000 {
            let fraction = format!("{:09}", nano % 1_000_000_000);
            let fraction = fraction.trim_end_matches('0');
            let dot = if fraction.is_empty() { "" } else { "." };
            return write!(f, "{}{dot}{fraction}", nano / 1_000_000_000);
        }
        let digits = nano.to_string();
        let (first, rest) = digits.split_at(1);
        let rest = rest.trim_end_matches('0');
        let dot = if rest.is_empty() { "" } else { "." };
        write!(f, "{first}{dot}{rest}e-{:02}", 10 - digits.len())
    }
}

/// Checks a task's whole spec.
pub(super) fn check(task: &TaskSpec) -> Result<(), InvalidTask> {
    task.resources.as_ref().map_or(Ok(()), resources)?;
    if let Some(restart) = &task.restart {
        known::<RestartCondition>("invalid RestartCondition", restart.condition)?;
    }
    task.placement.as_ref().map_or(Ok(()), |it| constraint::known(&it.constraints))?;
    container::check(task.container.as_ref().ok_or(InvalidTask::NoContainer)?)?;
    Ok(())
}

fn resources(resources: &ResourceRequirements) -> Result<(), InvalidTask> {
    let limits = resources.limits.unwrap_or_default();
    let reserved = resources.reservations.clone().unwrap_or_default();
    for nano_cpus in [limits.nano_cpus, reserved.nano_cpus] {
        if nano_cpus != 0 && nano_cpus < NANO_CPUS_MIN {
            return Err(InvalidTask::Cpus { nano_cpus });
        }
    }
    for bytes in [limits.memory_bytes, reserved.memory_bytes] {
        if bytes != 0 && bytes < MEMORY_MIN {
            return Err(InvalidTask::Memory { bytes });
        }
    }
    match resources.swap_bytes {
        Some(_) if limits.memory_bytes == 0 => return Err(InvalidTask::SwapWithoutLimit),
        Some(bytes) if bytes < -1 => return Err(InvalidTask::Swap { bytes }),
        _ => {}
    }
    if let Some(value) = resources.memory_swappiness.filter(|value| !(0..=100).contains(value)) {
        return Err(InvalidTask::Swappiness { value });
    }
    match reserved.generic.into_iter().find(|it| it.kind.is_empty() || it.value.is_none()) {
        Some(GenericResource { kind, value: _ }) => Err(InvalidTask::Generic { kind }),
        None => Ok(()),
    }
}

/// Checks an update config or rollback config.
pub(super) fn update(config: &UpdateConfig) -> Result<(), InvalidTask> {
    known::<FailureAction>("unrecognized update failure action", config.failure_action)?;
    known::<UpdateOrder>("unrecognized update order", config.order)?;
    // This also refuses a value that is not a number.
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        return Err(InvalidTask::FailureRatio);
    }
    Ok(())
}

/// Checks that this release has a name for the number.
pub(super) fn known<T: TryFrom<i32>>(what: &'static str, number: i32) -> Result<T, InvalidTask> {
    T::try_from(number).map_err(|_| InvalidTask::Unknown { what, number })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ContainerSpec, LogDriver, Placement, ResourceLimits, ResourceReservations, RestartPolicy,
        generic_resource,
    };

    fn check_edit(edit: impl FnOnce(&mut TaskSpec), expected: &str) {
        let container = ContainerSpec { image: "rootfs:/".into(), ..ContainerSpec::default() };
        let mut spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        edit(&mut spec);
        let got = check(&spec).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{spec:?}");
    }

    fn check_resources(edit: impl FnOnce(&mut ResourceRequirements), expected: &str) {
        let mut resources = ResourceRequirements {
            limits: Some(ResourceLimits::default()),
            reservations: Some(ResourceReservations::default()),
            ..ResourceRequirements::default()
        };
        edit(&mut resources);
        check_edit(|spec| spec.resources = Some(resources), expected);
    }

    fn limits(nano_cpus: u64, memory_bytes: u64) -> Option<ResourceLimits> {
        Some(ResourceLimits { nano_cpus, memory_bytes, pids: 0 })
    }

    #[test]
    fn a_task_has_a_container() {
        check_edit(|spec| spec.container = None, "TaskSpec: missing container spec");
        check_edit(
            |spec| spec.container = Some(ContainerSpec::default()),
            "ContainerSpec: image reference must be provided",
        );
    }

    #[test]
    fn a_task_gets_enough_to_run_with() {
        let cpus = |nano, text: &str| {
            let text = format!("invalid cpu value {text}: Must be at least 0.001");
            check_resources(|it| it.limits = limits(nano, 0), &text);
        };
        cpus(999_999, "0.000999999");
        cpus(500_000, "0.0005");
        cpus(100_000, "0.0001");
        cpus(50_000, "5e-05");
        cpus(12_345, "1.2345e-05");
        cpus(1, "1e-09");
        check_resources(|it| it.limits = limits(1_000_000, 4 << 20), "");
        let memory = |bytes| {
            move |it: &mut ResourceRequirements| {
                it.reservations.as_mut().unwrap().memory_bytes = bytes;
            }
        };
        let text = "invalid memory value 4194303: Must be at least 4MiB";
        check_resources(memory((4 << 20) - 1), text);
        check_resources(
            |it| {
                memory(9 << 20)(it);
                it.limits = limits(0, 8 << 20);
            },
            // Only the scheduler looks at a reservation.
            "",
        );
    }

    #[test]
    fn swap_goes_with_memory() {
        let text = "memory swap provided, but no memory-limit was set";
        check_resources(|it| it.swap_bytes = Some(0), text);
        let with = |swap| {
            move |it: &mut ResourceRequirements| {
                it.limits = limits(0, 8 << 20);
                it.swap_bytes = Some(swap);
            }
        };
        check_resources(with(-1), "");
        check_resources(with(-2), "invalid swap value -2: use -1 for no limit");
        let text = "Invalid value: 101, valid memory swappiness range is 0-100";
        check_resources(|it| it.memory_swappiness = Some(101), text);
        let text = "Invalid value: -1, valid memory swappiness range is 0-100";
        check_resources(|it| it.memory_swappiness = Some(-1), text);
    }

    #[test]
    fn a_reserved_generic_resource_has_a_kind_and_a_value() {
        use generic_resource::Value;
        let generic = |kind: &str, value| GenericResource { kind: kind.into(), value: Some(value) };
        let reserved = |all: Vec<GenericResource>| {
            move |it: &mut ResourceRequirements| {
                it.reservations.as_mut().unwrap().generic = all;
            }
        };
        let ssd = generic("SSD", Value::Discrete(1));
        check_resources(reserved(vec![ssd.clone(), generic("GPU", Value::Discrete(2))]), "");
        let named = generic("GPU", Value::Named("UUID1".into()));
        check_resources(reserved(vec![ssd.clone(), ssd.clone(), named]), "");
        let empty = GenericResource { value: None, ..ssd };
        check_resources(reserved(vec![empty]), "invalid argument for resource SSD");
    }

    #[test]
    fn constraints_can_be_read() {
        let asks = |constraint: &str| {
            let constraints = vec![constraint.to_owned()];
            Some(Placement { constraints, ..Placement::default() })
        };
        check_edit(|spec| spec.placement = asks("node.labels.disk == ssd"), "");
        let text = "constraint expected one operator from ==, !=";
        check_edit(|spec| spec.placement = asks("node.role=manager"), text);
    }

    #[test]
    fn log_drivers_and_their_options_are_for_the_nodes_to_judge() {
        for name in ["json-file", "syslog", "grafana/loki-docker-driver:latest", ""] {
            let options = [("tag".to_owned(), "web".to_owned())].into();
            check_edit(|spec| spec.log_driver = Some(LogDriver { name: name.into(), options }), "");
        }
    }

    #[test]
    fn numbers_of_a_newer_release_are_refused() {
        let restart = RestartPolicy { condition: 3, ..RestartPolicy::default() };
        check_edit(|spec| spec.restart = Some(restart), "invalid RestartCondition: \"3\"");
        let failing = |edit: fn(&mut UpdateConfig)| {
            let mut config = UpdateConfig::default();
            edit(&mut config);
            update(&config).err().map(|invalid| invalid.to_string()).unwrap_or_default()
        };
        let text = "unrecognized update failure action: \"7\"";
        assert_eq!(failing(|config| config.failure_action = 7), text);
        assert_eq!(failing(|config| config.order = 7), "unrecognized update order: \"7\"");
    }

    #[test]
    fn a_failure_ratio_is_a_share() {
        let check = |max_failure_ratio, ok: bool| {
            let got = update(&UpdateConfig { max_failure_ratio, ..UpdateConfig::default() });
            assert_eq!(got, if ok { Ok(()) } else { Err(InvalidTask::FailureRatio) });
        };
        for ratio in [0.0, 0.25, 1.0] {
            check(ratio, true);
        }
        for ratio in [-0.01, 1.01, f64::NAN, f64::INFINITY] {
            check(ratio, false);
        }
    }
}
