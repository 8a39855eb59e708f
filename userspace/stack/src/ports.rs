//! Published ports of a service: `8080:80/udp`, ranges, and the long form.
//!
//! Source: `docker/go-connections`, nat/parse.go.

use std::ops::RangeInclusive;

use shoal_api::{PortConfig, Protocol, PublishMode, Words as _, address, suggest};

use crate::at::{Error, Note};
use crate::budget::Budget;
use crate::fields::Fields;
use crate::node::{NODE_BYTES, Node, Value};

/// What one port of a range takes from the budget: all ports of both protocols still fit.
const PORT_BYTES: usize = 3 * NODE_BYTES;

/// The short form as long ones, one for each port of a range.
///
/// # Errors
/// It means nothing, or the budget has no room for so many.
pub(crate) fn long(
    node: &Node,
    text: &str,
    what: &str,
    budget: &Budget,
) -> Result<Vec<Node>, Error> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (ip, ports) = split_ip(ports);
    let pairs = pairs(ports).map_err(|why| node.at.error(format!("{what}: ports: {why}")))?;
    let bytes = PORT_BYTES + protocol.len() + ip.map_or(0, str::len);
    budget.take(pairs.len().saturating_mul(bytes), &node.at)?;
    let long = |(published, target): (Option<u16>, u16)| {
        let published = published.map(|port| port.to_string()).unwrap_or_default();
        let entries = [
            ("target", target.to_string()),
            ("published", published),
            ("protocol", protocol.to_ascii_lowercase()),
        ];
        let mut long = Node::map(&node.at, entries);
        // Also an empty one, which an unset variable leaves, so that reading the port refuses it.
        if let (Some(ip), Value::Map(map)) = (ip, &mut long.value) {
            map.insert("host_ip".to_owned(), Node::text(&node.at, ip));
        }
        long
    };
    Ok(pairs.into_iter().map(long).collect())
}

fn ip_note(node: &Node, ip: &str, what: &str) -> Option<Note> {
    address::host_ip_warning(ip).map(|warning| node.at.note(format!("{what}: ports: {warning}")))
}

/// The published and the target port of each port of `8000-8001:80-81`.
fn pairs(text: &str) -> Result<Vec<(Option<u16>, u16)>, String> {
    let (published, target) = text.rsplit_once(':').unwrap_or(("", text));
    let targets = range(target)?;
    if matches!(published, "" | "0") {
        return Ok(targets.map(|target| (None, target)).collect());
    }
    let published = range(published)?;
    if targets.len() == 1 {
        return Ok(published.map(|published| (Some(published), *targets.start())).collect());
    }
    if published.len() != targets.len() {
        return Err(format!("'{text}' has ranges of different lengths"));
    }
    Ok(published.map(Some).zip(targets).collect())
}

