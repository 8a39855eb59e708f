//! The endpoint of a service: `EndpointSpec` and its published ports.

use shoal_api as cluster;
use shoal_api::{Affinity, EndpointMode, PortConfig, Protocol, PublishMode};

use crate::convert::{Adapter as _, mirror, non_default};
use crate::{Error, Rest, Texts, object};

object! {
    /// How clients reach a service. `Affinity` and `AllowFrom` are Shoal's own.
    EndpointSpec {
        mode: String = "Mode",
        ports: Vec<Port> = "Ports",
        affinity: Option<String> = "Affinity",
        allow_from: Option<Vec<String>> = "AllowFrom",
    }
}

mirror! {
    /// A published port.
    struct Port for PortConfig {
        protocol: String = "Protocol", via Protocol, compose "protocol";
        target_port: u32 = "TargetPort", compose "target";
        published_port: u32 = "PublishedPort", compose "published";
        publish_mode: String = "PublishMode", via PublishMode, compose "mode";
    }
    // The endpoint holds it.
    docker_only { name: String = "Name" => String::new(); }
    // `ports` lists each port of a range.
    stored_only { count }
    check check_port;
}

impl EndpointSpec {
    pub(crate) fn of(spec: cluster::EndpointSpec) -> Self {
        let affinity = non_default(spec.affinity()).map(|it| it.word().to_owned());
        let ports = named(&spec.ports, &spec);
        let cluster::EndpointSpec { mode, allow_from, affinity: _, ports: _, port_names: _ } = spec;
        Self {
            mode: EndpointMode::to_json(mode),
            ports,
            affinity,
            allow_from: non_default(allow_from),
            rest: Rest::new(),
        }
    }

    /// * `stored` - supplies Shoal's own fields if they are missing: Docker's clients drop them.
    pub(crate) fn into_cluster(
        self,
        stored: Option<&cluster::EndpointSpec>,
    ) -> Result<cluster::EndpointSpec, Error> {
        let Self { mode, ports, affinity, allow_from, rest: _ } = self;
        let stored = stored.cloned().unwrap_or_default();
        let mut spec = cluster::EndpointSpec {
            affinity: affinity.map_or(Ok(stored.affinity), Affinity::to_stored)?,
            mode: EndpointMode::to_stored(mode)?,
            allow_from: allow_from.unwrap_or(stored.allow_from),
            ports: Vec::new(),
            port_names: Texts::new(),
        };
        for mut port in ports {
            let name = std::mem::take(&mut port.name);
            spec.push_port(port.try_into()?, &name);
        }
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
