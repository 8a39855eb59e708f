//! Flags for health checks.

use shoal_api::{ContainerSpec, HealthConfig};

use crate::parse;

/// The health check of a task.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Health check command, run by a shell inside the task; exit status 0 means healthy.
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true)]
    health_cmd: Option<String>,
    /// Interval between health checks [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    health_interval: Option<u64>,
    /// Timeout of one health check [default: 30s].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    health_timeout: Option<u64>,
    /// Consecutive failures after which a task is unhealthy and is replaced [default: 3].
    #[arg(long, value_name = "N")]
    health_retries: Option<u64>,
    /// Start period in which failed health checks do not count.
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    health_start_period: Option<u64>,
    /// Maximum interval between health checks until the first one succeeds [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    health_start_interval: Option<u64>,
    /// Disable health checks, including the image's.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    no_healthcheck: Option<bool>,
}

/// What the image's own check is switched off by.
const NONE: &str = "NONE";

impl Flags {
    /// Writes what was given into a spec.
    ///
    /// # Errors
    /// A check beside none, in Docker's words.
    pub fn apply(&self, spec: &mut ContainerSpec) -> anyhow::Result<()> {
        let settings = Self { no_healthcheck: None, ..self.clone() };
        let has_settings = settings != Self::default();
        if self.no_healthcheck == Some(true) {
            anyhow::ensure!(!has_settings, "--no-healthcheck conflicts with --health-* options");
            spec.healthcheck = Some(HealthConfig { test: vec![NONE.into()], ..Default::default() });
            return Ok(());
        }
        if !has_settings {
            return Ok(());
        }
        let config = spec.healthcheck.get_or_insert_default();
        // Who says how often wants a check again.
        if config.test == [NONE] {
            config.test.clear();
        }
        match self.health_cmd.as_deref() {
            Some("") => config.test.clear(),
            Some(command) => config.test = vec!["CMD-SHELL".into(), command.into()],
            None => {}
        }
        let set = |given: Option<u64>, to: &mut u64| *to = given.unwrap_or(*to);
        set(self.health_interval, &mut config.interval_ns);
        set(self.health_timeout, &mut config.timeout_ns);
        set(self.health_retries, &mut config.retries);
        set(self.health_start_period, &mut config.start_period_ns);
        set(self.health_start_interval, &mut config.start_interval_ns);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_given_changes_and_a_check_that_was_off_is_on_again() {
        let mut spec = ContainerSpec::default();
        Flags::default().apply(&mut spec).unwrap();
        assert_eq!(spec.healthcheck, None);
        let off = Flags { no_healthcheck: Some(true), ..Flags::default() };
        off.apply(&mut spec).unwrap();
        assert_eq!(spec.healthcheck.clone().unwrap().test, ["NONE"]);
        let often = Flags { health_interval: Some(5), ..Flags::default() };
        often.apply(&mut spec).unwrap();
        let command = Flags { health_cmd: Some("ask -f".into()), ..Flags::default() };
        command.apply(&mut spec).unwrap();
        let config = spec.healthcheck.clone().unwrap();
        assert_eq!(
            (config.test, config.interval_ns),
            (vec!["CMD-SHELL".into(), "ask -f".into()], 5)
        );
        let both = Flags { no_healthcheck: Some(true), ..command };
        let error = both.apply(&mut spec).unwrap_err().to_string();
        assert_eq!(error, "--no-healthcheck conflicts with --health-* options");
    }
}
