//! The request to create a network, and the IPAM settings of an existing one.

use shoal_api::{Network, NetworkSpec};

use crate::{Error, IsSet, Texts, object};

object! {
    /// A request for a network.
    NetworkRequest {
        name: String = "Name",
        driver: String = "Driver",
        scope: String = "Scope",
        ipv4: Option<bool> = "EnableIPv4",
        ipv6: Option<bool> = "EnableIPv6",
        ipam: Option<Ipam> = "IPAM",
        internal: bool = "Internal",
        attachable: bool = "Attachable",
        ingress: bool = "Ingress",
        config_only: bool = "ConfigOnly",
        options: Texts = "Options",
        labels: Texts = "Labels",
    }

    /// Where addresses come from.
    Ipam {
        driver: String = "Driver",
        options: Option<Texts> = "Options" always,
        config: Vec<Pool> = "Config",
    }

    /// A subnet.
    Pool {
        subnet: String = "Subnet",
        range: String = "IPRange",
        gateway: String = "Gateway",
        aux: Texts = "AuxiliaryAddresses",
    }
}

/// One subnet of each family at the most.
const FAMILIES: &str = "a network can have at most one IPv4 subnet and one IPv6 subnet";

impl NetworkRequest {
    /// The spec to store.
    ///
    /// # Errors
    /// The request uses an unsupported feature.
    pub fn into_cluster(self) -> Result<NetworkSpec, Error> {
        if self.driver != "overlay" {
            let driver = if self.driver.is_empty() { "bridge" } else { &self.driver };
            return Err(Error::Unsupported(format!(
                "network driver {driver:?} is not supported by Shoal: use --driver overlay"
            )));
        }
        let missing = [
            (self.config_only, "config-only networks"),
            (self.rest.get("ConfigFrom").is_some_and(IsSet::is_set), "networks with --config-from"),
            (
                self.scope == "local" || self.scope == "global",
                "overlay networks with local or global scope",
            ),
            (self.ipv4 == Some(false), "networks without IPv4"),
        ];
        if let Some((_, what)) = missing.into_iter().find(|(asked, _)| *asked) {
            return Err(Error::Unsupported(format!("{what} are not supported by Shoal")));
        }
        let ipam = self.ipam.unwrap_or_default();
        if !matches!(ipam.driver.as_str(), "" | "default")
            || ipam.options.is_some_and(|it| it.is_set())
        {
            return Err(Error::Unsupported(
                "IPAM drivers and their options are not supported by Shoal".into(),
            ));
        }
        let (six, four): (Vec<_>, Vec<_>) =
            ipam.config.into_iter().partition(|pool| pool.subnet.contains(':'));
        if four.len() > 1 || six.len() > 1 {
            return Err(Error::Unsupported(FAMILIES.into()));
        }
        let four = four.into_iter().next().unwrap_or_default();
        let six = six.into_iter().next();
        let ipv6 = self.ipv6.unwrap_or_default() || six.is_some();
        let six = six.unwrap_or_default();
        Ok(NetworkSpec {
            name: self.name,
            subnet: four.subnet,
            ingress: self.ingress,
            labels: self.labels,
            internal: self.internal,
            gateway: four.gateway,
            ip_range: four.range,
            aux_addresses: four.aux,
            ipv6,
            subnet6: six.subnet,
            gateway6: six.gateway,
            options: self.options,
            attachable: self.attachable,
        })
    }
}

/// A network's subnets as they were chosen.
pub fn ipam(network: &Network) -> Ipam {
    let spec = network.spec.clone().unwrap_or_default();
    let gateway = network.gateway.split('/').next().unwrap_or_default();
    let four = Pool {
        subnet: network.cidr().map(|subnet| subnet.to_string()).unwrap_or_default(),
        range: spec.ip_range,
        gateway: gateway.to_owned(),
        aux: spec.aux_addresses,
        ..Pool::default()
    };
    let six = network.cidr6().zip(network.gateway6()).map(|(subnet, gateway)| Pool {
        subnet: subnet.to_string(),
        gateway: gateway.to_string(),
        ..Pool::default()
    });
    let extensions = network.extension_cidrs().map(|subnet| Pool {
        subnet: subnet.to_string(),
        gateway: subnet.nth(1).map(|it| it.to_string()).unwrap_or_default(),
        ..Pool::default()
    });
    let config = std::iter::once(four)
        .chain(six)
        .chain(extensions)
        .filter(|pool| !pool.subnet.is_empty())
        .collect();
    Ipam { driver: "default".into(), config, ..Ipam::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(value: Value) -> Result<NetworkSpec, Error> {
        serde_json::from_value::<NetworkRequest>(value).unwrap().into_cluster()
    }

    #[test]
    fn an_overlay_network_is_the_clusters() {
        let spec = read(json!({
            "Name": "back", "CheckDuplicate": true, "Driver": "overlay", "Internal": true,
            "EnableIPv6": false, "ConfigFrom": { "Network": "" }, "Options": {}, "Labels": null,
            "IPAM": { "Driver": "default", "Options": {}, "Config": [
                { "Subnet": "10.5.0.0/24", "Gateway": "10.5.0.9", "IPRange": "10.5.0.0/25" },
                { "Subnet": "fd00::/64" },
            ] },
        }));
        let expected = NetworkSpec {
            name: "back".into(),
            subnet: "10.5.0.0/24".into(),
            gateway: "10.5.0.9".into(),
            ip_range: "10.5.0.0/25".into(),
            internal: true,
            ipv6: true,
            subnet6: "fd00::/64".into(),
            ..NetworkSpec::default()
        };
        assert_eq!(spec.unwrap(), expected);
    }

    #[test]
    fn others_are_refused_with_what_is_missing() {
        let check = |value: Value, expected: &str| {
            let error = read(value).unwrap_err();
            assert!(
                matches!(&error, Error::Unsupported(why) if why.contains(expected)),
                "{error:?}"
            );
        };
        check(
            json!({}),
            "network driver \"bridge\" is not supported by Shoal: use --driver overlay",
        );
        check(json!({ "Driver": "macvlan" }), "\"macvlan\"");
        check(json!({ "Driver": "overlay", "IPAM": { "Driver": "x" } }), "IPAM drivers");
    }
}
