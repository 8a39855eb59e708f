//! Checks the specs of networks, and a service's references to networks.
//!
//! Source: `docker/cli`, cli/command/network/create.go, for the texts.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnetwork::{Ipv4Network, Ipv6Network};
use prost::Message;

use super::common::{name, size};
use super::error::InvalidNetwork;
use super::error::NETWORKS_MAX;
use super::error::{Invalid, NAME_BYTES};
use crate::{
    MTU_OPTION, NetworkAttachmentConfig, NetworkSpec, PortConfig, Predefined, PublishMode,
    ServiceSpec,
};

/// Longest prefix of a subnet. A longer one leaves no room for tasks beside the gateway; Docker's
/// limit.
pub(super) const LONGEST_PREFIX: u32 = 29;
/// Shortest prefix. Addresses are stored as offsets in their subnet, and no cluster has more tasks.
pub(super) const SHORTEST_PREFIX: u32 = 8;
/// Longest prefix of an IPv6 subnet, since an IPv4 address must fit after it.
const LONGEST_PREFIX6: u8 = 96;

/// Smallest MTU that a path between nodes can have: the smallest packet that every link must carry,
/// of IPv4 (RFC 791) or of IPv6 (RFC 8200), and the tunnel's headers of 50 bytes.
const MTU_MIN: u16 = 68 + 50;
const MTU6_MIN: u16 = 1_280 + 50;

/// Checks the parts of a network's spec that do not depend on other objects.
///
/// # Errors
/// The first rule that the spec breaks.
pub fn network_spec(spec: &NetworkSpec) -> Result<(), Invalid> {
    name(&spec.name)?;
    if let Some(network) = Predefined::of(&spec.name) {
        return Err(InvalidNetwork::Predefined { name: network.name() }.into());
    }
    size("network", spec.encoded_len())?;
    if spec.labels.keys().any(String::is_empty) {
        return Err(Invalid::Label);
    }
    options(spec)?;
    addresses(spec)?;
    Ok(addresses6(spec)?)
}

fn options(spec: &NetworkSpec) -> Result<(), InvalidNetwork> {
    let least = if spec.ipv6 { MTU6_MIN } else { MTU_MIN };
    if spec.ingress && spec.is_encrypted() {
        return Err(InvalidNetwork::EncryptedIngress);
    }
    for (name, value) in &spec.options {
        if name == MTU_OPTION && value.parse::<u16>().ok().is_none_or(|mtu| mtu < least) {
            return Err(InvalidNetwork::Mtu { value: value.clone(), least });
        }
    }
    Ok(())
}

/// The gateway's IPv6 address is checked when the network is created, since the IPv4 subnet may be
/// chosen only then.
fn addresses6(spec: &NetworkSpec) -> Result<(), InvalidNetwork> {
    let given = [&spec.subnet6, &spec.gateway6].into_iter().find(|text| !text.is_empty());
    let Some(text) = given else { return Ok(()) };
    if !spec.ipv6 {
        return Err(InvalidNetwork::NotIpv6 { text: text.clone() });
    }
    if spec.subnet6.is_empty() {
        return Err(InvalidNetwork::NoSubnet);
    }
    let subnet = || spec.subnet6.clone();
    let parsed = subnet().parse::<Ipv6Network>().ok().filter(|_| spec.subnet6.contains('/'));
    let parsed = parsed.filter(|parsed| parsed.ip() == parsed.network());
    let parsed = parsed.ok_or_else(|| InvalidNetwork::Subnet { subnet: subnet() })?;
    if parsed.prefix() > LONGEST_PREFIX6 {
        return Err(InvalidNetwork::Subnet6Size { subnet: subnet() });
    }
    // A subnet of zeros would look like no subnet.
    let [first, ..] = parsed.network().octets();
    let usable = first & 0xfe == 0xfc || first & 0xe0 == 0x20;
    if usable { Ok(()) } else { Err(InvalidNetwork::Subnet6Kind { subnet: subnet() }) }
}

