//! What a service's tasks are like: `TaskTemplate`.

use shoal_api as cluster;
use shoal_api::generic_resource::Value as Of;
use shoal_api::{GenericResource, RestartCondition};

use super::container::ContainerSpec;
use super::{Texts, Words, non_default, refuse};
use crate::error::Error;
use crate::object::object;

const CONDITION: Words<RestartCondition> = Words {
    what: "RestartCondition",
    words: &[
        (RestartCondition::Any, "any"),
        (RestartCondition::OnFailure, "on-failure"),
        (RestartCondition::None, "none"),
    ],
};

object! {
    /// What runs, where, and with what.
    TaskSpec {
        container: Option<ContainerSpec> = "ContainerSpec",
        resources: Option<Resources> = "Resources",
        restart: Option<RestartPolicy> = "RestartPolicy",
        placement: Option<Placement> = "Placement",
        networks: Vec<Attachment> = "Networks",
        log_driver: Option<LogDriver> = "LogDriver",
        force_update: u64 = "ForceUpdate" always,
        runtime: String = "Runtime",
    }

    /// What it may take and what must be free.
    Resources {
        limits: Option<Limits> = "Limits",
        reservations: Option<Reservations> = "Reservations",
        swap: Option<i64> = "SwapBytes",
        swappiness: Option<i64> = "MemorySwappiness",
    }

    /// The most that it gets.
    Limits {
        cpus: u64 = "NanoCPUs",
        memory: u64 = "MemoryBytes",
        pids: u64 = "Pids",
    }

    /// What its node sets aside.
    Reservations {
        cpus: u64 = "NanoCPUs",
        memory: u64 = "MemoryBytes",
        generic: Vec<Generic> = "GenericResources",
    }

    /// One of the two.
    Generic {
        named: Option<Named> = "NamedResourceSpec",
        discrete: Option<Discrete> = "DiscreteResourceSpec",
    }

    /// One thing by its name.
    Named {
        kind: String = "Kind",
        value: String = "Value",
    }

    /// So many of a kind.
    Discrete {
        kind: String = "Kind",
        value: u64 = "Value",
    }

    /// Whether and when an ended task is replaced.
    RestartPolicy {
        condition: String = "Condition",
        delay: Option<u64> = "Delay",
        attempts: Option<u64> = "MaxAttempts",
        window: Option<u64> = "Window",
    }

    /// Which nodes it may go to.
    Placement {
        constraints: Vec<String> = "Constraints",
        preferences: Vec<Preference> = "Preferences",
        max_replicas: u64 = "MaxReplicas",
        platforms: Vec<Platform> = "Platforms",
    }

    /// What tasks are spread over.
    Preference { spread: Option<Spread> = "Spread", }

    /// A label of nodes.
    Spread { over: String = "SpreadDescriptor", }

    /// A kind of machine.
    Platform {
        architecture: String = "Architecture",
        os: String = "OS",
    }

    /// A network and the service's further names there.
    Attachment {
        target: String = "Target",
        aliases: Vec<String> = "Aliases",
    }

    /// Where its output goes.
    LogDriver {
        name: String = "Name",
        options: Texts = "Options",
    }
}

impl TaskSpec {
    /// As Docker shows it.
    pub fn of(spec: &cluster::TaskSpec) -> Self {
        let log_driver = |driver: &cluster::LogDriver| LogDriver {
            name: driver.name.clone(),
            options: driver.options.clone(),
            ..LogDriver::default()
        };
        Self {
            container: spec.container.as_ref().map(ContainerSpec::of),
            // Users' templates look into these, whether there is something or not.
            resources: Some(Resources::of(&spec.resources.clone().unwrap_or_default())),
            restart: spec.restart.as_ref().map(RestartPolicy::of),
            placement: Some(Placement::of(&spec.placement.clone().unwrap_or_default())),
            networks: spec.networks.iter().map(Attachment::of).collect(),
            log_driver: spec.log_driver.as_ref().map(log_driver),
            force_update: spec.force_update,
            runtime: "container".into(),
            ..Self::default()
        }
    }

    /// As the cluster keeps it.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::TaskSpec, Error> {
        refuse(&self.rest, "TaskTemplate", &["PluginSpec", "NetworkAttachmentSpec"])?;
        if !matches!(self.runtime.as_str(), "" | "container") {
            let runtime = self.runtime;
            return Err(Error::missing(format!("Shoal runs containers only, not {runtime:?}")));
        }
        let container =
            self.container.ok_or_else(|| Error::bad("mismatched Runtime and *Spec fields"))?;
        let log_driver = self.log_driver.unwrap_or_default();
        let networks = self.networks.into_iter().map(Attachment::into_cluster);
        Ok(cluster::TaskSpec {
            container: Some(container.into_cluster()?),
            restart: self
                .restart
                .map(RestartPolicy::into_cluster)
                .transpose()?
                .and_then(non_default),
            force_update: self.force_update,
            resources: self
                .resources
                .map(Resources::into_cluster)
                .transpose()?
                .and_then(non_default),
            placement: self.placement.map(Placement::into_cluster).and_then(non_default),
            log_driver: non_default(cluster::LogDriver {
                name: log_driver.name,
                options: log_driver.options,
            }),
            networks: networks.collect::<Result<_, _>>()?,
            ..cluster::TaskSpec::default()
        })
    }
}

