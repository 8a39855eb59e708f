//! Readiness checks: their options, and what a task's status says about its traffic.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::balancing::{InvalidBalancing, written};
use crate::external::Location;
use crate::probe::{Probe, Statuses};
use crate::{
    BackendState, ReadinessCheck, RouteBackend, ServiceSpec, Task, TaskCondition, TaskState,
    TaskStatus, duration,
};

const PERIODS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_hours(1);
const THRESHOLDS: RangeInclusive<u32> = 1..=100;

const DEFAULT_PERIOD: Duration = Duration::from_secs(1);
const DEFAULT_START_PERIOD: Duration = Duration::from_mins(1);
const DEFAULT_THRESHOLD: u32 = 2;

/// Reads a probe; empty for `none`.
///
/// # Errors
/// What is wrong with it.
pub fn probe(text: &str) -> Result<String, String> {
    if text == "none" { Ok(String::new()) } else { Ok(text.parse::<Probe>()?.to_string()) }
}

/// Reads the host that a check names; empty for `none`.
///
/// # Errors
/// It is neither a name nor an address.
pub fn host(text: &str) -> Result<String, String> {
    if text == "none" {
        return Ok(String::new());
    }
    let is_address = text.parse::<IpAddr>().is_ok_and(|it| it.is_ipv4())
        || text.parse::<SocketAddr>().is_ok() && !text.contains('%');
    match text.parse() {
        _ if is_address => Ok(text.to_owned()),
        Ok(name @ Location::Name(..)) => Ok(name.to_string()),
        _ => Err("use a host name with an optional port, such as shop.example.com, or none".into()),
    }
}

/// Reads the statuses that pass; empty for `none`.
///
/// # Errors
/// What is wrong with them.
pub fn statuses(text: &str) -> Result<String, String> {
    if text == "none" { Ok(String::new()) } else { Ok(text.parse::<Statuses>()?.to_string()) }
}

/// Reads an interval, a timeout or a start period, in nanoseconds.
///
/// # Errors
/// No duration, or one out of range.
pub fn period(text: &str) -> Result<u64, String> {
    duration::nanos(text).and_then(checked_period)
}

fn checked_period(nanos: u64) -> Result<u64, String> {
    let fits = PERIODS.contains(&Duration::from_nanos(nanos));
    fits.then_some(nanos).ok_or_else(|| "use a duration from 100ms to 1h".to_owned())
}

/// Reads a number of results in a row.
///
/// # Errors
/// No number, or one out of range.
pub fn threshold(text: &str) -> Result<u32, String> {
    checked_threshold(text.parse().unwrap_or(0))
}

fn checked_threshold(count: u32) -> Result<u32, String> {
    let fits = THRESHOLDS.contains(&count);
    fits.then_some(count).ok_or_else(|| "use a number from 1 to 100".to_owned())
}

/// Checks a spec's readiness options.
///
/// # Errors
/// A value out of range, or an option that would have no effect.
pub(crate) fn check(spec: &ServiceSpec) -> Result<(), InvalidBalancing> {
    let Some(check) = spec.readiness() else { return Ok(()) };
    let period = |nanos| (nanos != 0).then(|| checked_period(nanos).map(drop));
    let threshold = |count| (count != 0).then(|| checked_threshold(count).map(drop));
    let text =
        |it: &str, read: fn(&str) -> Result<_, _>| (!it.is_empty()).then(|| read(it).map(drop));
    for (flag, given) in [
        ("--ready-interval", period(check.interval_ns)),
        ("--ready-timeout", period(check.timeout_ns)),
        ("--ready-start-period", period(check.start_period_ns)),
        ("--ready-failures", threshold(check.failures)),
        ("--ready-successes", threshold(check.successes)),
        ("--ready-host", text(&check.host, host)),
        ("--ready-status", text(&check.statuses, statuses)),
    ] {
        let why = match given {
            Some(Err(why)) => why,
            Some(Ok(())) if check.probe.is_empty() => "it has no effect without --ready".to_owned(),
            _ => continue,
        };
        return Err(InvalidBalancing::Value(flag, why));
    }
    let invalid = |why| InvalidBalancing::Value("--ready", why);
    let probe = check.probe.parse::<Probe>().map_err(invalid)?;
    if !check.host.is_empty() && !probe.kind.has_host() {
        return Err(InvalidBalancing::Conflict("--ready-host", "a tcp, dns or udp check"));
    }
    if !check.statuses.is_empty() && !probe.kind.is_http() {
        return Err(InvalidBalancing::Conflict(
            "--ready-status",
            "a check other than http or https",
        ));
    }
    if probe.port_among(spec.ports()).is_none() && !spec.has_only_servers_with_ports() {
        return Err(invalid("the service publishes no TCP port: specify one, as in tcp:80".into()));
    }
    if spec.mode().is_job() {
        return Err(InvalidBalancing::Conflict("--ready", "a job"));
    }
    Ok(())
}

impl ReadinessCheck {
    /// From the start of one probe to the start of the next.
    #[must_use]
    pub fn interval(&self) -> Duration {
        or(self.interval_ns, DEFAULT_PERIOD)
    }

