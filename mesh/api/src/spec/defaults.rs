//! Docker's defaults for what a service's spec leaves unset.
//!
//! Specs are stored as the user gave them. Code that acts on a spec reads it through these
//! functions, and code that shows one fills it in with [`ServiceSpec::with_defaults`].
//!
//! Source: `SwarmKit`, api/defaults/service.go.

use std::time::Duration;

use crate::duration::{RESTART_DELAY, STOP_GRACE_PERIOD};
use crate::{
    Mount, Placement, PortConfig, PublishMode, ResourceReservations, RestartPolicy, Service,
    ServiceMode, ServiceSpec, TaskSpec, UpdateConfig,
};

/// Slots that an update replaces at a time if the spec does not say.
pub const UPDATE_PARALLELISM: u64 = 1;
/// How long an update watches a new task for failure if the spec does not say.
pub const UPDATE_MONITOR: Duration = Duration::from_secs(5);
/// Permissions of a tmpfs if the mount does not say: everybody may write, as in /tmp.
pub const TMPFS_MODE: u32 = 0o1777;

impl UpdateConfig {
    /// Slots that an update may replace at a time; [`u64::MAX`] if there is no limit.
    #[must_use]
    pub fn slots_at_once(&self) -> u64 {
        match self.parallelism {
            None => UPDATE_PARALLELISM,
            Some(0) => u64::MAX,
            Some(slots) => slots,
        }
    }

    /// How long a new task must run before an update goes on to the next slot.
    #[must_use]
    pub fn delay(&self) -> Duration {
        Duration::from_nanos(self.delay_ns)
    }

    /// How long an update watches a new task for failure.
    #[must_use]
    pub fn monitor(&self) -> Duration {
        self.monitor_ns.map_or(UPDATE_MONITOR, Duration::from_nanos)
    }

    fn with_defaults(mut self) -> Self {
        self.parallelism.get_or_insert(UPDATE_PARALLELISM);
        self.monitor_ns.get_or_insert_with(|| nanos(UPDATE_MONITOR));
        self
    }
}

impl RestartPolicy {
    /// The time within which restarts are counted; `None` if all count.
    #[must_use]
    pub fn window(&self) -> Option<Duration> {
        self.window_ns.filter(|window_ns| *window_ns != 0).map(Duration::from_nanos)
    }

    /// How often a task may be restarted within the window; `None` if there is no limit.
    #[must_use]
    pub fn attempts(&self) -> Option<u64> {
        (self.max_attempts != 0).then_some(self.max_attempts)
    }
}

impl Mount {
    /// Permissions of a tmpfs.
    #[must_use]
    pub fn tmpfs_bits(&self) -> u32 {
        self.tmpfs_mode.unwrap_or(TMPFS_MODE)
    }

    /// Returns the options of a tmpfs other than its size and mode, as mount(8) spells them.
    #[must_use]
    pub fn tmpfs_options(&self) -> Vec<String> {
        let ids = [("uid", self.tmpfs_uid), ("gid", self.tmpfs_gid)].into_iter();
        let ids = ids.filter(|(_, id)| *id != 0).map(|(name, id)| format!("{name}={id}"));
        self.tmpfs_exec.then(|| "exec".to_owned()).into_iter().chain(ids).collect()
    }

    /// Sets one of the [`tmpfs_options`](Self::tmpfs_options), or `noexec`.
    ///
    /// # Errors
    /// The option is unknown, or an id is not a number.
    pub fn set_tmpfs_option(&mut self, option: &str) -> Result<(), String> {
        let number = |id: &str| id.parse().map_err(|_| format!("'{option}' needs a numeric id"));
        match option.split_once('=') {
            None if matches!(option, "exec" | "noexec") => self.tmpfs_exec = option == "exec",
            Some(("uid", id)) => self.tmpfs_uid = number(id)?,
            Some(("gid", id)) => self.tmpfs_gid = number(id)?,
            _ => {
                return Err(format!(
                    "'{option}' is not a tmpfs option: a tmpfs has size, mode, exec, uid and gid"
                ));
            }
        }
        Ok(())
    }
}

