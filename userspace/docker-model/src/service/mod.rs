//! The spec of a service, with its mode and its update and rollback policies.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_api as cluster;
use shoal_api::defaults::UPDATE_PARALLELISM;
use shoal_api::{FailureAction, ServiceMode, UpdateOrder};

use crate::convert::{Adapter as _, List, non_default, unless};
use crate::endpoint::EndpointSpec;
use crate::task::{Attachment, TaskSpec};
use crate::{Error, IsSet, Rest, Texts, object};

object! {
    /// The desired state of a service.
    ServiceSpec {
        name: String = "Name",
        labels: Texts = "Labels" always,
        task: TaskSpec = "TaskTemplate",
        mode: Mode = "Mode",
        update: Option<UpdateConfig> = "UpdateConfig",
        rollback: Option<UpdateConfig> = "RollbackConfig",
        /// Clients before API 1.25 send them here, not in the task template.
        networks: Vec<Attachment> = "Networks",
        endpoint: Option<EndpointSpec> = "EndpointSpec",
    }

    /// The mode; at most one of the fields is set.
    Mode {
        replicated: Option<Replicated> = "Replicated",
        global: Option<Empty> = "Global",
        replicated_job: Option<ReplicatedJob> = "ReplicatedJob",
        global_job: Option<Empty> = "GlobalJob",
    }

    /// A number of tasks.
    Replicated { replicas: Option<u64> = "Replicas", }

    /// A number of tasks that run to completion.
    ReplicatedJob {
        at_once: Option<u64> = "MaxConcurrent",
        completions: Option<u64> = "TotalCompletions",
    }

    /// A mode without settings.
    Empty {}

    /// How tasks are replaced by ones of a newer spec.
    UpdateConfig {
        parallelism: u64 = "Parallelism" always,
        delay_ns: u64 = "Delay",
        action: String = "FailureAction",
        monitor_ns: u64 = "Monitor",
        ratio: Ratio = "MaxFailureRatio" always,
        order: String = "Order" always,
    }
}

/// A fraction. As in Go, 0 and 1 are written without a decimal point.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Ratio(pub f64);

impl Serialize for Ratio {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            0.0 => serializer.serialize_u64(0),
            1.0 => serializer.serialize_u64(1),
            part => serializer.serialize_f64(part),
        }
    }
}

impl<'de> Deserialize<'de> for Ratio {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        f64::deserialize(deserializer).map(Self)
    }
}

impl IsSet for Ratio {
    fn is_set(&self) -> bool {
        self.0 != 0.0
    }
}

impl From<cluster::ServiceSpec> for ServiceSpec {
    fn from(spec: cluster::ServiceSpec) -> Self {
        let mode = Mode::of(&spec);
        let cluster::ServiceSpec {
            name,
            labels,
            task,
            endpoint,
            update,
            rollback,
            mode: _,
            replicas: _,
            max_concurrent: _,
            // Shown in the job's status, so that the spec comes back as it was sent.
            schedule: _,
            // Docker's clients set it by labels.
            autoscale: _,
            balancing: _,
            policy: _,
        } = spec;
        Self {
            name,
            labels,
            task: task.map(|task| task.into_inner().into()).unwrap_or_default(),
            mode,
            update: update.map(UpdateConfig::of),
            rollback: rollback.map(UpdateConfig::of),
            networks: Vec::new(),
            endpoint: Some(EndpointSpec::of(endpoint.unwrap_or_default())),
            rest: Rest::new(),
        }
    }
}

