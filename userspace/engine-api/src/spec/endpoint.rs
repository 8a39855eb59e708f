//! How a service is reached: `EndpointSpec`.

use shoal_api as cluster;
use shoal_api::{Affinity, EndpointMode, Protocol, PublishMode};

use super::{Words, non_default};
use crate::error::Error;
use crate::object::object;

const MODE: Words<EndpointMode> = Words {
    what: "endpoint mode",
    words: &[(EndpointMode::Vip, "vip"), (EndpointMode::Dnsrr, "dnsrr")],
};

const PROTOCOL: Words<Protocol> =
    Words { what: "protocol", words: &[(Protocol::Tcp, "tcp"), (Protocol::Udp, "udp")] };

const PUBLISH: Words<PublishMode> = Words {
    what: "publish mode",
    words: &[(PublishMode::Ingress, "ingress"), (PublishMode::Host, "host")],
};

const AFFINITY: Words<Affinity> = Words {
    what: "affinity",
    words: &[(Affinity::None, "none"), (Affinity::ClientIp, "client-ip")],
};

object! {
    /// How it is reached. The last two fields are Shoal's own.
    EndpointSpec {
        mode: String = "Mode",
        ports: Vec<Port> = "Ports",
        affinity: Option<String> = "Affinity",
        allow_from: Option<Vec<String>> = "AllowFrom",
    }

    /// A published port.
    Port {
        name: String = "Name",
        protocol: String = "Protocol",
        target: u32 = "TargetPort",
        published: u32 = "PublishedPort",
        mode: String = "PublishMode",
    }
}

impl EndpointSpec {
    /// As Docker shows it.
    pub fn of(spec: &cluster::EndpointSpec) -> Self {
        let affinity = Some(spec.affinity()).filter(|it| *it != Affinity::None);
        Self {
            mode: MODE.of(spec.mode()),
            ports: ports(&spec.ports),
            affinity: affinity.map(|affinity| AFFINITY.of(affinity)),
            allow_from: Some(spec.allow_from.clone()).filter(|from| !from.is_empty()),
            ..Self::default()
        }
    }

    /// As the cluster keeps it; `None` where nothing is said.
    ///
    /// * `stored` - keeps Shoal's own fields, of which Docker's clients know nothing.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(
        self,
        stored: Option<&cluster::EndpointSpec>,
    ) -> Result<Option<cluster::EndpointSpec>, Error> {
        let affinity = match self.affinity {
            Some(word) => AFFINITY.read(&word)?,
            None => stored.map_or(Affinity::None, cluster::EndpointSpec::affinity),
        };
        let allow_from = self.allow_from.or_else(|| Some(stored?.allow_from.clone()));
        Ok(non_default(cluster::EndpointSpec {
            ports: self.ports.into_iter().map(Port::into_cluster).collect::<Result<_, _>>()?,
            mode: MODE.read(&self.mode)?.into(),
            affinity: affinity.into(),
            allow_from: allow_from.unwrap_or_default(),
        }))
    }
}

impl Port {
    fn into_cluster(self) -> Result<cluster::PortConfig, Error> {
        if self.protocol == "sctp" {
            return Err(Error::missing("SCTP ports are not supported by Shoal"));
        }
        Ok(cluster::PortConfig {
            protocol: PROTOCOL.read(&self.protocol)?.into(),
            target_port: self.target,
            published_port: self.published,
            publish_mode: PUBLISH.read(&self.mode)?.into(),
            ..cluster::PortConfig::default()
        })
    }
}

/// Ports as Docker shows them; one that is not chosen yet has no published port.
pub fn ports(ports: &[cluster::PortConfig]) -> Vec<Port> {
    let port = |port: cluster::PortConfig| Port {
        protocol: PROTOCOL.of(port.protocol()),
        target: port.target_port,
        published: port.published_port,
        mode: PUBLISH.of(port.publish_mode()),
        ..Port::default()
    };
    cluster::single_ports(ports).map(port).collect()
}
