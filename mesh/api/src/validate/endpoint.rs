//! Checks the ports that a service publishes.
//!
//! Whether another service has a port already is checked in the crate `control`.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go, `validateEndpointSpec`, for the texts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::{
    Affinity, EndpointMode, EndpointSpec, Protocol, PublishMode, address, deny_list, rate,
};

/// Networks that one service can allow as clients. The whole list is sent to every node when the
/// service's routes change. Providers that publish lists of their networks stay below this number.
pub const ALLOW_FROM_MAX: usize = 256;

/// Why ports are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidEndpoint {
    /// Port 0, or above 65535.
    #[error("EndpointSpec: {which} port {port} is not in the range 1-65535")]
    Port {
        /// `target` or `published`.
        which: &'static str,
        port: u32,
    },
    /// The cluster chooses single ports only.
    #[error("EndpointSpec: a range of {count} ports needs a starting published port")]
    RangeWithoutPort { count: u32 },
    /// The service publishes the same port twice.
    #[error("EndpointSpec: duplicate published ports provided")]
    Duplicate,
    /// In ingress mode a service needs a virtual IP, which it does not have with `dnsrr`.
    #[error("EndpointSpec: port published with ingress mode can't be used with dnsrr mode")]
    IngressByName,
    /// Not a network.
    #[error(
        "EndpointSpec: invalid network \"{network}\" to allow clients from: expected one like \
         10.0.0.0/8 or 2001:db8::/32"
    )]
    NoNetwork { network: String },
    /// The address has bits set after its prefix. That may be a typing error, and would let in all
    /// who have the prefix.
    #[error(
        "EndpointSpec: network \"{network}\" to allow clients from has host bits set: use {meant}, \
         or the address alone"
    )]
    HostBits {
        network: String,
        /// The network without those bits.
        meant: IpNetwork,
    },
    /// More than [`ALLOW_FROM_MAX`] networks.
    #[error(
        "EndpointSpec: clients are allowed from {count} networks, which exceeds the limit of \
         {ALLOW_FROM_MAX}"
    )]
    TooManyNetworks {
        /// Their number.
        count: usize,
    },
    /// The same for the deny list.
    #[error(
        "EndpointSpec: {count} networks are denied, which exceeds the limit of {ALLOW_FROM_MAX} \
         for one service: put longer lists into the cluster's, with `shoal deny add`"
    )]
    TooManyDenied { count: usize },
    /// An entry of the deny list is no network.
    #[error("EndpointSpec: {0}")]
    Denied(#[from] deny_list::InvalidDenied),
    /// More than [`rate::MOST`].
    #[error("EndpointSpec: a rate limit of {rate}/s exceeds the maximum of {}/s", rate::MOST)]
    Rate { rate: u32 },
    /// No node can have this address.
    #[error("EndpointSpec: a port cannot be published on {ip}: {why}")]
    HostIp { ip: IpAddr, why: &'static str },
    /// This release has no such value.
    #[error("EndpointSpec: invalid {what}: \"{number}\"")]
    Unknown {
        /// `resolution mode`, `affinity`, `protocol`, `publish mode`.
        what: &'static str,
        number: i32,
    },
}

/// Checks the whole endpoint.
pub(super) fn check(endpoint: &EndpointSpec) -> Result<(), InvalidEndpoint> {
    let mode = known::<EndpointMode>("resolution mode", endpoint.mode)?;
    known::<Affinity>("affinity", endpoint.affinity)?;
    if endpoint.allow_from.len() > ALLOW_FROM_MAX {
        return Err(InvalidEndpoint::TooManyNetworks { count: endpoint.allow_from.len() });
    }
    endpoint.allow_from.iter().try_for_each(|network| client_network(network).map(drop))?;
    if endpoint.deny_from.len() > ALLOW_FROM_MAX {
        return Err(InvalidEndpoint::TooManyDenied { count: endpoint.deny_from.len() });
    }
    endpoint.deny_from.iter().try_for_each(|network| deny_list::network(network).map(drop))?;
    let rate = endpoint.rate_limit.max(endpoint.client_rate_limit);
    if rate > rate::MOST {
        return Err(InvalidEndpoint::Rate { rate });
    }
    let mut published = BTreeSet::new();
    for port in &endpoint.ports {
        known::<Protocol>("protocol", port.protocol)?;
        let publish = known::<PublishMode>("publish mode", port.publish_mode)?;
        range("target", port.target_port, 1)?;
        range("published", port.published_port, 0)?;
        if port.count > 1 {
            if port.published_port == 0 {
                return Err(InvalidEndpoint::RangeWithoutPort { count: port.count });
            }
            let last = |first: u32| first.saturating_add(port.count - 1);
            range("target", last(port.target_port), 1)?;
            range("published", last(port.published_port), 1)?;
        }
        if mode == EndpointMode::Dnsrr && publish == PublishMode::Ingress {
            return Err(InvalidEndpoint::IngressByName);
        }
        if let Some(ip) = port.ip() {
            let in_host_mode = port.is_host().then_some(
                "host mode does not support a host IP: use ingress, or open the port with the \
                 address [::]",
            );
            if let Some(why) = address::unusable(ip).or(in_host_mode) {
                return Err(InvalidEndpoint::HostIp { ip, why });
            }
        }
        let mut singles = port.each().filter(|single| single.published_port != 0);
        if !singles.all(|single| published.insert(single.key())) {
            return Err(InvalidEndpoint::Duplicate);
        }
    }
    Ok(())
}

/// The networks that an entry of an allow list stands for: the word `all` for every client of both
/// families, and any other text for itself.
#[must_use]
pub fn allowed_networks(word: &str) -> Vec<&str> {
    if word == "all" { vec!["0.0.0.0/0", "::/0"] } else { vec![word] }
}

/// Reads a network whose clients are allowed.
///
/// # Errors
/// The text is not a network, or has bits set after its prefix.
pub fn client_network(text: &str) -> Result<IpNetwork, InvalidEndpoint> {
    // `ipnetwork` also accepts an address without a prefix.
    let network: IpNetwork = text
        .parse()
        .ok()
        .filter(|_| text.contains('/'))
        .ok_or_else(|| InvalidEndpoint::NoNetwork { network: text.to_owned() })?;
    let meant = IpNetwork::new(network.network(), network.prefix()).expect("the prefix is its own");
    match network == meant {
        true => Ok(network),
        false => Err(InvalidEndpoint::HostBits { network: text.to_owned(), meant }),
    }
}

fn range(which: &'static str, port: u32, least: u32) -> Result<(), InvalidEndpoint> {
    let fits = (least..=65_535).contains(&port);
    if fits { Ok(()) } else { Err(InvalidEndpoint::Port { which, port }) }
}

fn known<T: TryFrom<i32>>(what: &'static str, number: i32) -> Result<T, InvalidEndpoint> {
    T::try_from(number).map_err(|_| InvalidEndpoint::Unknown { what, number })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PortConfig;

    fn port(published_port: u32, target_port: u32) -> PortConfig {
        PortConfig { published_port, target_port, ..PortConfig::default() }
    }

    fn host(port: PortConfig) -> PortConfig {
        PortConfig { publish_mode: PublishMode::Host.into(), ..port }
    }

    fn check_ports(mode: EndpointMode, ports: &[PortConfig], expected: &str) {
        let endpoint =
            EndpointSpec { ports: ports.to_vec(), mode: mode.into(), ..EndpointSpec::default() };
        let got = check(&endpoint).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{endpoint:?}");
    }

    #[test]
    fn ports_are_in_range_and_published_once() {
        let check = |ports: &[PortConfig], text| check_ports(EndpointMode::Vip, ports, text);
        check(&[port(0, 0)], "EndpointSpec: target port 0 is not in the range 1-65535");
        let text = "EndpointSpec: published port 70000 is not in the range 1-65535";
        check(&[port(70_000, 80)], text);
        let text = "EndpointSpec: duplicate published ports provided";
        check(&[port(8080, 80), port(8080, 81)], text);
        check(&[port(8080, 80), host(port(8080, 81))], text);
        check(&[port(0, 80), port(0, 81), port(8080, 80)], "");
        let udp = PortConfig { protocol: Protocol::Udp.into(), ..port(8080, 80) };
        check(&[port(8080, 80), udp], "");
    }

    #[test]
    fn a_range_has_room_and_meets_no_other_port() {
        let check = |ports: &[PortConfig], text| check_ports(EndpointMode::Vip, ports, text);
        let range = |published, target, count| PortConfig { count, ..port(published, target) };
        check(&[range(1, 1, 65_535)], "");
        let text = "EndpointSpec: published port 65536 is not in the range 1-65535";
        check(&[range(2, 1, 65_535)], text);
        let text = "EndpointSpec: target port 4294967295 is not in the range 1-65535";
        check(&[range(1, 1, u32::MAX)], text);
        let text = "EndpointSpec: duplicate published ports provided";
        check(&[range(10_000, 1, 5_000), port(14_999, 80)], text);
        check(&[range(10_000, 1, 5_000), port(15_000, 80)], "");
        let text = "EndpointSpec: a range of 300 ports needs a starting published port";
        check(&[range(0, 1, 300)], text);
    }

    #[test]
    fn a_service_without_an_address_publishes_in_host_mode_only() {
        let check = |ports: &[PortConfig], text| check_ports(EndpointMode::Dnsrr, ports, text);
        check(&[host(port(8080, 80))], "");
        check(&[], "");
        let text = "EndpointSpec: port published with ingress mode can't be used with dnsrr mode";
        check(&[host(port(8080, 80)), port(0, 81)], text);
    }

    #[test]
    fn clients_are_allowed_from_networks() {
        let check = |allow_from: &[&str], expected: &str| {
            let allow_from = allow_from.iter().map(|&network| network.to_owned()).collect();
            let endpoint = EndpointSpec { allow_from, ..EndpointSpec::default() };
            let got = check(&endpoint).err().map(|invalid| invalid.to_string());
            assert_eq!(got.unwrap_or_default(), expected, "{endpoint:?}");
        };
        check(&["10.0.0.0/8", "192.0.2.7/32", "0.0.0.0/0", "2001:db8::/32", "::/0"], "");
        for none in ["", "office", "10.0.0.1", "10.0.0.0/33", "2001:db8::/129"] {
            let text = format!(
                "EndpointSpec: invalid network \"{none}\" to allow clients from: expected one like \
                 10.0.0.0/8 or 2001:db8::/32"
            );
            check(&["10.0.0.0/8", none], &text);
        }
        let text = "EndpointSpec: network \"10.1.0.0/8\" to allow clients from has host bits \
             set: use 10.0.0.0/8, or the address alone";
        check(&["10.1.0.0/8"], text);
        check(&["10.0.0.0/8"; ALLOW_FROM_MAX], "");
        let text = "EndpointSpec: clients are allowed from 257 networks, which exceeds the limit \
             of 256";
        check(&["10.0.0.0/8"; ALLOW_FROM_MAX + 1], text);
    }

    #[test]
    fn numbers_of_a_newer_release_are_refused() {
        let newer = PortConfig { protocol: 2, ..port(0, 80) };
        check_ports(EndpointMode::Vip, &[newer], "EndpointSpec: invalid protocol: \"2\"");
    }
}
