//! The flags of a service's load-balancing policy.

use shoal_api::{ServiceSpec, access_log, balancing, external};

/// `--prefer`, `--slow-start`, `--canary` and their like.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// How long a client keeps its task after its last new connection, with `--affinity client-ip`
    /// [default: 3h].
    #[arg(long, value_name = "DURATION", value_parser = balancing::affinity_timeout)]
    affinity_timeout: Option<u64>,
    /// Send connections to tasks on the same node, or on nodes with the same label, unless that
    /// overloads them: node, node.labels.KEY, or none [default: none].
    #[arg(long, value_name = "LOCALITY", value_parser = balancing::prefer)]
    prefer: Option<String>,
    /// Ramp-up period until a new task gets its full share of connections, or none [default: none].
    #[arg(long, value_name = "DURATION", value_parser = balancing::slow_start)]
    slow_start: Option<u64>,
    /// Give this and later updates only a share of new connections, such as 5%, until `service
    /// promote`; or none [default: none].
    #[arg(long, value_name = "PERCENT", value_parser = balancing::canary)]
    canary: Option<u32>,
    /// Roll a canary back if it refuses or resets more than this share of its connections, such as
    /// 1%; or none [default: none].
    #[arg(long, value_name = "PERCENT", value_parser = max_failures)]
    canary_max_failures: Option<MaxFailures>,
    /// Send no new connections to tasks that perform much worse than the others: on or off
    /// [default: on].
    #[arg(long = "outlier-ejection", value_name = "MODE", value_parser = balancing::is_off)]
    no_outlier_ejection: Option<bool>,
    /// What happens to the open connections of an external backend that fails its readiness check:
    /// keep or reset [default: keep].
    #[arg(long = "on-unready", value_name = "ACTION", value_parser = external::resets)]
    resets_unready: Option<bool>,
    /// Log each flow to an external backend: journald, syslog, a syslog server such as
    /// `udp://HOST:514`, or none [default: none].
    #[arg(long, value_name = "DESTINATION", value_parser = access_log::destination)]
    access_log: Option<String>,
    /// How new connections choose a task: hash, or connections for the tasks that have the fewest
    /// open ones [default: hash].
    #[arg(long = "balance", value_name = "METHOD", value_parser = balancing::is_by_connections)]
    by_connections: Option<bool>,
}

/// `None` stands for no limit.
#[derive(Clone, Copy, Debug, PartialEq)]
struct MaxFailures(Option<u32>);

fn max_failures(text: &str) -> Result<MaxFailures, String> {
    balancing::max_failures(text).map(MaxFailures)
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, spec: &mut ServiceSpec) {
        spec.edit_balancing(|policy| {
            policy.affinity_timeout_ns =
                self.affinity_timeout.unwrap_or(policy.affinity_timeout_ns);
            policy.slow_start_ns = self.slow_start.unwrap_or(policy.slow_start_ns);
            policy.canary = self.canary.unwrap_or(policy.canary);
            policy.no_outlier_ejection =
                self.no_outlier_ejection.unwrap_or(policy.no_outlier_ejection);
            policy.resets_unready = self.resets_unready.unwrap_or(policy.resets_unready);
            policy.by_connections = self.by_connections.unwrap_or(policy.by_connections);
            if let Some(destination) = &self.access_log {
                policy.access_log.clone_from(destination);
            }
            if let Some(prefer) = &self.prefer {
                policy.prefer.clone_from(prefer);
            }
            if let Some(MaxFailures(share)) = self.canary_max_failures {
                policy.canary_max_failures = share;
            }
        });
    }
}
