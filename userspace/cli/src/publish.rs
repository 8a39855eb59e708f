//! `-p`: what a service publishes.
//!
//! Short form `[[IP:]PUBLISHED:]TARGET[/PROTOCOL]`, where both ports may be ranges of equal length,
//! or long form `published=8080,target=80,protocol=tcp,mode=ingress,host_ip=192.0.2.80`.

use std::ops::RangeInclusive;

use shoal_api::{IpAddress, PortConfig, Protocol, PublishMode, address};

/// The ports of one `-p`.
#[derive(Clone, Debug, PartialEq)]
pub struct Ports(pub Vec<PortConfig>, String);

impl Ports {
    /// The argument as it was given.
    pub fn text(&self) -> &str {
        &self.1
    }

    /// Warns of an address that restricts less than it seems to.
    pub fn warning(&self) -> Option<String> {
        let text = self.text();
        let mut fields = text.split(',').filter_map(|field| field.split_once('='));
        let long = fields.find(|(key, _)| matches!(*key, "host_ip" | "host-ip"));
        let ip = long.map(|(_, ip)| ip).or_else(|| text.rsplitn(3, ':').nth(2))?;
        address::host_ip_warning(ip).map(|warning| format!("--publish {text}: {warning}"))
    }
}

/// Reads one `-p`.
///
/// # Errors
/// One sentence that says which part is wrong.
pub fn parse(text: &str) -> Result<Ports, String> {
    let ports = if text.contains('=') { vec![long(text)?] } else { short(text)? };
    Ok(Ports(ports, text.to_owned()))
}

fn long(text: &str) -> Result<PortConfig, String> {
    let (mut target, mut published, mut protocol_) = (None, None, Protocol::Tcp);
    let (mut mode, mut ip) = (PublishMode::Ingress, None);
    for field in text.split(',') {
        let Some((key, value)) = field.split_once('=') else {
            return Err(format!("invalid field '{field}': use KEY=VALUE"));
        };
        match key.trim().to_ascii_lowercase().as_str() {
            "target" => target = Some(port("target", value)?),
            // Docker takes 0 for "choose one" here.
            "published" if value == "0" => published = Some(0),
            "published" => published = Some(port("published", value)?),
            "protocol" => protocol_ = protocol(value)?,
            "mode" => mode = publish_mode(value)?,
            "host_ip" | "host-ip" => ip = host_ip(value)?,
            _ => {
                return Err(format!(
                    "invalid field key '{key}': use target, published, protocol, mode or host_ip"
                ));
            }
        }
    }
    let target = target.ok_or_else(|| "missing mandatory field 'target'".to_owned())?;
    let port = port_config(published.unwrap_or(0), target, protocol_);
    Ok(PortConfig { publish_mode: mode.into(), host_ip: ip, ..port })
}

fn publish_mode(word: &str) -> Result<PublishMode, String> {
    match word.to_ascii_lowercase().as_str() {
        "ingress" => Ok(PublishMode::Ingress),
        "host" => Ok(PublishMode::Host),
        _ => {
            Err(format!("invalid publish mode value ({word}): must be either 'ingress' or 'host'"))
        }
    }
}

fn short(text: &str) -> Result<Vec<PortConfig>, String> {
    let (ports, protocol) = match text.split_once('/') {
        Some((ports, word)) => (ports, protocol(word)?),
        None => (text, Protocol::Tcp),
    };
    let (published, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (ip, published) =
        published.rsplit_once(':').map_or((None, published), |(ip, port)| (Some(ip), port));
    if address::parse(published).is_ok() {
        return Err(format!("the published port is missing: use {published}:PUBLISHED:{target}"));
    }
    let host_ip = ip.map_or(Ok(None), host_ip)?;
    let port =
        |published, target| PortConfig { host_ip, ..port_config(published, target, protocol) };
    let targets = range("target", target)?;
    if published.is_empty() {
        return Ok(targets.map(|target| port(0, target)).collect());
    }
    let published = range("published", published)?;
    if published.len() != targets.len() {
        return Err(format!(
            "the ranges {}-{} and {}-{} differ in length",
            published.start(),
            published.end(),
            targets.start(),
            targets.end()
        ));
    }
    let pairs = published.zip(targets);
    Ok(pairs.map(|(published, target)| port(published, target)).collect())
}

fn host_ip(text: &str) -> Result<Option<IpAddress>, String> {
    Ok(address::host_ip(text).map_err(|error| error.to_string())?.map(Into::into))
}

fn range(which: &str, text: &str) -> Result<RangeInclusive<u16>, String> {
    let Some((first, last)) = text.split_once('-') else {
        let port = port(which, text)?;
        return Ok(port..=port);
    };
    let (first, last) = (port(which, first)?, port(which, last)?);
    if first > last {
        return Err(format!("invalid {which} port range '{text}': it ends before it starts"));
    }
    Ok(first..=last)
}

fn port(which: &str, text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|&port| port != 0);
    port.ok_or_else(|| format!("invalid {which} port '{text}': use a number from 1 to 65535"))
}

