//! A network, as `docker network inspect` shows it.

use shoal_api::Network as Stored;
use shoal_docker_model::{Ipam, Texts, ipam, object};

use crate::time;
use crate::version::Version;

/// Docker's name for the number of a network in the packets between nodes.
const VXLAN_ID: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// First version whose clients know networks without IPv4.
const IPV4: Version = Version(48);

object! {
    /// In Docker's order, which users see.
    Network {
        name: String = "Name" always,
        id: String = "Id" always,
        created: String = "Created" always,
        scope: String = "Scope" always,
        driver: String = "Driver" always,
        ipv4: bool = "EnableIPv4",
        ipv6: bool = "EnableIPv6" always,
        ipam: Ipam = "IPAM" always,
        internal: bool = "Internal" always,
        attachable: bool = "Attachable" always,
        ingress: bool = "Ingress" always,
        config_from: ConfigFrom = "ConfigFrom" always,
        config_only: bool = "ConfigOnly" always,
        containers: Option<Texts> = "Containers" always,
        options: Texts = "Options" always,
        labels: Texts = "Labels" always,
    }

    /// Which Shoal's networks do not have.
    ConfigFrom { network: String = "Network" always, }
}

impl Network {
    /// As a client of a version knows it.
    pub fn of(network: &Stored, version: Version) -> Self {
        let spec = network.spec.clone().unwrap_or_default();
        let mut options = spec.options;
        if network.vni != 0 {
            options.insert(VXLAN_ID.into(), network.vni.to_string());
        }
        Self {
            name: spec.name,
            id: network.id.clone(),
            created: time::rfc3339(network.meta.unwrap_or_default().created_at_ns),
            scope: network.scope().into(),
            driver: network.driver().into(),
            ipv4: version >= IPV4,
            ipv6: network.cidr6().is_some(),
            ipam: ipam(network),
            internal: spec.internal,
            ingress: spec.ingress,
            attachable: spec.attachable,
            options,
            labels: spec.labels,
            ..Self::default()
        }
    }
}
