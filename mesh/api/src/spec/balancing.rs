//! Load-balancing policy: locality, node weights, slow start, canaries and session affinity.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::{
    Affinity, Balancing, EndpointMode, EndpointSpec, NetworkAttachmentConfig, Node, PortConfig,
    Predefined, Protocol, Service, ServiceSpec, Task, duration,
};

/// 100 %, in the unit of shares.
pub const WHOLE: u32 = 10_000;
/// The largest share of a canary. With more, a rollback would leave too little of what worked.
const CANARY_MAX: u32 = WHOLE / 2;
/// Steps in which a new task gets its share.
pub const SLOW_START_STEPS: u32 = 8;
const SLOW_START: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(1);
const AFFINITY_TIMEOUT: RangeInclusive<Duration> =
    Duration::from_mins(1)..=Duration::from_hours(24);
/// As in Kubernetes.
const DEFAULT_AFFINITY_TIMEOUT: Duration = Duration::from_hours(3);

/// With `--balance connections`, the time in which a change of connections has reached the rings.
pub const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The label that holds a node's weight.
pub const WEIGHT_LABEL: &str = "shoal.weight";
/// The weight of a node without it.
pub const DEFAULT_WEIGHT: u32 = 100;
/// A ring slot moves only between two tasks, so wider weights would have little more effect.
pub const WEIGHTS: RangeInclusive<u32> = 50..=200;

/// The unit of a local budget: see [`ReportUsageResponse`](crate::ReportUsageResponse).
pub const BUDGET_UNIT: u32 = 1_000;

const BY_CONNECTIONS: &str = "--balance connections";

/// Why a policy is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBalancing {
    /// An option's value.
    #[error("invalid {0}: {1}")]
    Value(&'static str, String),
    /// An option, and what it cannot be combined with.
    #[error("{0} cannot be used with {1}")]
    Conflict(&'static str, &'static str),
}

/// Reads `node` or `node.labels.KEY`; empty for `none`.
///
/// # Errors
/// Another text.
pub fn prefer(text: &str) -> Result<String, String> {
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|it| it.is_ascii_graphic() && it != '=');
    match text {
        "none" => Ok(String::new()),
        _ if text == "node" || text.strip_prefix("node.labels.").is_some_and(is_key) => {
            Ok(text.to_owned())
        }
        _ => Err("use node, a label such as node.labels.zone, or none".to_owned()),
    }
}

/// Reads `on` or `off`; true for `off`.
///
/// # Errors
/// Another word.
pub fn is_off(word: &str) -> Result<bool, String> {
    match word {
        "on" | "true" => Ok(false),
        "off" | "false" | "none" => Ok(true),
        _ => Err("use on or off".to_owned()),
    }
}

/// Reads `hash` or `connections`; true for `connections`.
///
/// # Errors
/// Another word.
pub fn is_by_connections(word: &str) -> Result<bool, String> {
    match word {
        "hash" | "none" => Ok(false),
        "connections" => Ok(true),
        _ => Err("use hash or connections".to_owned()),
    }
}

/// Reads the time of a slow start, in nanoseconds; 0 for `none`.
///
/// # Errors
/// No duration, or one out of range.
pub fn slow_start(text: &str) -> Result<u64, String> {
    if text == "none" { Ok(0) } else { duration::nanos(text).and_then(checked_slow_start) }
}

fn checked_slow_start(nanos: u64) -> Result<u64, String> {
    let fits = nanos == 0 || SLOW_START.contains(&Duration::from_nanos(nanos));
    fits.then_some(nanos).ok_or_else(|| "use a duration from 1s to 1h, or none".to_owned())
}

/// Reads an affinity timeout, in nanoseconds.
///
/// # Errors
/// No duration, or one out of range.
pub fn affinity_timeout(text: &str) -> Result<u64, String> {
    duration::nanos(text).and_then(checked_affinity_timeout)
}

fn checked_affinity_timeout(nanos: u64) -> Result<u64, String> {
    let fits = AFFINITY_TIMEOUT.contains(&Duration::from_nanos(nanos));
    fits.then_some(nanos).ok_or_else(|| "use a duration from 1m to 24h".to_owned())
}

/// Reads a canary's share; 0 for `none`.
///
/// # Errors
/// No percentage, or one out of range.
pub fn canary(text: &str) -> Result<u32, String> {
    if text == "none" { Ok(0) } else { checked_canary(share(text).unwrap_or(0)) }
}

