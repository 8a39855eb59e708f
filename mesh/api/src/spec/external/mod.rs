//! External backends: servers outside the cluster that get a share of a service's traffic.
//!
//! On each of its nodes, such a backend has a *forwarder*: a task without a process.

mod location;
mod resolved;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

pub(crate) use self::location::dns_name;
pub use self::location::{Location, Server};
use crate::balancing::{DEFAULT_WEIGHT, InvalidBalancing};
use crate::{
    BackendCounts, Balancing, EndpointMode, ExternalBackend, PortConfig, ServiceSpec, access_log,
    escape, single_ports,
};

/// External backends of one service.
pub const BACKENDS_MAX: usize = 64;
const WEIGHT_MAX: u32 = 10_000;
const STANDBY_MAX: u32 = 100;

/// `ADDRESS[,weight=N][,standby[=N]][,proxy=v2]`.
impl FromStr for ExternalBackend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let one = <[Self; 1]>::try_from(list(text)?);
        one.map(|[it]| it).map_err(|_| "repeat the flag for each backend".to_owned())
    }
}

impl fmt::Display for ExternalBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)?;
        if self.weight != DEFAULT_WEIGHT {
            write!(f, ",weight={}", self.weight)?;
        }
        if self.standby != 0 {
            write!(f, ",standby={}", self.standby)?;
        }
        if self.proxy_protocol {
            f.write_str(",proxy=v2")?;
        }
        Ok(())
    }
}

impl ExternalBackend {
    /// Its address or name; `None` only in a spec that is refused.
    #[must_use]
    pub fn location(&self) -> Option<Location> {
        self.address.parse().ok()
    }

    /// The port that replaces the target port.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.location()?.port()
    }

    /// The DNS name that it is given by.
    #[must_use]
    pub fn dns_name(&self) -> Option<String> {
        match self.location()? {
            Location::Name(name, _) => Some(name),
            Location::Server(_) => None,
        }
    }
}

impl Balancing {
    /// For a standby, how many standbys come before it. Those of one number follow their addresses,
    /// so that no two get connections at a time.
    #[must_use]
    pub fn standby_rank(&self, address: &str) -> Option<usize> {
        let standbys = self.backends.iter().enumerate().filter(|(_, it)| it.standby != 0);
        let (index, own) = standbys.clone().find(|(_, it)| it.address == address)?;
        Some(standbys.filter(|(at, it)| (it.standby, *at) < (own.standby, index)).count())
    }
}

impl fmt::Display for BackendCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} external", self.ready, self.total)
    }
}

/// Reads backends that are separated by commas or white space, and sorts them.
///
/// # Errors
/// What is wrong with one. An empty list is refused: a variable may be unset.
pub fn list(text: &str) -> Result<Vec<ExternalBackend>, String> {
    const FORM: &str = "use ADDRESS, and optionally ,weight=N ,standby=N and ,proxy=v2 after it";
    let mut backends = Vec::<ExternalBackend>::new();
    for word in text.split(|it: char| it == ',' || it.is_whitespace()).filter(|it| !it.is_empty()) {
        let option = match word {
            "standby" => Some((word, "1")),
            // HAProxy's words, and an option without its value, must not be taken for host names.
            "backup" | "proxy" | "send-proxy" | "send-proxy-v2" => Some((word, "")),
            _ => word.split_once('='),
        };
        match (option, backends.last_mut()) {
            (Some(("weight", value)), Some(last)) => {
                last.weight = checked_weight(value.parse().unwrap_or(u32::MAX))?;
            }
            (Some(("standby", value)), Some(last)) => {
                last.standby = checked_standby(value.parse().unwrap_or(u32::MAX))?;
            }
            (Some(("proxy", version @ ("v2" | "none"))), Some(last)) => {
                last.proxy_protocol = version == "v2";
            }
            (Some(_), _) => {
                return Err(format!("unexpected \"{}\": {FORM}", escape::terminal(word)));
            }
            (None, _) => {
                let address = word.parse::<Location>()?.to_string();
                backends.push(ExternalBackend {
                    address,
                    weight: DEFAULT_WEIGHT,
                    ..<_>::default()
                });
            }
        }
    }
    sort(&mut backends);
    if backends.is_empty() { Err(format!("it is empty: {FORM}")) } else { Ok(backends) }
}

/// Puts backends in their stored order.
pub fn sort(backends: &mut [ExternalBackend]) {
    backends.sort_by_cached_key(ExternalBackend::location);
}

fn checked_weight(weight: u32) -> Result<u32, String> {
    let fits = weight <= WEIGHT_MAX;
    fits.then_some(weight).ok_or_else(|| format!("use a weight from 0 to {WEIGHT_MAX}"))
}

fn checked_standby(number: u32) -> Result<u32, String> {
    let fits = number <= STANDBY_MAX;
    fits.then_some(number).ok_or_else(|| format!("number the standbys from 1 to {STANDBY_MAX}"))
}