    /// A probe that takes longer has failed.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        or(self.timeout_ns, DEFAULT_PERIOD)
    }

    /// How long a new task may fail before its update has failed.
    #[must_use]
    pub fn start_period(&self) -> Duration {
        or(self.start_period_ns, DEFAULT_START_PERIOD)
    }

    /// The results in a row that make a task ready, or not ready.
    #[must_use]
    pub fn threshold(&self, is_success: bool) -> u32 {
        match if is_success { self.successes } else { self.failures } {
            0 => DEFAULT_THRESHOLD,
            count => count,
        }
    }

    /// The options by the names of their flags, with the defaults of those that all checks have.
    #[must_use]
    pub fn options(&self) -> Vec<(String, String)> {
        let all = [
            ("ready", self.probe.clone()),
            ("ready-interval", written(self.interval())),
            ("ready-timeout", written(self.timeout())),
            ("ready-start-period", written(self.start_period())),
            ("ready-failures", self.threshold(false).to_string()),
            ("ready-successes", self.threshold(true).to_string()),
            ("ready-host", self.host.clone()),
            ("ready-status", self.statuses.clone()),
        ];
        let set = all.into_iter().filter(|(_, value)| !value.is_empty());
        set.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

fn or(nanos: u64, default: Duration) -> Duration {
    if nanos == 0 { default } else { Duration::from_nanos(nanos) }
}

impl ServiceSpec {
    /// The readiness check of its tasks.
    #[must_use]
    pub fn readiness(&self) -> Option<&ReadinessCheck> {
        self.task.as_ref()?.readiness.as_ref()
    }

    /// Changes that check. An empty one is left out.
    pub fn edit_readiness(&mut self, edit: impl FnOnce(&mut ReadinessCheck)) {
        let mut check = self.readiness().cloned().unwrap_or_default();
        edit(&mut check);
        let check = Some(check).filter(|it| *it != ReadinessCheck::default());
        if check.as_ref() != self.readiness() {
            self.task.get_or_insert_default().readiness = check;
        }
    }
}

impl Task {
    /// Its readiness check.
    #[must_use]
    pub fn readiness(&self) -> Option<&ReadinessCheck> {
        self.spec.as_ref()?.readiness.as_ref()
    }

    /// As its node has last reported, while its command runs.
    #[must_use]
    pub fn condition(&self) -> TaskCondition {
        let runs = matches!(self.state(), TaskState::Starting | TaskState::Running);
        self.status.as_ref().filter(|_| runs).map_or(TaskCondition::None, TaskStatus::condition)
    }

    /// Whether it has a readiness check, and fails it. A forwarder checks its route at least.
    #[must_use]
    pub fn is_not_ready(&self) -> bool {
        self.condition() == TaskCondition::NotReady
            && (self.readiness().is_some() || self.is_forwarder())
    }

    /// Whether it is running, or lacks only its first successful readiness check for that.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state() == TaskState::Running || self.is_not_ready()
    }

    /// Why it does not get its full share of new connections, as users read it.
    #[must_use]
    pub fn traffic(&self) -> Option<&'static str> {
        match self.condition() {
            _ if self.drained && self.state() == TaskState::Running => Some("drained"),
            TaskCondition::None => None,
            TaskCondition::NotReady => Some("not ready"),
            TaskCondition::Ejected => Some("ejected"),
            TaskCondition::Recovering => Some("recovering"),
        }
    }
}

impl RouteBackend {
    /// Whether it may have connections of its service, if only as a last resort.
    #[must_use]
    pub fn may_serve(&self) -> bool {
        self.ring_state() != BackendState::Starting
    }

    /// Its state as a member of a ring: a task that is not ready yet competes like an active one.
    #[must_use]
    pub fn ring_state(&self) -> BackendState {
        match self.state() {
            BackendState::Starting if self.not_ready => BackendState::Active,
            state => state,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ServiceMode, labels};

    #[test]
    fn labels_set_the_options_and_those_without_effect_are_refused() {
        let checked = |mode: ServiceMode, options: &[(&str, &str)]| {
            let labels = options.iter().map(|(key, it)| (format!("shoal.{key}"), (*it).into()));
            let mut spec =
                ServiceSpec { mode: mode.into(), labels: labels.collect(), ..<_>::default() };
            labels::apply(&mut spec, None).map_err(|it| it.to_string())?;
            check(&spec).map_err(|it| it.to_string())?;
            Ok::<_, String>(spec)
        };
        let all = [
            ("ready", "https:443/"),
            ("ready-interval", "2s"),
            ("ready-timeout", "500ms"),
            ("ready-start-period", "5m"),
            ("ready-failures", "3"),
            ("ready-successes", "1"),
            ("ready-host", "shop.example.com:8443"),
            ("ready-status", "200,401-403"),
        ];
        let stored = checked(ServiceMode::Global, &all).unwrap();
        assert_eq!(stored.readiness().unwrap().options(), all.map(|(a, b)| (a.into(), b.into())));
        let mut bare = ServiceSpec { labels: [].into(), ..stored.clone() };
        labels::apply(&mut bare, Some(&stored)).unwrap();
        assert_eq!(bare.readiness(), None);
        for option in [all[6], all[7]] {
            let refusal = checked(ServiceMode::Global, &[("ready", "tcp:80"), option]).unwrap_err();
            assert!(refusal.contains("cannot be used with"), "{refusal}");
        }
        for (mode, option, cause) in [
            (ServiceMode::Global, all[6], "without --ready"),
            (ServiceMode::Global, ("ready-host", "a\r\nb: c"), "a host name"),
            (ServiceMode::GlobalJob, all[0], "a job"),
            (ServiceMode::Global, all[1], "without --ready"),
            (ServiceMode::Global, ("ready", "tcp"), "publishes no TCP port"),
            (ServiceMode::Global, ("ready-timeout", "1ms"), "from 100ms"),
            (ServiceMode::Global, ("ready-failures", "0"), "from 1 to 100"),
        ] {
            assert!(checked(mode, &[option]).is_err_and(|why| why.contains(cause)), "{option:?}");
        }
    }
}
