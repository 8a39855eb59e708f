//! The endpoint of a service: `EndpointSpec` and its published ports.

use std::collections::HashSet;
use std::net::IpAddr;

use shoal_api as cluster;
use shoal_api::{Affinity, EndpointMode, IpAddress, PortConfig, Protocol, PublishMode, address};

use crate::convert::{Adapter, mirror, non_default};
use crate::{Error, Rest, Texts, object};

object! {
    /// How clients reach a service. All but `Mode` and `Ports` are Shoal's own.
    EndpointSpec {
        mode: String = "Mode",
        ports: Vec<Port> = "Ports",
        affinity: Option<String> = "Affinity",
        allow_from: Option<Vec<String>> = "AllowFrom",
        deny_from: Option<Vec<String>> = "DenyFrom",
        rate_limit: Option<u32> = "RateLimit",
        client_rate_limit: Option<u32> = "ClientRateLimit",
    }
}

mirror! {
    /// A published port. `HostIP` is Shoal's own.
    struct Port for PortConfig {
        protocol: String = "Protocol", via Protocol, compose "protocol";
        target_port: u32 = "TargetPort", compose "target";
        published_port: u32 = "PublishedPort", compose "published";
        publish_mode: String = "PublishMode", via PublishMode, compose "mode";
        host_ip: Option<String> = "HostIP", via IpAddress, compose "host_ip";
    }
    // The endpoint holds it.
    docker_only { name: String = "Name" => String::new(); }
    // `ports` lists each port of a range.
    stored_only { count }
    check check_port;
}

impl Adapter<Option<Self>, Option<String>> for IpAddress {
    fn to_json(stored: Option<Self>) -> Option<String> {
        stored.map(|ip| IpAddr::from(ip).to_string())
    }

    fn to_stored(json: Option<String>) -> Result<Option<Self>, Error> {
        let ip = json.map_or(Ok(None), |text| address::host_ip(&text));
        Ok(ip.map_err(|error| Error::Invalid(error.to_string()))?.map(Self::from))
    }
}

impl EndpointSpec {
    pub(crate) fn of(spec: cluster::EndpointSpec) -> Self {
        let affinity = non_default(spec.affinity()).map(|it| it.word().to_owned());
        let ports = named(&spec.ports, &spec);
        let cluster::EndpointSpec {
            mode,
            allow_from,
            deny_from,
            rate_limit,
            client_rate_limit,
            affinity: _,
            ports: _,
            port_names: _,
        } = spec;
        Self {
            mode: EndpointMode::to_json(mode),
            ports,
            affinity,
            allow_from: non_default(allow_from),
            deny_from: non_default(deny_from),
            rate_limit: non_default(rate_limit),
            client_rate_limit: non_default(client_rate_limit),
            rest: Rest::new(),
        }
    }

    /// * `stored` - supplies Shoal's own fields if they are missing: Docker's clients drop them.
    pub(crate) fn into_cluster(
        self,
        stored: Option<&cluster::EndpointSpec>,
    ) -> Result<cluster::EndpointSpec, Error> {
        let Self {
            mode,
            ports,
            affinity,
            allow_from,
            deny_from,
            rate_limit,
            client_rate_limit,
            rest: _,
        } = self;
        let stored = stored.cloned().unwrap_or_default();
        let mut spec = cluster::EndpointSpec {
            affinity: affinity.map_or(Ok(stored.affinity), Affinity::to_stored)?,
            mode: EndpointMode::to_stored(mode)?,
            allow_from: allow_from.unwrap_or(stored.allow_from),
            deny_from: deny_from.unwrap_or(stored.deny_from),
            rate_limit: rate_limit.unwrap_or(stored.rate_limit),
            client_rate_limit: client_rate_limit.unwrap_or(stored.client_rate_limit),
            ports: Vec::new(),
            port_names: Texts::new(),
        };
        let mut stated = HashSet::new();
        for mut port in ports {
            let (name, is_stated) = (std::mem::take(&mut port.name), port.host_ip.is_some());
            let port: PortConfig = port.try_into()?;
            stated.extend(is_stated.then_some(port));
            spec.push_port(port, &name);
        }
        spec.keep_addresses(&stored.ports, &stated);
        Ok(spec)
    }
}

/// Each port, also of a range. One that is not allocated yet has no `PublishedPort`.
#[must_use]
pub fn ports(ports: &[PortConfig]) -> Vec<Port> {
    cluster::single_ports(ports).map(Port::from).collect()
}

/// The same for the ports that a service has got, with the names that its spec gives them.
#[must_use]
pub fn service_ports(service: &cluster::Service) -> Vec<Port> {
    let spec = service.spec.as_ref().and_then(|spec| spec.endpoint.as_ref());
    spec.map_or_else(|| ports(&service.ports), |spec| named(&service.ports, spec))
}

fn named(ports: &[PortConfig], spec: &cluster::EndpointSpec) -> Vec<Port> {
    let named = |port| Port { name: spec.port_name(port).to_owned(), ..Port::from(port) };
    cluster::single_ports(ports).map(named).collect()
}

fn check_port(port: &Port) -> Result<(), Error> {
    match port.protocol.as_str() {
        "sctp" => Err(Error::Unsupported("SCTP ports are not supported by Shoal".into())),
        _ => Ok(()),
    }
}