/// Reads `keep` or `reset`; true for `reset`.
///
/// # Errors
/// Another word.
pub fn resets(word: &str) -> Result<bool, String> {
    match word {
        "keep" | "none" => Ok(false),
        "reset" => Ok(true),
        _ => Err("use keep or reset".to_owned()),
    }
}

/// The ports on which a service with these ports reaches a backend that names none.
#[must_use]
pub fn target_ports(ports: &[PortConfig]) -> BTreeSet<u32> {
    single_ports(ports).map(|it| it.target_port).collect()
}

/// Checks a spec's external backends.
pub(crate) fn check(spec: &ServiceSpec) -> Result<(), InvalidBalancing> {
    let backends = spec.backends();
    if backends.is_empty() {
        return check_without_backends(spec.balancing());
    }
    let log = &spec.balancing().access_log;
    if !log.is_empty() {
        // The flag's word for no log is no stored value.
        access_log::destination(if log == "none" { "" } else { log })
            .map_err(|why| InvalidBalancing::Value("--access-log", why))?;
    }
    check_list(spec).map_err(|why| InvalidBalancing::Value("--backend", why))?;
    let is_dnsrr = spec.endpoint.as_ref().is_some_and(|it| it.mode() == EndpointMode::Dnsrr);
    let has_overlay = spec.networks().iter().any(|it| !it.is_bridge());
    let conflicts = [
        (spec.mode().is_job(), "a job"),
        (is_dnsrr, "--endpoint-mode dnsrr, where clients choose their tasks: use vip"),
        (spec.predefined_network().is_some(), "the networks host and none: use an overlay network"),
        (
            spec.ports().iter().any(PortConfig::is_host),
            "ports in host mode, which are not load-balanced: publish them in ingress mode",
        ),
        (
            spec.ports().is_empty() && !has_overlay,
            "an unreachable service: add --publish or --network",
        ),
        (
            backends.iter().any(|it| it.proxy_protocol) && spec.has_only_udp(),
            "proxy=v2 on a service that has only UDP ports: only TCP connections get the header",
        ),
        (
            spec.has_tasks() && spec.image().is_empty(),
            "replicas, autoscaling or global mode unless the service has an image",
        ),
        (
            !spec.has_tasks() && backends.iter().all(|it| it.weight == 0),
            "weight 0 for all backends of a service without tasks: add another backend first",
        ),
    ];
    let conflict = conflicts.into_iter().find(|(applies, _)| *applies);
    conflict.map_or(Ok(()), |(_, with)| Err(InvalidBalancing::Conflict("--backend", with)))
}

fn check_without_backends(policy: &Balancing) -> Result<(), InvalidBalancing> {
    if policy.resets_unready {
        let with = "a service without external backends: add --backend, or use --on-unready keep";
        return Err(InvalidBalancing::Conflict("--on-unready reset", with));
    }
    if !policy.access_log.is_empty() {
        let with = "a service without external backends, whose tasks see their clients' own \
                    addresses: add --backend, or use --access-log none";
        return Err(InvalidBalancing::Conflict("--access-log", with));
    }
    Ok(())
}

fn check_list(spec: &ServiceSpec) -> Result<(), String> {
    if spec.backends().len() > BACKENDS_MAX {
        return Err(format!("a service may have {BACKENDS_MAX} external backends at most"));
    }
    let targets = target_ports(spec.ports());
    let mut seen = BTreeSet::new();
    for ExternalBackend { address, weight, standby, name, .. } in spec.backends() {
        let server: Location = address.parse()?;
        checked_weight(*weight)?;
        checked_standby(*standby)?;
        if !name.is_empty() {
            return Err(format!("give the name of {server} as its address"));
        }
        if server.to_string() != *address {
            return Err(format!("write {address} as {server}"));
        }
        if !seen.insert(address) {
            return Err(format!("{server} is listed twice"));
        }
        if server.port().is_some() && targets.len() > 1 {
            return Err(format!(
                "{server} would get the traffic of several target ports: omit its port"
            ));
        }
    }
    Ok(())
}

impl ServiceSpec {
    /// Its external backends.
    #[must_use]
    pub fn backends(&self) -> &[ExternalBackend] {
        &self.balancing().backends
    }

    /// The image of its tasks. Only a service with external backends may have none.
    #[must_use]
    pub fn image(&self) -> &str {
        let container = self.task.as_ref().and_then(|task| task.container.as_ref());
        container.map_or("", |container| &container.image)
    }

    /// Whether it has only external backends, each with its own port.
    pub(crate) fn has_only_servers_with_ports(&self) -> bool {
        self.image().is_empty()
            && self.backends().iter().all(|it| it.port().is_some())
            && !self.backends().is_empty()
    }

    fn has_tasks(&self) -> bool {
        self.replicas > 0 || self.mode().is_global() || self.autoscale.is_some()
    }
}

#[cfg(test)]
mod tests;