impl PortConfig {
    /// Whether the port is published in host mode: only the task's own node answers on it.
    #[must_use]
    pub fn is_host(&self) -> bool {
        self.publish_mode() == PublishMode::Host
    }
}

impl ServiceMode {
    /// Whether its tasks run to completion instead of for ever.
    #[must_use]
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }

    /// Whether there is one task per node, so that replicas mean nothing.
    #[must_use]
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }
}

impl TaskSpec {
    /// The spec without what clients send though it says nothing, for comparing.
    #[must_use]
    pub fn normalized(mut self) -> Self {
        if let Some(container) = &mut self.container {
            drop_default(&mut container.dns);
            drop_default(&mut container.healthcheck);
            container.privileges.take_if(|privileges| privileges.is_default());
            for mount in &mut container.mounts {
                drop_default(&mut mount.propagation);
                mount.notation = None;
            }
        }
        if let Some(resources) = &mut self.resources {
            drop_default(&mut resources.limits);
            drop_default(&mut resources.reservations);
        }
        if let Some(restart) = &mut self.restart {
            drop_default(&mut restart.window_ns);
        }
        drop_default(&mut self.resources);
        drop_default(&mut self.log_driver);
        self
    }

    /// The restart policy: whether and when an ended task is replaced.
    #[must_use]
    pub fn restart_policy(&self) -> RestartPolicy {
        self.restart.unwrap_or_default()
    }

    /// Resources that must be free on a node, if the task reserves any.
    #[must_use]
    pub fn reservations(&self) -> Option<&ResourceReservations> {
        self.resources.as_ref()?.reservations.as_ref()
    }
}

impl ServiceSpec {
    /// The restart policy of its tasks.
    #[must_use]
    pub fn restart_policy(&self) -> RestartPolicy {
        self.task.as_deref().map(TaskSpec::restart_policy).unwrap_or_default()
    }

    /// Which nodes the tasks may be placed on, if that is restricted.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.task.as_ref()?.placement.as_ref()
    }

    /// The placement constraints, as text. All must hold.
    #[must_use]
    pub fn constraints(&self) -> &[String] {
        self.placement().map_or(&[], |placement| &placement.constraints)
    }

    /// The ports that the user wants to publish. A published port may be 0, to have one chosen.
    #[must_use]
    pub fn ports(&self) -> &[PortConfig] {
        self.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)
    }

    /// How an update replaces tasks.
    #[must_use]
    pub fn update_config(&self) -> UpdateConfig {
        self.update.unwrap_or_default()
    }

    /// How a rollback to this spec replaces tasks.
    #[must_use]
    pub fn rollback_config(&self) -> UpdateConfig {
        self.rollback.unwrap_or_default()
    }

    /// Tasks of a replicated job that may run at a time: all, unless the spec says less. 0 means no
    /// limit, too, since otherwise the job would never run.
    #[must_use]
    pub fn tasks_at_once(&self) -> u64 {
        self.max_concurrent.filter(|most| *most != 0).unwrap_or(self.replicas)
    }

    /// The spec with Docker's defaults filled in, for showing. Jobs get no update config.
    #[must_use]
    pub fn with_defaults(mut self) -> Self {
        let job = self.mode().is_job();
        if let Some(task) = &mut self.task {
            if let Some(container) = &mut task.container {
                container.stop_grace_period_ns.get_or_insert_with(|| nanos(STOP_GRACE_PERIOD));
                container.dns.get_or_insert_default();
            }
            let resources = task.resources.get_or_insert_default();
            resources.limits.get_or_insert_default();
            resources.reservations.get_or_insert_default();
            task.placement.get_or_insert_default();
            task.restart
                .get_or_insert_default()
                .delay_ns
                .get_or_insert_with(|| nanos(RESTART_DELAY));
        }
        if self.mode() == ServiceMode::ReplicatedJob {
            self.max_concurrent = Some(self.tasks_at_once());
        }
        if !job {
            self.update = Some(self.update_config().with_defaults());
            self.rollback = Some(self.rollback_config().with_defaults());
        }
        self
    }
}

impl Service {
    /// The service's mode.
    #[must_use]
    pub fn mode(&self) -> ServiceMode {
        self.spec.as_ref().map_or(ServiceMode::Replicated, ServiceSpec::mode)
    }