impl Attachment {
    fn of(network: &cluster::NetworkAttachmentConfig) -> Self {
        let (target, aliases) = (network.target.clone(), network.aliases.clone());
        Self { target, aliases, ..Self::default() }
    }

    /// As the cluster keeps it; the target may still be a name.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::NetworkAttachmentConfig, Error> {
        refuse(&self.rest, "Networks", &["DriverOpts"])?;
        Ok(cluster::NetworkAttachmentConfig { target: self.target, aliases: self.aliases })
    }
}

impl RestartPolicy {
    fn of(policy: &cluster::RestartPolicy) -> Self {
        Self {
            condition: CONDITION.of(policy.condition()),
            delay: policy.delay_ns,
            attempts: Some(policy.max_attempts),
            window: (policy.window_ns != 0).then_some(policy.window_ns),
            ..Self::default()
        }
    }

    fn into_cluster(self) -> Result<cluster::RestartPolicy, Error> {
        Ok(cluster::RestartPolicy {
            condition: CONDITION.read(&self.condition)?.into(),
            delay_ns: self.delay,
            max_attempts: self.attempts.unwrap_or_default(),
            window_ns: self.window.unwrap_or_default(),
        })
    }
}

impl Placement {
    fn of(placement: &cluster::Placement) -> Self {
        let preference = |it: &cluster::PlacementPreference| {
            let spread = Spread { over: it.spread.clone(), ..Spread::default() };
            Preference { spread: Some(spread), ..Preference::default() }
        };
        let platform = |it: &cluster::Platform| Platform {
            architecture: it.architecture.clone(),
            os: it.os.clone(),
            ..Platform::default()
        };
        Self {
            constraints: placement.constraints.clone(),
            preferences: placement.preferences.iter().map(preference).collect(),
            max_replicas: placement.max_replicas,
            platforms: placement.platforms.iter().map(platform).collect(),
            ..Self::default()
        }
    }

    fn into_cluster(self) -> cluster::Placement {
        let spread =
            |it: Preference| Some(cluster::PlacementPreference { spread: it.spread?.over });
        let platform =
            |it: Platform| cluster::Platform { architecture: it.architecture, os: it.os };
        cluster::Placement {
            constraints: self.constraints,
            preferences: self.preferences.into_iter().filter_map(spread).collect(),
            max_replicas: self.max_replicas,
            platforms: self.platforms.into_iter().map(platform).collect(),
            reschedule_after_ns: None,
        }
    }
}

impl Resources {
    fn of(resources: &cluster::ResourceRequirements) -> Self {
        let limits = resources.limits.unwrap_or_default();
        let reservations = resources.reservations.clone().unwrap_or_default();
        Self {
            limits: Some(Limits {
                cpus: limits.nano_cpus,
                memory: limits.memory_bytes,
                pids: limits.pids,
                ..Limits::default()
            }),
            reservations: Some(Reservations {
                cpus: reservations.nano_cpus,
                memory: reservations.memory_bytes,
                generic: generic(&reservations.generic),
                ..Reservations::default()
            }),
            swap: resources.swap_bytes,
            swappiness: resources.memory_swappiness,
            ..Self::default()
        }
    }

    fn into_cluster(self) -> Result<cluster::ResourceRequirements, Error> {
        let limits = self.limits.unwrap_or_default();
        let reservations = self.reservations.unwrap_or_default();
        let generic = reservations.generic.into_iter().map(Generic::into_cluster);
        Ok(cluster::ResourceRequirements {
            limits: non_default(cluster::ResourceLimits {
                nano_cpus: limits.cpus,
                memory_bytes: limits.memory,
                pids: limits.pids,
            }),
            reservations: non_default(cluster::ResourceReservations {
                nano_cpus: reservations.cpus,
                memory_bytes: reservations.memory,
                generic: generic.collect::<Result<_, _>>()?,
            }),
            swap_bytes: self.swap,
            memory_swappiness: self.swappiness,
        })
    }
}

/// Named and discrete ones, as a node has them or a service asks for them.
pub fn generic(resources: &[GenericResource]) -> Vec<Generic> {
    let generic = |resource: &GenericResource| {
        let kind = resource.kind.clone();
        match &resource.value {
            Some(Of::Named(value)) => {
                let named = Named { kind, value: value.clone(), ..Named::default() };
                Generic { named: Some(named), ..Generic::default() }
            }
            Some(Of::Discrete(value)) => {
                let discrete = Discrete { kind, value: *value, ..Discrete::default() };
                Generic { discrete: Some(discrete), ..Generic::default() }
            }
            None => Generic::default(),
        }
    };
    resources.iter().map(generic).collect()
}

impl Generic {
    fn into_cluster(self) -> Result<GenericResource, Error> {
        let (kind, value) = match (self.named, self.discrete) {
            (Some(named), None) => (named.kind, Of::Named(named.value)),
            (None, Some(discrete)) => (discrete.kind, Of::Discrete(discrete.value)),
            _ => return Err(Error::bad("a generic resource is either named or discrete")),
        };
        Ok(GenericResource { kind, value: Some(value) })
    }
}