fn checked_canary(share: u32) -> Result<u32, String> {
    let fits = (WHOLE / 1_000..=CANARY_MAX).contains(&share);
    fits.then_some(share)
        .ok_or_else(|| "use a percentage from 0.1% to 50%, such as 5%, or none".to_owned())
}

/// Reads the share of a canary's connections that may fail.
///
/// # Errors
/// No percentage, or one out of range.
pub fn max_failures(text: &str) -> Result<Option<u32>, String> {
    if text == "none" { Ok(None) } else { checked_failures(share(text).unwrap_or(WHOLE)).map(Some) }
}

fn checked_failures(share: u32) -> Result<u32, String> {
    (share < WHOLE)
        .then_some(share)
        .ok_or_else(|| "use a percentage below 100%, such as 1%, or none".to_owned())
}

/// `5%` or `0.25%`. The sign is needed: `0.05` might be a ratio.
fn share(text: &str) -> Option<u32> {
    let number = text.strip_suffix('%')?.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_plain = !whole.is_empty() && fraction.len() <= 2;
    is_plain.then(|| format!("{whole}{fraction:0<2}").parse().ok())?
}

/// A share as users write it.
#[must_use]
pub fn percent(share: u32) -> String {
    format!("{}%", f64::from(share) / 100.0)
}

/// Reads a node's weight.
///
/// # Errors
/// No number, or one out of range.
pub fn weight(text: &str) -> Result<u32, String> {
    let weight = text.trim().parse().ok().filter(|weight| WEIGHTS.contains(weight));
    weight.ok_or_else(|| format!("use a number from {} to {}", WEIGHTS.start(), WEIGHTS.end()))
}

/// The weight of a node with these labels.
#[must_use]
pub fn weight_of(labels: &BTreeMap<String, String>) -> u32 {
    labels.get(WEIGHT_LABEL).and_then(|text| weight(text).ok()).unwrap_or(DEFAULT_WEIGHT)
}

impl Node {
    /// The weight of its tasks.
    #[must_use]
    pub fn weight(&self) -> u32 {
        self.spec.as_ref().map_or(DEFAULT_WEIGHT, |spec| weight_of(&spec.labels))
    }
}

impl Balancing {
    /// The node label that the service prefers by.
    #[must_use]
    pub fn preferred_label(&self) -> Option<&str> {
        self.prefer.strip_prefix("node.labels.")
    }