pub(super) fn assignable(subnet: Ipv4Network) -> Result<(), InvalidNetwork> {
    match subnet.network().is_loopback() || subnet.network().is_multicast() {
        true => Err(InvalidNetwork::SubnetKind { subnet }),
        false => Ok(()),
    }
}

fn addresses(spec: &NetworkSpec) -> Result<(), InvalidNetwork> {
    if spec.subnet.is_empty() {
        let bare = spec.gateway.is_empty()
            && spec.ip_range.is_empty()
            && spec.aux_addresses.values().all(String::is_empty);
        return if bare { Ok(()) } else { Err(InvalidNetwork::NoSubnet) };
    }
    let invalid = || InvalidNetwork::Subnet { subnet: spec.subnet.clone() };
    let subnet = cidr(&spec.subnet).ok_or_else(invalid)?;
    if !(SHORTEST_PREFIX..=LONGEST_PREFIX).contains(&subnet.prefix().into()) {
        return Err(InvalidNetwork::SubnetSize { subnet: spec.subnet.clone() });
    }
    assignable(subnet)?;
    let within = |what, text: &str, inside: Option<bool>| {
        let text = text.to_owned();
        match inside {
            Some(true) => Ok(()),
            Some(false) => Err(InvalidNetwork::Outside { subnet: spec.subnet.clone(), what, text }),
            None => Err(InvalidNetwork::Part { what, text }),
        }
    };
    // The first and the last address of a subnet cannot be used.
    let holds = |address: Ipv4Addr| {
        subnet.contains(address) && address != subnet.network() && address != subnet.broadcast()
    };
    if !spec.gateway.is_empty() {
        within("gateway", &spec.gateway, spec.gateway.parse().ok().map(holds))?;
    }
    if !spec.ip_range.is_empty() {
        let range = cidr(&spec.ip_range);
        within("range", &spec.ip_range, range.map(|range| range.is_subnet_of(subnet)))?;
    }
    for address in spec.aux_addresses.values() {
        within("aux-address", address, address.parse().ok().map(holds))?;
    }
    Ok(())
}

/// Reads a network like `10.1.0.0/24`. No bits may be set after the prefix.
fn cidr(text: &str) -> Option<Ipv4Network> {
    let network: Ipv4Network = text.parse().ok().filter(|_| text.contains('/'))?;
    (network.ip() == network.network()).then_some(network)
}

/// Checks the networks that a service is on.
pub(super) fn attachments(networks: &[NetworkAttachmentConfig]) -> Result<(), InvalidNetwork> {
    if networks.len() > NETWORKS_MAX {
        return Err(InvalidNetwork::TooMany);
    }
    let mut known = BTreeSet::new();
    for network in networks {
        if network.target.is_empty() {
            return Err(InvalidNetwork::NoTarget);
        }
        if !known.insert(&network.target) {
            return Err(InvalidNetwork::Twice { target: network.target.clone() });
        }
        let wrong = |alias: &&String| {
            !(1..=NAME_BYTES).contains(&alias.len()) || !alias.chars().all(is_of_alias)
        };
        if let Some(alias) = network.aliases.iter().find(wrong) {
            return Err(InvalidNetwork::Alias { alias: alias.clone() });
        }
    }
    Ok(())
}

/// Checks what a service on a predefined network asks for beside it.
pub(super) fn predefined(spec: &ServiceSpec) -> Result<(), InvalidNetwork> {
    let Some(network) = spec.predefined_network() else { return Ok(()) };
    if spec.networks().len() > 1 || !spec.networks()[0].aliases.is_empty() {
        return Err(InvalidNetwork::NotAlone { name: network.name() });
    }
    // A port of the node itself can be reserved, so that no two such tasks come to one node.
    let is_own = |port: &&PortConfig| {
        port.publish_mode() == PublishMode::Host && port.published_port == port.target_port
    };
    match network {
        Predefined::Host => match spec.ports().iter().find(|port| !is_own(port)) {
            Some(port) => Err(InvalidNetwork::HostPort { port: port.target_port }),
            None => Ok(()),
        },
        Predefined::None => match spec.ports().first() {
            Some(port) => Err(InvalidNetwork::NoNetwork { port: port.target_port }),
            None => Ok(()),
        },
    }
}

