//! The flags that `service create` and `service update` share, and what they make of a spec.
//!
//! A flag that was not given changes nothing, so creating is the change of an empty spec. What can
//! be given several times is in [`lists`]: `--env` of `create` is `--env-add` of `update`. Flags
//! that Docker has and this release has not are in [`later`]: known, and refused with the reason.
//!
//! Source: docker/cli, cli/command/service/{opts,update}.go.

pub mod autoscale;
pub mod backends;
pub mod balancing;
pub mod container;
pub mod health;
pub mod later;
pub mod lists;
pub mod network_policy;
pub mod policies;
pub mod readiness;
pub mod resources;
pub mod schedule;
pub mod security;

use std::time::Duration;

use shoal_api::{
    Affinity, ContainerSpec, EndpointMode, ServiceMode, ServiceSpec, TaskSpec, Words as _,
};
use tokio::time::Instant;

use crate::parse;

/// What `create` and `update` have under one name.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Number of tasks; for a job, the number of completions [default: 1].
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    replicas: Option<u64>,
    /// Maximum number of tasks that a job runs at a time [default: all].
    #[arg(long, value_name = "N")]
    max_concurrent: Option<u64>,
    /// Maximum number of tasks per node; 0 for no limit.
    #[arg(long, value_name = "N")]
    replicas_max_per_node: Option<u64>,
    /// Service discovery mode: vip (virtual IP) or dnsrr (DNS round robin) [default: vip].
    #[arg(long, value_name = "MODE", value_parser = endpoint_mode)]
    endpoint_mode: Option<EndpointMode>,
    /// Session affinity (sticky sessions) on published ports: client-ip, udp-flow or none [default:
    /// none]. UDP flows keep their task anyway; udp-flow extends that to port 53.
    #[arg(long, value_name = "KIND", value_parser = shoal_api::labels::affinity)]
    affinity: Option<Affinity>,
    #[command(flatten)]
    balancing: balancing::Flags,
    #[command(flatten)]
    readiness: readiness::Flags,
    #[command(flatten)]
    network_policy: network_policy::Flags,
    /// Limit new connections and UDP datagrams to published ports, on each node: 5000/s, or none
    /// [default: none].
    #[arg(long, value_name = "RATE", value_parser = shoal_api::rate::parse)]
    limit_rate: Option<u32>,
    /// The same limit for each client, which is an IPv4 address or an IPv6 /64 [default: none].
    #[arg(long, value_name = "RATE", value_parser = shoal_api::rate::parse)]
    limit_client_rate: Option<u32>,
    /// How long a node must be down before its tasks are rescheduled: a duration, never, or
    /// default. The default is 0s, never for a task that is bound to a volume, and 5m for global
    /// services and replicas that share a volume name.
    #[arg(long, value_name = "DURATION", value_parser = reschedule_after)]
    reschedule_after: Option<RescheduleAfter>,
    #[command(flatten)]
    autoscale: autoscale::Flags,
    #[command(flatten)]
    schedule: schedule::Flags,
    #[command(flatten)]
    container: container::Flags,
    #[command(flatten)]
    health: health::Flags,
    #[command(flatten)]
    security: security::Flags,
    #[command(flatten)]
    resources: resources::Flags,
    #[command(flatten)]
    restart: policies::Restart,
    #[command(flatten)]
    update: policies::Update,
    #[command(flatten)]
    rollback: policies::Rollback,
    /// Whether several tasks may write to a bound volume at the same time, with start-first or as
    /// further replicas: allow or deny [default: deny].
    #[arg(long, value_name = "MODE", value_parser = shoal_api::writers::overlap)]
    volume_overlap: Option<bool>,
    /// Logging driver: json-file, local, journald, syslog, none, or any driver of a Docker Engine.
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,
    /// Logging driver option, such as max-size=10m. Repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::option)]
    log_opt: Vec<(String, String)>,
    /// Send the Docker client's registry credentials to the nodes, so that they can pull the image.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    with_registry_auth: Option<bool>,
    /// Do not resolve the image tag to a digest; each node resolves the tag itself.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    no_resolve_image: Option<bool>,
    #[command(flatten)]
    later: later::Flags,
}

/// How a command that changes services waits.
#[derive(clap::Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct Wait {
    /// Exit immediately instead of waiting for the service to converge.
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    pub detach: bool,
    /// Suppress progress output.
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    pub quiet: bool,
    /// Stop waiting after this time and exit with status 1; the change continues.
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    pub timeout: Option<u64>,
}

impl Wait {
    /// From now on.
    pub fn begin(self) -> WaitPolicy {
        let limit = self.timeout.map(Duration::from_nanos);
        let end = limit.and_then(|limit| Some((Instant::now().checked_add(limit)?, limit)));
        WaitPolicy { quiet: self.quiet, end }
    }
}

