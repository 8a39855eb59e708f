//! The endpoint of a service: `EndpointSpec` and its published ports.

use shoal_api as cluster;
use shoal_api::{Affinity, EndpointMode, PortConfig, Protocol, PublishMode};

use crate::convert::{Adapter as _, List, mirror, non_default};
use crate::{Error, Rest, object};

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
    docker_only { name: String = "Name" => String::new(); }
    // `ports` lists each port of a range.
    stored_only { count }
    check check_port;
}

impl EndpointSpec {
    pub(crate) fn of(spec: cluster::EndpointSpec) -> Self {
        let affinity = non_default(spec.affinity()).map(|it| it.word().to_owned());
        let cluster::EndpointSpec { ports, mode, affinity: _, allow_from } = spec;
        Self {
            mode: EndpointMode::to_json(mode),
            ports: self::ports(&ports),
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
        Ok(cluster::EndpointSpec {
            affinity: affinity.map_or(Ok(stored.affinity), Affinity::to_stored)?,
            ports: List::to_stored(ports)?,
            mode: EndpointMode::to_stored(mode)?,
            allow_from: allow_from.unwrap_or(stored.allow_from),
        })
    }
}

/// Each port, also of a range. One that is not allocated yet has no `PublishedPort`.
#[must_use]
pub fn ports(ports: &[PortConfig]) -> Vec<Port> {
    cluster::single_ports(ports).map(Port::from).collect()
}

fn check_port(port: &Port) -> Result<(), Error> {
    match port.protocol.as_str() {
        "sctp" => Err(Error::Unsupported("SCTP ports are not supported by Shoal".into())),
        _ => Ok(()),
    }
}