/// Docker takes more than DNS names, such as `app.` from `app.$DOMAIN` without the variable.
fn is_of_alias(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.*:@".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointSpec, TaskSpec};

    fn check(edit: impl FnOnce(&mut NetworkSpec), expected: &str) {
        let mut spec = NetworkSpec { name: "back".into(), ..NetworkSpec::default() };
        edit(&mut spec);
        let got = network_spec(&spec).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{spec:?}");
    }

    #[test]
    fn a_subnet_is_an_ipv4_network_of_a_size_that_holds_tasks() {
        check(|_| {}, "");
        check(|spec| spec.subnet = "10.1.0.0/24".into(), "");
        for bad in ["10.1.0.0", "10.1.0.5/24", "fd00::/64", "ten"] {
            let text = format!("ipam configuration: invalid subnet {bad}");
            check(|spec| spec.subnet = bad.into(), &text);
        }
        let text = "ipam configuration: invalid subnet 10.1.0.0/30: the prefix must be /8 to /29";
        check(|spec| spec.subnet = "10.1.0.0/30".into(), text);
        for bad in ["127.1.0.0/24", "239.0.0.0/24"] {
            let text = InvalidNetwork::SubnetKind { subnet: bad.parse().unwrap() }.to_string();
            check(|spec| spec.subnet = bad.into(), &text);
            assert_eq!(
                super::super::address_pools(&[bad.into()], 0).unwrap_err().to_string(),
                text
            );
        }
    }

    #[test]
    fn parts_of_a_subnet_lie_in_it() {
        let part = |edit: fn(&mut NetworkSpec), text: &str| {
            check(
                |spec| {
                    spec.subnet = "10.1.0.0/24".into();
                    edit(spec);
                },
                text,
            );
        };
        part(|spec| spec.gateway = "10.1.0.254".into(), "");
        part(|spec| spec.ip_range = "10.1.0.128/25".into(), "");
        part(|spec| drop(spec.aux_addresses.insert("nas".into(), "10.1.0.9".into())), "");
        let text = "ipam configuration: subnet 10.1.0.0/24 does not contain gateway 10.2.0.1";
        part(|spec| spec.gateway = "10.2.0.1".into(), text);
        let text = "ipam configuration: subnet 10.1.0.0/24 does not contain gateway 10.1.0.255";
        part(|spec| spec.gateway = "10.1.0.255".into(), text);
        part(|spec| spec.gateway = "x".into(), "ipam configuration: invalid gateway x");
        let text = "ipam configuration: subnet 10.1.0.0/24 does not contain range 10.0.0.0/8";
        part(|spec| spec.ip_range = "10.0.0.0/8".into(), text);
        let text = "every ip-range or gateway must have a corresponding subnet";
        check(|spec| spec.gateway = "10.1.0.1".into(), text);
    }

    #[test]
    fn an_ipv6_subnet_has_room_for_ipv4_addresses_and_is_asked_for() {
        let six = |subnet: &str, text: &str| {
            check(
                |spec| {
                    spec.ipv6 = true;
                    spec.subnet6 = subnet.into();
                },
                text,
            );
        };
        six("", "");
        six("fd00:1::/64", "");
        six("2001:db8::/96", "");
        for bad in ["fd00::", "fd00::1/64", "10.1.0.0/24"] {
            six(bad, &format!("ipam configuration: invalid subnet {bad}"));
        }
        let invalid = "ipam configuration: invalid subnet";
        six("fd00::/112", &format!("{invalid} fd00::/112: an IPv6 prefix must be /96 or shorter"));
        for bad in ["fe80::/64", "::/96", "::ffff:0:0/96", "ff05::/64"] {
            let why = "an IPv6 subnet must be unique local (fc00::/7) or global (2000::/3)";
            six(bad, &format!("{invalid} {bad}: {why}"));
        }
        let text = "ipam configuration: IPv6 has not been enabled for this network, but \
                    fd00::/64 is given";
        check(|spec| spec.subnet6 = "fd00::/64".into(), text);
    }

    #[test]
    fn of_the_drivers_options_the_mtu_is_known_and_has_bounds() {
        let option = |name: &str, value: &str, ipv6: bool, text: &str| {
            check(
                |spec| {
                    spec.ipv6 = ipv6;
                    spec.options.insert(name.into(), value.into());
                },
                text,
            );
        };
        option(MTU_OPTION, "1400", true, "");
        option(MTU_OPTION, "1330", true, "");
        option(MTU_OPTION, "118", false, "");
        let wrong = |value: &str, least| {
            format!("invalid value of {MTU_OPTION}: {value}: use {least} to 65535")
        };
        option(MTU_OPTION, "117", false, &wrong("117", 118));
        option(MTU_OPTION, "1329", true, &wrong("1329", 1330));
        option(MTU_OPTION, "large", false, &wrong("large", 118));
        option("encrypted", "", false, "");
        option("encrypted", "false", false, "");
        option("com.docker.network.driver.overlay.vxlanid_list", "4100", false, "");
    }

    #[test]
    fn a_service_is_on_a_network_once_and_its_aliases_are_names() {
        let network = |target: &str, aliases: &[&str]| NetworkAttachmentConfig {
            target: target.into(),
            aliases: aliases.iter().map(|&alias| alias.to_owned()).collect(),
            ..NetworkAttachmentConfig::default()
        };
        let check = |networks: &[NetworkAttachmentConfig], expected: &str| {
            let got = attachments(networks).err().map(|invalid| invalid.to_string());
            assert_eq!(got.unwrap_or_default(), expected);
        };
        check(&[network("a", &["db", "db.local", "_db."]), network("b", &["db"])], "");
        check(&[network("a", &[]), network("a", &[])], "network a is specified more than once");
        check(&[network("", &[])], "a service's network must have a name");
        check(&[network("a", &["d b"])], "invalid network alias \"d b\"");
        check(&[network("a", &[""])], "invalid network alias \"\"");
    }

    #[test]
    fn a_predefined_network_stands_alone_and_has_the_nodes_own_ports() {
        let on = |network: &str, ports: &[(u32, u32, PublishMode)]| {
            let target = network.to_owned();
            let networks = vec![NetworkAttachmentConfig { target, ..Default::default() }];
            let port = |&(published_port, target_port, mode): &(u32, u32, PublishMode)| {
                let publish_mode = mode.into();
                PortConfig { published_port, target_port, publish_mode, ..PortConfig::default() }
            };
            let ports = ports.iter().map(port).collect();
            ServiceSpec {
                task: Some(TaskSpec { networks, ..TaskSpec::default() }.into()),
                endpoint: Some(EndpointSpec { ports, ..EndpointSpec::default() }),
                ..ServiceSpec::default()
            }
        };
        let judge = |spec: &ServiceSpec, expected: &str| {
            let got = predefined(spec).err().map(|invalid| invalid.to_string());
            assert!(got.as_deref().unwrap_or_default().starts_with(expected), "{got:?}");
            assert_eq!(got.is_none(), expected.is_empty());
        };
        let (host, ingress) = (PublishMode::Host, PublishMode::Ingress);
        judge(&on("host", &[(9_100, 9_100, host)]), "");
        for port in [(9_100, 9_100, ingress), (9_100, 80, host), (0, 80, host)] {
            let target = port.1;
            judge(
                &on("host", &[port]),
                &format!("port {target} cannot be published with network host"),
            );
            judge(
                &on("none", &[port]),
                &format!("port {target} cannot be published with network none"),
            );
            judge(&on("back", &[port]), "");
        }
        let mut both = on("host", &[]);
        let back = NetworkAttachmentConfig { target: "back".into(), ..Default::default() };
        both.task.as_mut().unwrap().networks.push(back);
        judge(&both, "network host cannot be combined with other networks");
        let text = "operation is not permitted on predefined none network";
        check(|spec| spec.name = "none".into(), text);
    }
}
