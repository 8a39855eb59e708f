//! A service's spec, and how its tasks are replaced.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shoal_api as cluster;
use shoal_api::{FailureAction, ServiceMode, UpdateOrder};

use super::endpoint::EndpointSpec;
use super::task::{Attachment, TaskSpec};
use super::{Texts, Words, non_default, unless};
use crate::error::Error;
use crate::object::{IsSet, object};

const ACTION: Words<FailureAction> = Words {
    what: "failure action",
    words: &[
        (FailureAction::Pause, "pause"),
        (FailureAction::Continue, "continue"),
        (FailureAction::Rollback, "rollback"),
    ],
};

const ORDER: Words<UpdateOrder> = Words {
    what: "update order",
    words: &[(UpdateOrder::StopFirst, "stop-first"), (UpdateOrder::StartFirst, "start-first")],
};

object! {
    /// What a user wants of a service.
    ServiceSpec {
        name: String = "Name",
        labels: Texts = "Labels" always,
        task: TaskSpec = "TaskTemplate",
        mode: Mode = "Mode",
        update: Option<UpdateConfig> = "UpdateConfig",
        rollback: Option<UpdateConfig> = "RollbackConfig",
        /// Where clients said them before API 1.25.
        networks: Vec<Attachment> = "Networks",
        endpoint: Option<EndpointSpec> = "EndpointSpec",
    }

    /// One of the four.
    Mode {
        replicated: Option<Replicated> = "Replicated",
        global: Option<Nothing> = "Global",
        replicated_job: Option<ReplicatedJob> = "ReplicatedJob",
        global_job: Option<Nothing> = "GlobalJob",
    }

    /// So many tasks.
    Replicated { replicas: Option<u64> = "Replicas", }

    /// So many tasks that end.
    ReplicatedJob {
        at_once: Option<u64> = "MaxConcurrent",
        completions: Option<u64> = "TotalCompletions",
    }

    /// The mode alone says all.
    Nothing {}

    /// How tasks are replaced by ones of a newer spec.
    UpdateConfig {
        parallelism: u64 = "Parallelism" always,
        delay: u64 = "Delay",
        action: String = "FailureAction",
        monitor: u64 = "Monitor",
        ratio: Ratio = "MaxFailureRatio" always,
        order: String = "Order" always,
    }
}

/// A part of one; a whole number is shown as such, as Go does.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Ratio(f64);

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

impl ServiceSpec {
    /// As Docker shows it.
    pub fn of(spec: &cluster::ServiceSpec) -> Self {
        let endpoint = spec.endpoint.clone().unwrap_or_default();
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            task: spec.task.as_deref().map(TaskSpec::of).unwrap_or_default(),
            mode: Mode::of(spec),
            update: spec.update.as_ref().map(UpdateConfig::of),
            rollback: spec.rollback.as_ref().map(UpdateConfig::of),
            endpoint: Some(EndpointSpec::of(&endpoint)),
            ..Self::default()
        }
    }

    /// As the cluster keeps it; networks may still be names.
    ///
    /// * `stored` - what an update replaces.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(
        self,
        stored: Option<&cluster::ServiceSpec>,
    ) -> Result<cluster::ServiceSpec, Error> {
        let mut task = self.task.into_cluster()?;
        if task.networks.is_empty() {
            let networks = self.networks.into_iter().map(Attachment::into_cluster);
            task.networks = networks.collect::<Result<_, _>>()?;
        }
        let update =
            |config: Option<UpdateConfig>| config.map(UpdateConfig::into_cluster).transpose();
        // A missing one keeps Shoal's own fields, as an empty one does.
        let endpoint = self.endpoint.unwrap_or_default();
        let mut spec = cluster::ServiceSpec {
            name: self.name,
            labels: self.labels,
            task: Some(task.into()),
            update: update(self.update)?,
            rollback: update(self.rollback)?,
            endpoint: endpoint.into_cluster(stored.and_then(|stored| stored.endpoint.as_ref()))?,
            ..cluster::ServiceSpec::default()
        };
        self.mode.apply(&mut spec)?;
        // Docker's clients set it by a label.
        spec.set_reschedule_after_ns(stored.and_then(cluster::ServiceSpec::reschedule_after_ns));
        Ok(spec)
    }
}

impl Mode {
    fn of(spec: &cluster::ServiceSpec) -> Self {
        let mut mode = Self::default();
        match spec.mode() {
            ServiceMode::Replicated => {
                let replicas = Some(spec.replicas);
                mode.replicated = Some(Replicated { replicas, ..Replicated::default() });
            }
            ServiceMode::Global => mode.global = Some(Nothing::default()),
            ServiceMode::ReplicatedJob => {
                mode.replicated_job = Some(ReplicatedJob {
                    at_once: Some(spec.tasks_at_once()),
                    completions: Some(spec.replicas),
                    ..ReplicatedJob::default()
                });
            }
            ServiceMode::GlobalJob => mode.global_job = Some(Nothing::default()),
        }
        mode
    }

    fn apply(self, spec: &mut cluster::ServiceSpec) -> Result<(), Error> {
        let (mode, replicas) =
            match (self.replicated, self.global, self.replicated_job, self.global_job) {
                (None, None, None, None) => (ServiceMode::Replicated, 1),
                (Some(it), None, None, None) => (ServiceMode::Replicated, it.replicas.unwrap_or(1)),
                (None, Some(_), None, None) => (ServiceMode::Global, 0),
                (None, None, Some(job), None) => {
                    spec.max_concurrent = job.at_once;
                    (ServiceMode::ReplicatedJob, job.completions.or(job.at_once).unwrap_or(1))
                }
                (None, None, None, Some(_)) => (ServiceMode::GlobalJob, 0),
                _ => return Err(Error::bad("must specify only one service mode")),
            };
        spec.mode = mode.into();
        spec.replicas = replicas;
        Ok(())
    }
}

impl UpdateConfig {
    fn of(config: &cluster::UpdateConfig) -> Self {
        Self {
            parallelism: config.parallelism.unwrap_or(cluster::defaults::UPDATE_PARALLELISM),
            delay: config.delay_ns,
            action: ACTION.of(config.failure_action()),
            monitor: config.monitor_ns.unwrap_or_default(),
            ratio: Ratio(config.max_failure_ratio),
            order: ORDER.of(config.order()),
            ..Self::default()
        }
    }

    fn into_cluster(self) -> Result<cluster::UpdateConfig, Error> {
        Ok(cluster::UpdateConfig {
            parallelism: unless(self.parallelism, cluster::defaults::UPDATE_PARALLELISM),
            delay_ns: self.delay,
            failure_action: ACTION.read(&self.action)?.into(),
            monitor_ns: non_default(self.monitor),
            max_failure_ratio: self.ratio.0,
            order: ORDER.read(&self.order)?.into(),
        })
    }
}

#[cfg(test)]
mod tests;
