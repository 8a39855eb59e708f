//! A service's autoscaling policy: how it is written, and what it needs of the rest of the spec.

use std::fmt;
use std::time::Duration;

use crate::{Autoscale, Protocol, ScaleSignal, ScaleTarget, ServiceMode, ServiceSpec, Words as _};

/// The default of [`Autoscale::scale_down_delay`], which is Kubernetes' too.
const SCALE_DOWN_DELAY: Duration = Duration::from_secs(5 * 60);

/// Why a policy is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the variants are")]
pub enum InvalidAutoscale {
    #[error("autoscaling can only be used with replicated mode")]
    Mode,
    #[error(
        "autoscaling needs --scale-on or the label shoal.scale-on, such as cpu=70%, \
         connections=200 or rate=500/s"
    )]
    NoTarget,
    #[error("autoscaling needs --replicas-max or the label shoal.replicas-max")]
    NoMax,
    #[error("--replicas-min {min} is more than --replicas-max {max}")]
    Bounds { min: u64, max: u64 },
    #[error("--scale-on needs one known signal for each target, and a value above 0")]
    Target,
    #[error("--scale-on cpu is a percentage of --reserve-cpu or --limit-cpu: set one of them")]
    NoCpu,
    #[error(
        "--scale-on {0} needs a published TCP port or a virtual IP, since only their connections \
         are counted: add one, or scale on cpu"
    )]
    NotCounted(&'static str),
}

impl Autoscale {
    /// The fewest replicas. Never 0: a service without tasks has no load to scale up on.
    #[must_use]
    pub fn min(&self) -> u64 {
        self.min_replicas.max(1)
    }

    /// The nearest number of replicas within the bounds.
    #[must_use]
    pub fn bound(&self, replicas: u64) -> u64 {
        replicas.min(self.max_replicas).max(self.min())
    }

    /// How long the load must stay low before tasks are removed.
    #[must_use]
    pub fn scale_down_delay(&self) -> Duration {
        self.scale_down_delay_ns.map_or(SCALE_DOWN_DELAY, Duration::from_nanos)
    }

    /// Why a user cannot set the replicas, and what to do instead.
    #[must_use]
    pub fn refusal(&self) -> String {
        format!(
            "the service is autoscaled between {} and {} replicas: change --replicas-min and \
             --replicas-max, or turn autoscaling off with --scale-on none. If the labels \
             shoal.replicas-max and shoal.scale-on set it, change or remove those",
            self.min(),
            self.max_replicas
        )
    }
}

impl ScaleSignal {
    /// What follows a value.
    #[must_use]
    pub fn unit(self) -> &'static str {
        match self {
            Self::Cpu => "%",
            Self::Connections => "",
            Self::Rate => "/s",
        }
    }
}

impl fmt::Display for ScaleTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}{}", self.signal().word(), self.value, self.signal().unit())
    }
}

impl ServiceSpec {
    /// The cores that count as 100 % of a task's CPU, if the spec names any.
    #[must_use]
    pub fn cpu_basis(&self) -> Option<f64> {
        let resources = self.task.as_ref()?.resources.as_ref()?;
        let reserved = resources.reservations.as_ref().map(|it| it.nano_cpus);
        let limit = resources.limits.map(|it| it.nano_cpus);
        let nano_cpus = [reserved, limit].into_iter().flatten().find(|cpus| *cpus != 0)?;
        Some(nano_cpus as f64 / 1e9)
    }

    /// Gives an autoscaled service the replicas that the autoscaler has chosen so far, within the
    /// new bounds. Every client sends a number of replicas, and most mean nothing by it.
    pub fn keep_autoscaled_replicas(&mut self, stored: Option<&Self>) {
        if let Some(autoscale) = &self.autoscale {
            let chosen = stored.filter(|it| it.autoscale.is_some()).map(|it| it.replicas);
            self.replicas = autoscale.bound(chosen.unwrap_or(self.replicas));
        }
    }
}

/// Reads targets such as `cpu=70%,rate=500/s`.
///
/// # Errors
/// What is wrong with one of them.
pub fn targets(text: &str) -> Result<Vec<ScaleTarget>, String> {
    text.split(',').map(|word| target(word.trim())).collect()
}