impl ServiceSpec {
    /// The spec to store. Its networks may still be names.
    ///
    /// * `stored` - the spec that an update replaces. It supplies Shoal's own options.
    ///
    /// # Errors
    /// The spec is invalid or uses an unsupported feature.
    pub fn into_cluster(
        self,
        stored: Option<&cluster::ServiceSpec>,
    ) -> Result<cluster::ServiceSpec, Error> {
        let Self { name, labels, task, mode, update, rollback, networks, endpoint, rest: _ } = self;
        let has_devices = task.container.as_ref().is_some_and(|it| it.devices.is_some());
        let mut task = cluster::TaskSpec::try_from(task)?;
        let old = stored.and_then(|stored| stored.task.as_ref()?.container.as_ref());
        if let Some((new, old)) = task.container.as_mut().zip(old).filter(|_| !has_devices) {
            new.devices.clone_from(&old.devices);
        }
        task.volume_overlap =
            stored.and_then(|it| it.task.as_ref()).is_some_and(|it| it.volume_overlap);
        if task.networks.is_empty() {
            task.networks = List::to_stored(networks)?;
        }
        let update = update.map(UpdateConfig::into_cluster).transpose()?;
        let rollback = rollback.map(UpdateConfig::into_cluster).transpose()?;
        let stored_endpoint = stored.and_then(|stored| stored.endpoint.as_ref());
        let endpoint = endpoint.unwrap_or_default().into_cluster(stored_endpoint)?;
        let (mode, replicas, max_concurrent) = mode.into_cluster()?;
        let mut spec = cluster::ServiceSpec {
            name,
            labels,
            task: Some(task.into()),
            replicas,
            endpoint: non_default(endpoint),
            mode: mode.into(),
            max_concurrent,
            update,
            rollback,
            schedule: stored.and_then(|stored| stored.schedule.clone()),
            autoscale: stored.and_then(|stored| stored.autoscale.clone()),
            balancing: stored.and_then(|stored| stored.balancing.clone()),
            policy: stored.and_then(|stored| stored.policy.clone()),
        };
        spec.set_reschedule_after_ns(stored.and_then(cluster::ServiceSpec::reschedule_after_ns));
        if let Some(check) = stored.and_then(cluster::ServiceSpec::readiness) {
            spec.edit_readiness(|it| it.clone_from(check));
        }
        Ok(spec)
    }
}

impl Mode {
    fn of(spec: &cluster::ServiceSpec) -> Self {
        let (mut mode, replicas, rest) = (Self::default(), Some(spec.replicas), Rest::new());
        match spec.mode() {
            ServiceMode::Replicated => mode.replicated = Some(Replicated { replicas, rest }),
            ServiceMode::Global => mode.global = Some(Empty { rest }),
            ServiceMode::ReplicatedJob => {
                let at_once = Some(spec.tasks_at_once());
                mode.replicated_job = Some(ReplicatedJob { at_once, completions: replicas, rest });
            }
            ServiceMode::GlobalJob => mode.global_job = Some(Empty { rest }),
        }
        mode
    }

    /// The mode, the replicas, and how many tasks of a job run at a time.
    fn into_cluster(self) -> Result<(ServiceMode, u64, Option<u64>), Error> {
        Ok(match (self.replicated, self.global, self.replicated_job, self.global_job) {
            (None, None, None, None) => (ServiceMode::Replicated, 1, None),
            (Some(it), None, None, None) => {
                (ServiceMode::Replicated, it.replicas.unwrap_or(1), None)
            }
            (None, Some(_), None, None) => (ServiceMode::Global, 0, None),
            (None, None, Some(ReplicatedJob { at_once, completions, rest: _ }), None) => {
                (ServiceMode::ReplicatedJob, completions.or(at_once).unwrap_or(1), at_once)
            }
            (None, None, None, Some(_)) => (ServiceMode::GlobalJob, 0, None),
            _ => return Err(Error::Invalid("must specify only one service mode".into())),
        })
    }
}

impl UpdateConfig {
    fn of(config: cluster::UpdateConfig) -> Self {
        let cluster::UpdateConfig {
            parallelism,
            delay_ns,
            failure_action,
            monitor_ns,
            max_failure_ratio,
            order,
        } = config;
        Self {
            parallelism: parallelism.unwrap_or(UPDATE_PARALLELISM),
            delay_ns,
            action: FailureAction::to_json(failure_action),
            monitor_ns: monitor_ns.unwrap_or_default(),
            ratio: Ratio(max_failure_ratio),
            order: UpdateOrder::to_json(order),
            rest: Rest::new(),
        }
    }

    fn into_cluster(self) -> Result<cluster::UpdateConfig, Error> {
        let Self { parallelism, delay_ns, action, monitor_ns, ratio, order, rest: _ } = self;
        Ok(cluster::UpdateConfig {
            parallelism: unless(parallelism, UPDATE_PARALLELISM),
            delay_ns,
            failure_action: FailureAction::to_stored(action)?,
            monitor_ns: non_default(monitor_ns),
            max_failure_ratio: ratio.0,
            order: UpdateOrder::to_stored(order)?,
        })
    }
}

#[cfg(test)]
mod tests;