    /// The restart policy in the service's present spec.
    #[must_use]
    pub fn restart_policy(&self) -> RestartPolicy {
        self.spec.as_ref().map(ServiceSpec::restart_policy).unwrap_or_default()
    }

    /// The placement constraints in the service's present spec. All must hold.
    #[must_use]
    pub fn constraints(&self) -> &[String] {
        self.spec.as_ref().map_or(&[], ServiceSpec::constraints)
    }

    /// Slots that a replicated service or job should have; 0 for global modes.
    #[must_use]
    pub fn replicas(&self) -> u64 {
        let spec = self.spec.as_ref().filter(|spec| !spec.mode().is_global());
        spec.map_or(0, |spec| spec.replicas)
    }

    /// Number of the job's present run; 0 if the service is no job.
    #[must_use]
    pub fn job_iteration(&self) -> u64 {
        self.job_status.map_or(0, |job| job.iteration)
    }
}

fn drop_default<T: Default + PartialEq>(field: &mut Option<T>) {
    field.take_if(|value| *value == T::default());
}

/// For defaults only, all of which fit in 584 years.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).expect("a default is seconds long")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContainerSpec, RestartCondition};

    fn with_task(mode: ServiceMode) -> ServiceSpec {
        let container = Some(ContainerSpec::default());
        let task = Some(TaskSpec { container, ..TaskSpec::default() }.into());
        ServiceSpec { task, mode: mode.into(), replicas: 3, ..ServiceSpec::default() }
    }

    #[test]
    fn what_is_unset_has_dockers_defaults() {
        let spec = with_task(ServiceMode::Replicated);
        let (update, restart) = (spec.update_config(), spec.restart_policy());
        assert_eq!((update.slots_at_once(), update.monitor()), (1, Duration::from_secs(5)));
        assert_eq!(update.delay(), Duration::ZERO);
        assert_eq!(restart.condition(), RestartCondition::Any);
        assert_eq!((restart.attempts(), restart.window()), (None, None));
        assert_eq!(restart.delay(), Duration::from_secs(5));
        assert_eq!(Mount::default().tmpfs_bits(), 0o1777);
    }

    #[test]
    fn a_zero_that_was_meant_is_not_a_default() {
        let update =
            UpdateConfig { parallelism: Some(0), monitor_ns: Some(0), ..Default::default() };
        assert_eq!((update.slots_at_once(), update.monitor()), (u64::MAX, Duration::ZERO));
        let restart = RestartPolicy { delay_ns: Some(0), ..RestartPolicy::default() };
        assert_eq!(restart.delay(), Duration::ZERO);
    }

    #[test]
    fn a_job_runs_all_at_once_unless_told_otherwise() {
        let mut spec = with_task(ServiceMode::ReplicatedJob);
        assert_eq!(spec.tasks_at_once(), 3);
        spec.max_concurrent = Some(0);
        assert_eq!(spec.tasks_at_once(), 3);
        spec.max_concurrent = Some(2);
        assert_eq!(spec.tasks_at_once(), 2);
    }

    #[test]
    fn a_shown_spec_says_what_holds_and_means_the_same() {
        let spec = with_task(ServiceMode::Replicated);
        let shown = spec.clone().with_defaults();
        let task = shown.task.clone().unwrap().into_inner();
        assert_eq!(task.container.unwrap().stop_grace_period_ns, Some(10_000_000_000));
        assert_eq!(task.restart.unwrap().delay_ns, Some(5_000_000_000));
        let update = shown.update.unwrap();
        assert_eq!((update.parallelism, update.monitor_ns), (Some(1), Some(5_000_000_000)));
        assert_eq!(shown.rollback, shown.update);
        assert_eq!(shown.clone().with_defaults(), shown);
        assert_eq!(shown.update_config().slots_at_once(), spec.update_config().slots_at_once());
    }

    #[test]
    fn a_shown_job_has_no_update_config() {
        let shown = with_task(ServiceMode::ReplicatedJob).with_defaults();
        assert_eq!((shown.update, shown.rollback, shown.max_concurrent), (None, None, Some(3)));
    }
}
