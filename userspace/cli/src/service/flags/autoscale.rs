//! The flags that let the leader choose a service's replicas.

use shoal_api::{ScaleTarget, ServiceSpec, autoscale};

use crate::parse;

/// How a service is autoscaled.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Autoscale to keep each task at a target: cpu=70% of its CPU reservation, connections=200
    /// open, or rate=500/s of new connections. Repeatable; none turns autoscaling off.
    #[arg(long, value_name = "TARGET", value_parser = targets)]
    scale_on: Vec<Targets>,
    /// Minimum number of tasks of an autoscaled service [default: 1].
    #[arg(long, value_name = "N", value_parser = autoscale::bound)]
    replicas_min: Option<u64>,
    /// Maximum number of tasks of an autoscaled service.
    #[arg(long, value_name = "N", value_parser = autoscale::bound)]
    replicas_max: Option<u64>,
    /// How long the load must stay low before the autoscaler removes tasks [default: 5m].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    scale_down_delay: Option<u64>,
}

/// Empty for `none`.
#[derive(Clone, Debug, PartialEq)]
struct Targets(Vec<ScaleTarget>);

fn targets(text: &str) -> Result<Targets, String> {
    if text == "none" { Ok(Targets(Vec::new())) } else { autoscale::targets(text).map(Targets) }
}

impl Flags {
    /// Writes what was given into a spec.
    ///
    /// # Errors
    /// `none` stands beside other flags.
    pub fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        if *self == Self::default() {
            return Ok(());
        }
        let off = Self { scale_on: vec![Targets(Vec::new())], ..Self::default() };
        if self.scale_on.contains(&off.scale_on[0]) {
            anyhow::ensure!(
                *self == off,
                "--scale-on none cannot be combined with other autoscaling flags"
            );
            spec.autoscale = None;
            return Ok(());
        }
        let policy = spec.autoscale.get_or_insert_default();
        if !self.scale_on.is_empty() {
            policy.targets = self.scale_on.iter().flat_map(|Targets(it)| it).copied().collect();
        }
        policy.min_replicas = self.replicas_min.unwrap_or(policy.min_replicas);
        policy.max_replicas = self.replicas_max.unwrap_or(policy.max_replicas);
        policy.scale_down_delay_ns = self.scale_down_delay.or(policy.scale_down_delay_ns);
        Ok(())
    }
}
