//! External backends: servers outside the cluster that get a share of a service's traffic.
//!
//! On each of its nodes, such a backend has a *forwarder*: a task without a process.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::balancing::{DEFAULT_WEIGHT, InvalidBalancing};
use crate::{
    BackendCounts, EndpointMode, ExternalBackend, PortConfig, Protocol, ServiceSpec, address,
    escape, single_ports,
};

/// External backends of one service.
pub const BACKENDS_MAX: usize = 64;
const WEIGHT_MAX: u32 = 10_000;
/// Cloud metadata services that are not link-local: those of AWS, Google and Alibaba.
const METADATA: [IpAddr; 3] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
];

/// Where an external backend listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    /// Never an IPv4-mapped one.
    pub ip: IpAddr,
    /// It replaces the target port.
    pub port: Option<u16>,
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_port =
            text.parse::<SocketAddr>().ok().filter(|it| it.port() != 0 && !text.contains('%'));
        let (ip, port) = match (with_port, address::parse(text)) {
            (Some(it), _) => (it.ip().to_canonical(), Some(it.port())),
            (None, Ok(ip)) => (ip, None),
            (None, Err(_)) => {
                return Err(format!(
                    "\"{}\" is not IP, IP:PORT or [IPv6]:PORT; host names are not resolved",
                    escape::terminal(text)
                ));
            }
        };
        let (is_link_local, is_reserved) = match ip {
            IpAddr::V4(ip) => (ip.is_link_local(), ip.is_broadcast() || ip.octets()[0] == 0),
            IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.is_unspecified()),
        };
        let kind = match () {
            () if ip.is_loopback() => "a loopback address",
            () if is_link_local => "a link-local address",
            () if is_reserved || ip.is_multicast() => "not a unicast address",
            () if METADATA.contains(&ip) => "a cloud's metadata service",
            () => return Ok(Self { ip, port }),
        };
        Err(format!("{ip} is {kind}: use an address at which all nodes reach the server"))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.ip, port).fmt(f),
            None => self.ip.fmt(f),
        }
    }
}

impl Server {
    /// The ports that it is sent to from these published ones.
    #[must_use]
    pub fn targets(self, ports: &[PortConfig]) -> BTreeSet<(Protocol, u32)> {
        let target = |it: PortConfig| (it.protocol(), self.port.map_or(it.target_port, u32::from));
        single_ports(ports).map(target).collect()
    }
}

/// `ADDRESS[,weight=N]`.
impl FromStr for ExternalBackend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let one = <[Self; 1]>::try_from(list(text)?);
        one.map(|[it]| it).map_err(|_| "repeat the flag for each backend".to_owned())
    }
}

impl fmt::Display for ExternalBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.weight {
            DEFAULT_WEIGHT => f.write_str(&self.address),
            weight => write!(f, "{},weight={weight}", self.address),
        }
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
    const FORM: &str = "use ADDRESS or ADDRESS,weight=N";
    let mut backends = Vec::<ExternalBackend>::new();
    for word in text.split(|it: char| it == ',' || it.is_whitespace()).filter(|it| !it.is_empty()) {
        match (word.split_once('='), backends.last_mut()) {
            (Some(("weight", value)), Some(last)) => {
                last.weight = checked_weight(value.parse().unwrap_or(u32::MAX))?;
            }
            (Some(_), _) => {
                return Err(format!("unexpected \"{}\": {FORM}", escape::terminal(word)));
            }
            (None, _) => {
                let address = word.parse::<Server>()?.to_string();
                backends.push(ExternalBackend { address, weight: DEFAULT_WEIGHT });
            }
        }
    }
    sort(&mut backends);
    if backends.is_empty() { Err(format!("it is empty: {FORM}")) } else { Ok(backends) }
}

/// Puts backends in their stored order.
pub fn sort(backends: &mut [ExternalBackend]) {
    backends.sort_by_cached_key(|it| it.address.parse::<Server>().ok());
}

fn checked_weight(weight: u32) -> Result<u32, String> {
    let fits = weight <= WEIGHT_MAX;
    fits.then_some(weight).ok_or_else(|| format!("use a weight from 0 to {WEIGHT_MAX}"))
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
        return Ok(());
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

fn check_list(spec: &ServiceSpec) -> Result<(), String> {
    if spec.backends().len() > BACKENDS_MAX {
        return Err(format!("a service may have {BACKENDS_MAX} external backends at most"));
    }
    let targets = target_ports(spec.ports());
    let mut seen = BTreeSet::new();
    for ExternalBackend { address, weight } in spec.backends() {
        let server: Server = address.parse()?;
        checked_weight(*weight)?;
        if server.to_string() != *address {
            return Err(format!("write {address} as {server}"));
        }
        if !seen.insert(server) {
            return Err(format!("{server} is listed twice"));
        }
        if server.port.is_some() && targets.len() > 1 {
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

    pub(crate) fn servers(&self) -> impl Iterator<Item = Server> {
        self.backends().iter().filter_map(|it| it.address.parse().ok())
    }

    /// Whether it has only external backends, each with its own port.
    pub(crate) fn has_only_servers_with_ports(&self) -> bool {
        self.image().is_empty()
            && self.servers().all(|it| it.port.is_some())
            && !self.backends().is_empty()
    }

    fn has_tasks(&self) -> bool {
        self.replicas > 0 || self.mode().is_global() || self.autoscale.is_some()
    }
}

#[cfg(test)]
mod tests;