fn target(text: &str) -> Result<ScaleTarget, String> {
    let usage = || "use cpu=70%, connections=200 or rate=500/s".to_owned();
    let (name, value) = text.split_once('=').ok_or_else(usage)?;
    let signal = ScaleSignal::from_word(name.trim()).ok_or_else(usage)?;
    // Without its sign, `cpu=0.7` might mean cores.
    let number = value.trim().strip_suffix(signal.unit());
    let number = number.or_else(|| (signal == ScaleSignal::Rate).then(|| value.trim()));
    match number.and_then(|number| number.trim().parse::<f64>().ok()).ok_or_else(usage)? {
        value if is_usable(value) => Ok(ScaleTarget { signal: signal.into(), value }),
        _ => Err(format!("the target for {} must be a number above 0", signal.word())),
    }
}

fn is_usable(value: f64) -> bool {
    value.is_finite() && value > 0.0
}

/// Reads a bound of the replicas.
///
/// # Errors
/// It is no number, or 0.
pub fn bound(text: &str) -> Result<u64, String> {
    text.parse().ok().filter(|it| *it != 0).ok_or_else(|| "use a number of at least 1".to_owned())
}

/// Checks a spec's policy, if it has one.
///
/// # Errors
/// What is missing or does not fit.
pub fn check(spec: &ServiceSpec) -> Result<(), InvalidAutoscale> {
    let Some(autoscale) = &spec.autoscale else { return Ok(()) };
    if spec.mode() != ServiceMode::Replicated {
        return Err(InvalidAutoscale::Mode);
    }
    if autoscale.targets.is_empty() {
        return Err(InvalidAutoscale::NoTarget);
    }
    match (autoscale.min(), autoscale.max_replicas) {
        (_, 0) => return Err(InvalidAutoscale::NoMax),
        (min, max) if min > max => return Err(InvalidAutoscale::Bounds { min, max }),
        _ => {}
    }
    let has_tcp_port = spec.ports().iter().any(|port| port.protocol() == Protocol::Tcp);
    let has_virtual_ip = spec.has_virtual_ips() && !spec.networks().is_empty();
    let is_counted = spec.predefined_network().is_none() && (has_tcp_port || has_virtual_ip);
    for (at, target) in autoscale.targets.iter().enumerate() {
        let is_repeated = autoscale.targets[..at].iter().any(|it| it.signal == target.signal);
        match ScaleSignal::try_from(target.signal) {
            Ok(_) if is_repeated || !is_usable(target.value) => Err(InvalidAutoscale::Target),
            Ok(ScaleSignal::Cpu) => spec.cpu_basis().map(drop).ok_or(InvalidAutoscale::NoCpu),
            Ok(signal) if !is_counted => Err(InvalidAutoscale::NotCounted(signal.word())),
            Ok(_) => Ok(()),
            Err(_) => Err(InvalidAutoscale::Target),
        }?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointSpec, PortConfig};

    #[test]
    fn targets_are_read_as_they_are_written() {
        let read =
            |text| targets(text).map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(read("CPU = 70 %, rate=0.5").unwrap(), ["cpu=70%", "rate=0.5/s"]);
        assert_eq!(read("connections=200").unwrap(), ["connections=200"]);
        for wrong in ["", "cpu", "cpu=0.7", "memory=1g", "rate=5/m", "connections=5%"] {
            assert!(read(wrong).unwrap_err().starts_with("use cpu=70%"), "{wrong}");
        }
        for wrong in ["rate=0", "rate=-1/s", "cpu=NaN%", "connections=inf"] {
            assert!(read(wrong).unwrap_err().ends_with("above 0"), "{wrong}");
        }
    }

    #[test]
    fn a_policy_that_could_never_act_is_refused() {
        let checked = |on: &str, (min_replicas, max_replicas), has_port: bool| {
            let targets = targets(on).unwrap_or_default();
            let autoscale = Autoscale { min_replicas, max_replicas, targets, ..<_>::default() };
            let ports = Vec::from_iter(has_port.then(PortConfig::default));
            let endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
            check(&ServiceSpec { autoscale: Some(autoscale), endpoint, ..ServiceSpec::default() })
        };
        assert_eq!(checked("rate=5", (0, 4), true), Ok(()));
        assert_eq!(checked("", (1, 4), true), Err(InvalidAutoscale::NoTarget));
        assert_eq!(checked("rate=5", (2, 0), true), Err(InvalidAutoscale::NoMax));
        let crossed = InvalidAutoscale::Bounds { min: 5, max: 4 };
        assert_eq!(checked("rate=5", (5, 4), true), Err(crossed));
        assert_eq!(checked("rate=5,rate=6", (1, 4), true), Err(InvalidAutoscale::Target));
        assert_eq!(checked("cpu=70%", (1, 4), true), Err(InvalidAutoscale::NoCpu));
        assert_eq!(checked("rate=5", (1, 4), false), Err(InvalidAutoscale::NotCounted("rate")));
    }
}