/// The IP of `127.0.0.1:8080:80`, if there is one, and the ports.
fn split_ip(text: &str) -> (Option<&str>, &str) {
    let colon = text.rmatch_indices(':').nth(1);
    colon.map_or((None, text), |(at, _)| (Some(&text[..at]), &text[at + 1..]))
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |text: &str| {
        let port = text.parse().ok().filter(|&port: &u16| port != 0 && !text.starts_with('+'));
        port.ok_or_else(|| format!("'{text}' is not a valid port: use a number from 1 to 65535"))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    match first > last {
        true => Err(format!("the range {text} ends before it begins")),
        false => Ok(first..=last),
    }
}

/// Reads the long form.
pub(crate) fn port(node: &Node, what: &str, notes: &mut Vec<Note>) -> Result<PortConfig, Error> {
    let mut fields = Fields::of(node, format!("{what}: ports"))?;
    let number = |text: &str| range(text).map(|range| u32::from(*range.start()));
    let target = fields.read("target", number)?;
    let target =
        target.ok_or_else(|| node.at.error(format!("{what}: ports: 'target' is missing")))?;
    // Docker takes 0 for one that the cluster chooses.
    let published = fields.read("published", |text| match text {
        "0" | "" => Ok(0),
        text if text.contains('-') => {
            Err(format!("'{text}' is a range: write one entry for each port"))
        }
        text => number(text),
    })?;
    let protocol = fields.word("protocol", Protocol::WORDS)?.unwrap_or_default();
    // Docker takes any other word for the default, which opens the port on every node.
    let mode = match fields.word("mode", PublishMode::WORDS) {
        Err(error) if !node.text_of("mode").is_some_and(resembles_host) => {
            notes.push(error.at.note(format!("{}: defaulting to ingress", error.what)));
            None
        }
        mode => mode?,
    };
    let ip = fields.read("host_ip", |text| address::host_ip(text).map_err(|it| it.to_string()))?;
    let note = node.text_of("host_ip").and_then(|ip| ip_note(node, ip, what));
    // Once for a whole range.
    if note.as_ref() != notes.last() {
        notes.extend(note);
    }
    fields.ignore(&[("app_protocol", "Shoal does not inspect application protocols")], notes);
    // The endpoint holds it.
    fields.text("name")?;
    fields.end()?;
    Ok(PortConfig {
        protocol: protocol.into(),
        target_port: target,
        published_port: published.unwrap_or(0),
        publish_mode: mode.unwrap_or_default().into(),
        host_ip: ip.flatten().map(Into::into),
        ..PortConfig::default()
    })
}

fn resembles_host(mode: &str) -> bool {
    mode.to_ascii_lowercase().contains("host") || suggest::nearest(mode, ["host"]).is_some()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::at::At;

    fn check(text: &str, expected: Result<&[(u32, u32, Protocol)], &str>) {
        let node = Node::text(&At::new(&Arc::from("f"), 1), text);
        let nodes = long(&node, text, "s", &Budget::default()).map_err(|error| error.what);
        let ports = nodes.map(|nodes| {
            let ports = nodes.iter().map(|node| port(node, "s", &mut Vec::new()).unwrap());
            ports.map(|it| (it.published_port, it.target_port, it.protocol())).collect::<Vec<_>>()
        });
        match expected {
            Ok(expected) => assert_eq!(ports.as_deref(), Ok(expected), "{text}"),
            Err(expected) => assert!(ports.unwrap_err().contains(expected), "{text}"),
        }
    }

    #[test]
    fn the_short_form_is_published_then_target_then_protocol() {
        use Protocol::{Tcp, Udp};
        check("8080:80", Ok(&[(8080, 80, Tcp)]));
        check("8080:80/UDP", Ok(&[(8080, 80, Udp)]));
        check("22:22", Ok(&[(22, 22, Tcp)]));
        check("80", Ok(&[(0, 80, Tcp)]));
        check("0:80", Ok(&[(0, 80, Tcp)]));
        check("0.0.0.0:53:5353/udp", Ok(&[(53, 5353, Udp)]));
        check("[::]:80:80", Ok(&[(80, 80, Tcp)]));
        check("8000-8001:80-81", Ok(&[(8000, 80, Tcp), (8001, 81, Tcp)]));
        check("8000-8001:80", Ok(&[(8000, 80, Tcp), (8001, 80, Tcp)]));
        check("80-81", Ok(&[(0, 80, Tcp), (0, 81, Tcp)]));
    }

    #[test]
    fn a_wrong_port_is_told() {
        check("8080:http", Err("'http' is not a valid port: use a number from 1 to 65535"));
        check("80:0", Err("'0' is not a valid port"));
        check("70000:80", Err("'70000' is not a valid port"));
        check("", Err("'' is not a valid port"));
        check("81-80", Err("the range 81-80 ends before it begins"));
        check("8000-8002:80-81", Err("'8000-8002:80-81' has ranges of different lengths"));
    }

    #[test]
    fn a_port_may_have_an_address() {
        let ip = |text: &str| {
            let node = Node::text(&At::new(&Arc::from("f"), 1), text);
            let node = long(&node, text, "s", &Budget::default()).unwrap().remove(0);
            let port = port(&node, "s", &mut Vec::new()).map_err(|error| error.what)?;
            Ok::<_, String>(port.ip().map(|ip| ip.to_string()))
        };
        assert_eq!(ip("127.0.0.1:5432:5432"), Ok(Some("127.0.0.1".into())));
        assert_eq!(ip("[2001:db8::80]:53:53/udp"), Ok(Some("2001:db8::80".into())));
        assert_eq!(ip("::1::80"), Ok(Some("::1".into())));
        assert_eq!(ip("0.0.0.0:80:80"), Ok(None));
        for unset in [":5432:5432", "::5432"] {
            assert!(ip(unset).unwrap_err().contains("is a variable unset?"), "{unset}");
        }
        assert!(ip("localhost:5432:5432").unwrap_err().contains("invalid IP \"localhost\""));
    }
}