    /// What nodes have in common whose tasks are near each other. `None` if the service has no
    /// preference, or the node lacks the label.
    #[must_use]
    pub fn zone<'n>(
        &self,
        node_id: &'n str,
        labels: &'n BTreeMap<String, String>,
    ) -> Option<&'n str> {
        match self.preferred_label() {
            Some(key) => labels.get(key).map(String::as_str),
            None => (!self.prefer.is_empty()).then_some(node_id),
        }
    }

    /// How long a client keeps its task after its last new connection.
    #[must_use]
    pub fn affinity_timeout(&self) -> Duration {
        match self.affinity_timeout_ns {
            0 => DEFAULT_AFFINITY_TIMEOUT,
            nanos => Duration::from_nanos(nanos),
        }
    }

    /// How many canaries run beside so many tasks.
    #[must_use]
    pub fn canaries(&self, tasks: u64) -> u64 {
        tasks.saturating_mul(self.canary.into()).div_ceil(WHOLE.into())
    }

    /// The options that are set, by the names of their flags.
    #[must_use]
    pub fn options(&self, endpoint: &EndpointSpec) -> BTreeMap<String, String> {
        let rate = |rate: u32| (rate != 0).then(|| format!("{rate}/s"));
        let networks = |list: &[String]| (!list.is_empty()).then(|| list.join(", "));
        let affinity = Some(endpoint.affinity()).filter(|it| *it != Affinity::None);
        let timeout = (affinity == Some(Affinity::ClientIp)).then(|| self.affinity_timeout());
        let slow_start = Some(Duration::from_nanos(self.slow_start_ns)).filter(|it| !it.is_zero());
        let options = [
            ("access-log", (!self.access_log.is_empty()).then(|| self.access_log.clone())),
            ("affinity", affinity.map(|it| it.word().to_owned())),
            ("affinity-timeout", timeout.map(written)),
            ("allow-from", networks(&endpoint.allow_from)),
            ("backend", networks(&Vec::from_iter(self.backends.iter().map(ToString::to_string)))),
            ("balance", self.by_connections.then(|| "connections".to_owned())),
            ("canary", (self.canary != 0).then(|| percent(self.canary))),
            ("canary-max-failures", self.canary_max_failures.map(percent)),
            ("deny-from", networks(&endpoint.deny_from)),
            ("limit-client-rate", rate(endpoint.client_rate_limit)),
            ("limit-rate", rate(endpoint.rate_limit)),
            ("on-unready", self.resets_unready.then(|| "reset".to_owned())),
            ("outlier-ejection", self.no_outlier_ejection.then(|| "off".to_owned())),
            ("prefer", (!self.prefer.is_empty()).then(|| self.prefer.clone())),
            ("slow-start", slow_start.map(written)),
        ];
        options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

/// A duration in the largest unit that leaves a whole number.
pub(crate) fn written(duration: Duration) -> String {
    match (duration.subsec_nanos(), duration.as_secs()) {
        (0, seconds) if seconds % 3_600 == 0 => format!("{}h", seconds / 3_600),
        (0, seconds) if seconds % 60 == 0 => format!("{}m", seconds / 60),
        _ => format!("{duration:?}"),
    }
}

impl ServiceSpec {
    /// Its policy, or the default one.
    #[must_use]
    pub fn balancing(&self) -> &Balancing {
        self.balancing.as_ref().unwrap_or(&NO_POLICY)
    }

    /// Whether clients can reach it only on published UDP ports.
    pub(crate) fn has_only_udp(&self) -> bool {
        !self.ports().is_empty()
            && self.ports().iter().all(|it| it.protocol() == Protocol::Udp)
            && self.networks().iter().all(NetworkAttachmentConfig::is_bridge)
    }

    /// Changes its policy. One that says nothing is left out.
    pub fn edit_balancing(&mut self, edit: impl FnOnce(&mut Balancing)) {
        edit(self.balancing.get_or_insert_default());
        self.balancing.take_if(|it| *it == NO_POLICY);
    }
}

static NO_POLICY: Balancing = Balancing {
    prefer: String::new(),
    slow_start_ns: 0,
    affinity_timeout_ns: 0,
    canary: 0,
    canary_max_failures: None,
    no_outlier_ejection: false,
    backends: Vec::new(),
    resets_unready: false,
    access_log: String::new(),
    by_connections: false,
};

impl Service {
    /// The policy of its spec.
    #[must_use]
    pub fn balancing(&self) -> &Balancing {
        self.spec.as_ref().map_or(&NO_POLICY, ServiceSpec::balancing)
    }

    /// While its update waits as a canary, the version of the spec that most tasks have.
    #[must_use]
    pub fn stable_version(&self) -> Option<u64> {
        self.update_status.as_ref().map(|it| it.stable_version).filter(|version| *version != 0)
    }

    /// That spec.
    #[must_use]
    pub fn stable_spec(&self) -> Option<&ServiceSpec> {
        self.stable_version().and(self.previous_spec.as_ref())
    }

    /// Whether a task of it is a canary.
    #[must_use]
    pub fn is_canary(&self, task: &Task) -> bool {
        self.stable_version().is_some_and(|stable| task.spec_version > stable)
    }
}

/// Checks a spec's policy.
///
/// # Errors
/// A value out of range, or an option that would have no effect on this service, or do harm.
pub fn check(spec: &ServiceSpec) -> Result<(), InvalidBalancing> {
    let Some(policy) = &spec.balancing else { return Ok(()) };
    let invalid = |flag| move |why| InvalidBalancing::Value(flag, why);
    let (prefers, is_canary) = (!policy.prefer.is_empty(), policy.canary != 0);
    if prefers {
        // The flag's word for no preference is no stored value.
        prefer(if policy.prefer == "none" { "" } else { &policy.prefer })
            .map_err(invalid("--prefer"))?;
    }
    checked_slow_start(policy.slow_start_ns).map_err(invalid("--slow-start"))?;
    if policy.affinity_timeout_ns != 0 {
        checked_affinity_timeout(policy.affinity_timeout_ns)
            .map_err(invalid("--affinity-timeout"))?;
    }
    if is_canary {
        checked_canary(policy.canary).map_err(invalid("--canary"))?;
    }
    let failures = policy.canary_max_failures.unwrap_or(0);
    checked_failures(failures).map_err(invalid("--canary-max-failures"))?;

    let endpoint = spec.endpoint.clone().unwrap_or_default();
    let used = [
        ("--canary", is_canary),
        ("--prefer", prefers),
        ("--slow-start", policy.slow_start_ns != 0),
        (BY_CONNECTIONS, policy.by_connections),
    ];
    let Some((flag, _)) = used.into_iter().find(|(_, is_used)| *is_used) else { return Ok(()) };
    let conflicts = [
        (flag, spec.mode().is_job(), "a job"),
        (
            flag,
            endpoint.mode() == EndpointMode::Dnsrr,
            "--endpoint-mode dnsrr, where clients choose their tasks: use vip",
        ),
        (
            flag,
            spec.predefined_network() == Some(Predefined::Host),
            "the host network, whose traffic is not load-balanced",
        ),
        (
            "--canary",
            is_canary && endpoint.ports.iter().any(PortConfig::is_host),
            "ports in host mode, which are not load-balanced: publish them in ingress mode",
        ),
        (
            "--canary",
            is_canary && spec.task.as_ref().is_some_and(|task| task.has_local_volume()),
            "a local volume, which two versions would use at once",
        ),
        (
            "--prefer",
            prefers && endpoint.affinity() == Affinity::ClientIp,
            "--affinity client-ip: each node would choose another task for a client",
        ),
    ];
    let of_connections = connection_conflicts(spec, &endpoint)
        .map(|(applies, with)| (BY_CONNECTIONS, policy.by_connections && applies, with));
    match conflicts.into_iter().chain(of_connections).find(|(_, applies, _)| *applies) {
        Some((flag, _, with)) => Err(InvalidBalancing::Conflict(flag, with)),
        None => Ok(()),
    }
}

/// What keeps a service from being balanced by connections, each with whether the spec has it.
fn connection_conflicts(spec: &ServiceSpec, endpoint: &EndpointSpec) -> [(bool, &'static str); 4] {
    [
        (!spec.balancing().prefer.is_empty(), "--prefer, which chooses tasks by their place"),
        (
            endpoint.affinity() == Affinity::ClientIp,
            "--affinity client-ip, which sends a client's connections to one task",
        ),
        (
            endpoint.ports.iter().any(PortConfig::is_host),
            "ports in host mode, which are not load-balanced: publish them in ingress mode",
        ),
        (
            spec.has_only_udp(),
            "a service that has only UDP ports: only TCP connections are counted",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServiceMode;

    #[test]
    fn values_are_read_as_they_are_shown_and_others_are_refused() {
        for text in ["0.1%", "2.55%", "5%", "50%"] {
            assert_eq!(canary(text).map(percent).as_deref(), Ok(text));
        }
        for wrong in
            ["5", "0.05", "0%", "0.05%", "51%", "-5%", "%", "5.125%", "1e1%", "99999999999%"]
        {
            assert!(canary(wrong).is_err(), "{wrong}");
        }
        assert_eq!(["0%", "1 %", "none"].map(max_failures), [Ok(Some(0)), Ok(Some(100)), Ok(None)]);
        assert!(max_failures("100%").is_err() && max_failures("1").is_err());
        for text in ["1.5s", "90s", "5m", "1h"] {
            assert_eq!(
                slow_start(text).map(Duration::from_nanos).map(written).as_deref(),
                Ok(text)
            );
        }
        assert!(slow_start("2h").is_err() && affinity_timeout("30s").is_err());
        for wrong in ["zone", "node.labels.", "node.labels.zone==a", "engine.labels.zone", ""] {
            assert!(prefer(wrong).is_err(), "{wrong}");
        }
        assert!(weight("49").is_err() && weight("201").is_err() && weight("200") == Ok(200));
    }

    #[test]
    fn an_option_is_refused_where_it_cannot_work() {
        let refusal = |edit: fn(&mut ServiceSpec)| {
            let mut spec = ServiceSpec::default();
            spec.edit_balancing(|it| (it.prefer, it.canary) = ("node".into(), 500));
            assert_eq!(check(&spec), Ok(()));
            edit(&mut spec);
            check(&spec).unwrap_err().to_string()
        };
        let job = refusal(|spec| spec.set_mode(ServiceMode::GlobalJob));
        assert_eq!(job, "--canary cannot be used with a job");
        let sticky =
            refusal(|spec| spec.endpoint.get_or_insert_default().set_affinity(Affinity::ClientIp));
        assert!(sticky.starts_with("--prefer cannot be used with --affinity client-ip"));
        let counted = refusal(|spec| spec.edit_balancing(|it| it.by_connections = true));
        assert!(counted.starts_with("--balance connections cannot be used with --prefer"));
        let stored = refusal(|spec| spec.edit_balancing(|it| it.prefer = "none".into()));
        assert!(stored.starts_with("invalid --prefer"));
    }
}
