//! The task template of a service: `TaskTemplate`.

use shoal_api::generic_resource::Value;
use shoal_api::{GenericResource, PlacementPreference, ResourceRequirements, RestartCondition};

use crate::container::ContainerSpec;
use crate::convert::{Adapter, List, NeverNull, Optional, mirror};
use crate::error::{Error, refuse};
use crate::{Rest, Texts, object};

mirror! {
    /// The container, resources and policies of a service's tasks.
    struct TaskSpec for TaskSpec {
        container: Option<ContainerSpec> = "ContainerSpec", via Required;
        restart: Option<RestartPolicy> = "RestartPolicy", via Optional;
        resources: Option<Resources> = "Resources", via ShownResources;
        placement: Option<Placement> = "Placement", via NeverNull;
        networks: Vec<Attachment> = "Networks", via List;
        log_driver: Option<LogDriver> = "LogDriver", via Optional;
        force_update: u64 = "ForceUpdate" always;
    }
    docker_only { runtime: String = "Runtime" => "container".into(); }
    stored_only { attached_container, engine_networks, readiness, external_backend, volume_overlap,
        proxy_protocol }
    check check_task;

    /// Resource limits and reservations.
    struct Resources for ResourceRequirements {
        limits: Option<Limits> = "Limits", via Optional;
        reservations: Option<Reservations> = "Reservations", via Optional;
        swap_bytes: Option<i64> = "SwapBytes", since 52;
        memory_swappiness: Option<i64> = "MemorySwappiness", since 52;
    }

    /// The most that a task may use.
    struct Limits for ResourceLimits {
        nano_cpus: u64 = "NanoCPUs";
        memory_bytes: u64 = "MemoryBytes", compose "memory";
        pids: u64 = "Pids", since 41, compose "pids";
    }

    /// What the scheduler reserves on a task's node.
    struct Reservations for ResourceReservations {
        nano_cpus: u64 = "NanoCPUs";
        memory_bytes: u64 = "MemoryBytes";
        generic: Vec<Generic> = "GenericResources", via List;
    }

    /// Whether and when a task that has ended is replaced.
    struct RestartPolicy for RestartPolicy {
        condition: String = "Condition", via RestartCondition, compose "condition";
        delay_ns: Option<u64> = "Delay";
        max_attempts: u64 = "MaxAttempts" always, compose "max_attempts";
        window_ns: Option<u64> = "Window";
    }

    /// The nodes that a task may run on.
    struct Placement for Placement {
        constraints: Vec<String> = "Constraints", compose "constraints";
        preferences: Vec<Preference> = "Preferences", via Spreads;
        max_replicas: u64 = "MaxReplicas", since 40, compose "max_replicas_per_node";
        platforms: Vec<Platform> = "Platforms", via List;
    }
    // Docker's clients set it by a label.
    stored_only { reschedule_after_ns }

    /// A CPU architecture and an operating system.
    struct Platform for Platform {
        architecture: String = "Architecture";
        os: String = "OS";
    }

    /// A network, by id or name, and the service's aliases on it.
    struct Attachment for NetworkAttachmentConfig {
        target: String = "Target";
        aliases: Vec<String> = "Aliases";
        driver_options: Texts = "DriverOpts";
    }

    /// The log driver and its options.
    struct LogDriver for LogDriver {
        name: String = "Name";
        options: Texts = "Options";
    }
}

object! {
    /// A generic resource; exactly one of the fields is set.
    Generic {
        named: Option<Named> = "NamedResourceSpec",
        discrete: Option<Discrete> = "DiscreteResourceSpec",
    }

    /// One resource with a name, such as `GPU=UUID1`.
    Named {
        kind: String = "Kind",
        value: String = "Value",
    }

    /// A number of resources, such as `SSD=3`.
    Discrete {
        kind: String = "Kind",
        value: u64 = "Value",
    }

    /// A placement preference.
    Preference { spread: Option<Spread> = "Spread", }