fn protocol(word: &str) -> Result<Protocol, String> {
    match word.to_ascii_lowercase().as_str() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "sctp" => Err("sctp is not supported yet: use tcp or udp".to_owned()),
        _ => Err(format!("invalid protocol '{word}': use tcp or udp")),
    }
}

fn port_config(published: u16, target: u16, protocol: Protocol) -> PortConfig {
    PortConfig {
        protocol: protocol.into(),
        target_port: target.into(),
        published_port: published.into(),
        ..PortConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use shoal_terminal::ports::{show, show_host, show_ingress};

    use super::*;

    fn check(text: &str, expected: &str) {
        let ports = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(show(&ports.0), expected, "{text}");
    }

    fn refused(text: &str, expected: &str) {
        assert_eq!(parse(text).map(|ports| ports.0), Err(expected.to_owned()), "{text}");
    }

    #[test]
    fn the_short_form_is_published_then_target_then_protocol() {
        check("8080:80", "*:8080->80/tcp");
        check("8080:80/udp", "*:8080->80/udp");
        check("80", "*:0->80/tcp");
        check(":80", "*:0->80/tcp");
        check("8080-8082:80-82/UDP", "*:8080-8082->80-82/udp");
    }

    #[test]
    fn the_long_form_takes_its_fields_in_any_order() {
        check("published=8080,target=80,protocol=tcp", "*:8080->80/tcp");
        check("protocol=udp,target=80,mode=ingress", "*:0->80/udp");
        check("target=80,published=0", "*:0->80/tcp");
    }

    #[test]
    fn a_port_may_be_the_tasks_own_nodes() {
        let ports = parse("published=8080,target=80,mode=host").unwrap().0;
        assert!(ports[0].is_host());
        assert_eq!(
            (show_ingress(&ports).as_str(), show_host(&ports).as_str()),
            ("", "*:8080->80/tcp")
        );
        let chosen_later = parse("target=80,mode=host").unwrap().0;
        assert_eq!(show_host(&chosen_later), "");
    }

    #[test]
    fn neighbours_are_one_range_on_both_sides_or_on_one() {
        let check = |ports: &[(u32, u32)], expected: &str| {
            let port = |&(published_port, target_port): &(u32, u32)| PortConfig {
                published_port,
                target_port,
                ..PortConfig::default()
            };
            assert_eq!(show(&ports.iter().map(port).collect::<Vec<_>>()), expected);
        };
        check(&[(80, 80), (81, 81)], "*:80-81->80-81/tcp");
        check(&[(80, 80), (81, 80), (82, 80)], "*:80-82->80/tcp");
        check(&[(80, 80), (81, 81), (82, 80)], "*:80-81->80-81/tcp, *:82->80/tcp");
        check(&[(80, 80), (81, 80), (82, 81)], "*:80-81->80/tcp, *:82->81/tcp");
        check(&[(80, 80), (82, 82)], "*:80->80/tcp, *:82->82/tcp");
        let range = PortConfig { count: 10_001, ..port_config(10_000, 10_000, Protocol::Udp) };
        assert_eq!(show(&[range]), "*:10000-20000->10000-20000/udp");
    }

    #[test]
    fn a_port_may_have_an_address() {
        let shown = |text| show(&parse(text).unwrap().0);
        assert_eq!(shown("192.0.2.80:443:8443"), "192.0.2.80:443->8443/tcp");
        assert_eq!(shown("[2001:db8::80]:53-54:53-54/udp"), "[2001:db8::80]:53-54->53-54/udp");
        assert_eq!(shown("127.0.0.1::80"), "127.0.0.1:0->80/tcp");
        assert_eq!(shown("host_ip=::1,published=80,target=81"), "[::1]:80->81/tcp");
        assert_eq!(shown("0.0.0.0:80:81"), "*:80->81/tcp");
    }

    #[test]
    fn a_malformed_port_gives_one_sentence() {
        refused("", "invalid target port '': use a number from 1 to 65535");
        refused("8080:x", "invalid target port 'x': use a number from 1 to 65535");
        refused("70000:80", "invalid published port '70000': use a number from 1 to 65535");
        refused("8080:0", "invalid target port '0': use a number from 1 to 65535");
        refused("80/icmp", "invalid protocol 'icmp': use tcp or udp");
        refused("8080-8081:80", "the ranges 8080-8081 and 80-80 differ in length");
        refused("82-80", "invalid target port range '82-80': it ends before it starts");
        refused("127.0.0.1:80", "the published port is missing: use 127.0.0.1:PUBLISHED:80");
        assert!(parse("localhost:8080:80").unwrap_err().starts_with("invalid IP \"localhost\""));
        for unset in [":8080:80", "target=80,host_ip="] {
            assert!(parse(unset).unwrap_err().contains("is a variable unset?"), "{unset}");
        }
        refused("published=8080", "missing mandatory field 'target'");
        refused(
            "target=80,port=1",
            "invalid field key 'port': use target, published, protocol, mode or host_ip",
        );
        refused("80/sctp", "sctp is not supported yet: use tcp or udp");
        refused(
            "target=80,mode=dmz",
            "invalid publish mode value (dmz): must be either 'ingress' or 'host'",
        );
        refused("target=80,tcp", "invalid field 'tcp': use KEY=VALUE");
    }
}