/// How a command waits, for one service after the other.
#[derive(Clone, Copy, Debug)]
pub struct WaitPolicy {
    /// Print no progress.
    pub quiet: bool,
    /// When it is over, and how long it was.
    end: Option<(Instant, Duration)>,
}

impl WaitPolicy {
    /// Comes when it is over, if ever, with what to say then.
    pub async fn over(self) -> anyhow::Error {
        let Some((end, limit)) = self.end else { return std::future::pending().await };
        tokio::time::sleep_until(end).await;
        anyhow::anyhow!("not converged after {limit:?}; the rollout continues in the background")
    }
}

fn endpoint_mode(word: &str) -> Result<EndpointMode, String> {
    EndpointMode::from_word(word).ok_or_else(|| "use vip or dnsrr".to_owned())
}

/// `None` stands for the default.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RescheduleAfter(Option<u64>);

fn reschedule_after(text: &str) -> Result<RescheduleAfter, String> {
    match text {
        "default" => Ok(RescheduleAfter(None)),
        _ => shoal_api::duration::nanos_or_never(text).map(|after| RescheduleAfter(Some(after))),
    }
}

impl Flags {
    /// Whether nodes get the login for the image's registry.
    pub fn sends_login(&self) -> bool {
        self.with_registry_auth == Some(true)
    }

    /// Whether the image's name is given its digest.
    pub fn pins_image(&self) -> bool {
        self.no_resolve_image != Some(true)
    }

    /// Whether the user said how updates or rollbacks go.
    pub fn has_update_config(&self) -> bool {
        self.update != policies::Update::default() || self.rollback != policies::Rollback::default()
    }

    /// Writes what was given into a spec.
    ///
    /// # Errors
    /// A flag that means nothing in the spec's mode, or without another flag; in Docker's words.
    pub fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        let was_autoscaled = spec.autoscale.is_some();
        self.autoscale.apply(spec)?;
        if let Some(policy) = spec.autoscale.as_ref().filter(|_| was_autoscaled) {
            anyhow::ensure!(self.replicas.is_none(), policy.refusal());
        }
        self.apply_mode(spec)?;
        if let Some(mode) = self.endpoint_mode {
            spec.endpoint.get_or_insert_default().mode = mode.into();
        }
        if let Some(affinity) = self.affinity {
            spec.endpoint.get_or_insert_default().affinity = affinity.into();
        }
        if let Some(rate) = self.limit_rate {
            spec.endpoint.get_or_insert_default().rate_limit = rate;
        }
        if let Some(rate) = self.limit_client_rate {
            spec.endpoint.get_or_insert_default().client_rate_limit = rate;
        }
        if let Some(RescheduleAfter(after)) = self.reschedule_after {
            spec.set_reschedule_after_ns(after);
        }
        self.balancing.apply(spec);
        self.readiness.apply(spec);
        self.network_policy.apply(spec);
        self.schedule.apply(spec);
        self.update.apply(&mut spec.update);
        self.rollback.apply(&mut spec.rollback);
        let task = spec.task.get_or_insert_default();
        task.volume_overlap = self.volume_overlap.unwrap_or(task.volume_overlap);
        self.container.apply(task.container.get_or_insert_default());
        self.health.apply(task.container.get_or_insert_default())?;
        self.security.apply(task.container.get_or_insert_default())?;
        self.resources.apply(task);
        self.restart.apply(task);
        if self.log_driver.is_some() || !self.log_opt.is_empty() {
            let driver = task.log_driver.get_or_insert_default();
            if let Some(name) = &self.log_driver {
                driver.name.clone_from(name);
            }
            driver.options = self.log_opt.iter().cloned().collect();
        }
        Ok(())
    }

    fn apply_mode(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        let mode = spec.mode();
        if let Some(replicas) = self.replicas {
            anyhow::ensure!(
                !mode.is_global(),
                "replicas can only be used with replicated or replicated-job mode"
            );
            spec.replicas = replicas;
        }
        if let Some(most) = self.replicas_max_per_node {
            anyhow::ensure!(
                !mode.is_global() || most == 0,
                "replicas-max-per-node can only be used with replicated or replicated-job mode"
            );
            let task = spec.task.get_or_insert_default();
            task.placement.get_or_insert_default().max_replicas = most;
        }
        if let Some(most) = self.max_concurrent {
            anyhow::ensure!(
                mode == ServiceMode::ReplicatedJob,
                "max-concurrent can only be used with replicated-job mode"
            );
            spec.max_concurrent = Some(most);
        }
        Ok(())
    }
}

/// The container of a spec.
pub fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    task(spec).container.get_or_insert_default()
}

/// The task of a spec.
pub fn task(spec: &mut ServiceSpec) -> &mut TaskSpec {
    spec.task.get_or_insert_default()
}