    /// The node label over whose values tasks are spread.
    Spread { over: String = "SpreadDescriptor", }
}

/// Adapter for the container, which is stored even if it is empty.
struct Required;
/// Adapter for resources. Missing ones are shown with empty limits and reservations: users'
/// templates look into them.
struct ShownResources;
/// Adapter for placement preferences. Kinds other than `Spread` are ignored.
struct Spreads;

impl Adapter<Option<shoal_api::ContainerSpec>, Option<ContainerSpec>> for Required {
    fn to_json(stored: Option<shoal_api::ContainerSpec>) -> Option<ContainerSpec> {
        stored.map(ContainerSpec::from)
    }

    fn to_stored(json: Option<ContainerSpec>) -> Result<Option<shoal_api::ContainerSpec>, Error> {
        let missing = || Error::Invalid("mismatched Runtime and *Spec fields".into());
        json.ok_or_else(missing)?.try_into().map(Some)
    }
}

impl ShownResources {
    fn missing() -> ResourceRequirements {
        let (limits, reservations) = (Some(<_>::default()), Some(<_>::default()));
        ResourceRequirements { limits, reservations, ..ResourceRequirements::default() }
    }
}

impl Adapter<Option<ResourceRequirements>, Option<Resources>> for ShownResources {
    fn to_json(stored: Option<ResourceRequirements>) -> Option<Resources> {
        Some(stored.unwrap_or_else(Self::missing).into())
    }

    fn to_stored(json: Option<Resources>) -> Result<Option<ResourceRequirements>, Error> {
        let stored = json.map(ResourceRequirements::try_from).transpose()?;
        Ok(stored.filter(|stored| *stored != Self::missing()))
    }
}

impl Adapter<Vec<PlacementPreference>, Vec<Preference>> for Spreads {
    fn to_json(stored: Vec<PlacementPreference>) -> Vec<Preference> {
        let preference = |PlacementPreference { spread: over }| Preference {
            spread: Some(Spread { over, rest: Rest::new() }),
            rest: Rest::new(),
        };
        stored.into_iter().map(preference).collect()
    }

    fn to_stored(json: Vec<Preference>) -> Result<Vec<PlacementPreference>, Error> {
        let spreads = json.into_iter().filter_map(|preference| preference.spread);
        Ok(spreads.map(|spread| PlacementPreference { spread: spread.over }).collect())
    }
}

impl From<GenericResource> for Generic {
    fn from(GenericResource { kind, value }: GenericResource) -> Self {
        let rest = Rest::new();
        let (named, discrete) = match value {
            Some(Value::Named(value)) => (Some(Named { kind, value, rest }), None),
            Some(Value::Discrete(value)) => (None, Some(Discrete { kind, value, rest })),
            None => (None, None),
        };
        Self { named, discrete, rest: Rest::new() }
    }
}

impl TryFrom<Generic> for GenericResource {
    type Error = Error;

    fn try_from(Generic { named, discrete, rest: _ }: Generic) -> Result<Self, Error> {
        let (kind, value) = match (named, discrete) {
            (Some(named), None) => (named.kind, Value::Named(named.value)),
            (None, Some(discrete)) => (discrete.kind, Value::Discrete(discrete.value)),
            _ => {
                let why = "a generic resource must be either named or discrete";
                return Err(Error::Invalid(why.into()));
            }
        };
        Ok(Self { kind, value: Some(value) })
    }
}

/// The generic resources that a node offers or a task was assigned.
#[must_use]
pub fn generic(resources: &[GenericResource]) -> Vec<Generic> {
    List::to_json(resources.to_vec())
}

fn check_task(spec: &TaskSpec) -> Result<(), Error> {
    refuse(&spec.rest, "TaskTemplate", &["PluginSpec", "NetworkAttachmentSpec"])?;
    match spec.runtime.as_str() {
        "" | "container" => Ok(()),
        other => Err(Error::Unsupported(format!(
            "unsupported runtime {other:?}: Shoal runs only containers"
        ))),
    }
}
