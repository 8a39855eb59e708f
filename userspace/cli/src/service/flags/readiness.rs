//! The flags of a service's readiness check.

use shoal_api::{ReadinessCheck, ServiceSpec, readiness};

/// `--ready` and its options.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Send traffic only to tasks that pass this readiness check, which never stops a task: tcp,
    /// tcp:PORT, http:PORT/PATH, https:PORT/PATH, grpc:PORT[/SERVICE], grpcs:PORT[/SERVICE],
    /// dns:PORT[/NAME], udp:PORT[/PAYLOAD], or none [default: none; tcp for external backends].
    #[arg(long, value_name = "CHECK", value_parser = readiness::probe)]
    ready: Option<String>,
    /// Host header and TLS server name of the readiness check, or none [default: localhost; an
    /// external backend's name or address].
    #[arg(long, value_name = "HOST", value_parser = readiness::host)]
    ready_host: Option<String>,
    /// HTTP statuses that pass the readiness check, such as 200 or 200-299,401 [default: 200-399].
    #[arg(long, value_name = "STATUSES", value_parser = readiness::statuses)]
    ready_status: Option<String>,
    /// Time between readiness checks [default: 1s; 500ms for external backends].
    #[arg(long, value_name = "DURATION", value_parser = readiness::period)]
    ready_interval: Option<u64>,
    /// Timeout of one readiness check [default: 1s; 500ms for external backends].
    #[arg(long, value_name = "DURATION", value_parser = readiness::period)]
    ready_timeout: Option<u64>,
    /// Consecutive failures that make a task not ready [default: 2].
    #[arg(long, value_name = "COUNT", value_parser = readiness::threshold)]
    ready_failures: Option<u32>,
    /// Consecutive successes that make it ready again [default: 2].
    #[arg(long, value_name = "COUNT", value_parser = readiness::threshold)]
    ready_successes: Option<u32>,
    /// How long a new task may fail its readiness check before its update fails [default: 1m].
    #[arg(long, value_name = "DURATION", value_parser = readiness::period)]
    ready_start_period: Option<u64>,
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        spec.edit_readiness(|check| {
            match self.ready.as_deref() {
                Some("") => *check = ReadinessCheck::default(),
                Some(probe) => probe.clone_into(&mut check.probe),
                None => {}
            }
            if let Some(host) = &self.ready_host {
                check.host.clone_from(host);
            }
            if let Some(statuses) = &self.ready_status {
                check.statuses.clone_from(statuses);
            }
            check.interval_ns = self.ready_interval.unwrap_or(check.interval_ns);
            check.timeout_ns = self.ready_timeout.unwrap_or(check.timeout_ns);
            check.failures = self.ready_failures.unwrap_or(check.failures);
            check.successes = self.ready_successes.unwrap_or(check.successes);
            check.start_period_ns = self.ready_start_period.unwrap_or(check.start_period_ns);
        });
    }
}
