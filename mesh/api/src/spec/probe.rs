//! What a readiness check sends, and which responses pass.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::external::dns_name;
use crate::{PortConfig, Protocol};

const ARGUMENT_BYTES: usize = 512;
const STATUSES: RangeInclusive<u16> = 200..=599;
const STATUS_RANGES_MAX: usize = 16;
const FORMS: &str = "use tcp, tcp:PORT, http:PORT/PATH, https:PORT/PATH, grpc:PORT[/SERVICE], \
                     grpcs:PORT[/SERVICE], dns:PORT[/NAME], udp:PORT[/PAYLOAD] or none";

/// The protocol of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    /// A SYN, which must get a SYN-ACK.
    Tcp,
    /// A GET, which must return one of the check's statuses.
    Http,
    /// The same over TLS.
    Https,
    /// A call of `grpc.health.v1.Health/Check`, which must return `SERVING`.
    Grpc,
    /// The same over TLS.
    Grpcs,
    /// A query over UDP. With a name, the response must have no error.
    Dns,
    /// A datagram, which must cause no ICMP error. With a payload, it must get a response.
    Udp,
}

impl ProbeKind {
    const ALL: [Self; 7] =
        [Self::Tcp, Self::Http, Self::Https, Self::Grpc, Self::Grpcs, Self::Dns, Self::Udp];

    const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Http => "http",
            Self::Https => "https",
            Self::Grpc => "grpc",
            Self::Grpcs => "grpcs",
            Self::Dns => "dns",
            Self::Udp => "udp",
        }
    }

    /// The transport protocol of its port.
    #[must_use]
    pub const fn protocol(self) -> Protocol {
        if matches!(self, Self::Dns | Self::Udp) { Protocol::Udp } else { Protocol::Tcp }
    }

    /// Whether it sends a GET.
    #[must_use]
    pub const fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Https)
    }

    /// Whether its request names a host.
    #[must_use]
    pub const fn has_host(self) -> bool {
        self.is_http() || matches!(self, Self::Grpc | Self::Grpcs)
    }
}

/// What a check sends to a task or an external backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Its protocol.
    pub kind: ProbeKind,
    /// Only `tcp` may have none, and then goes to the lowest target of the published TCP ports.
    pub port: Option<u16>,
    /// The text after the slash: a path, a gRPC service, a DNS name, or a percent-encoded payload.
    pub argument: String,
}

impl FromStr for Probe {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "tcp" {
            return Ok(Self::tcp(None));
        }
        let (word, rest) = text.split_once(':').ok_or(FORMS)?;
        let kind = ProbeKind::ALL.into_iter().find(|kind| kind.word() == word).ok_or(FORMS)?;
        let (port, argument) = rest.split_once('/').unwrap_or((rest, ""));
        let Ok(port @ 1..) = port.parse() else {
            return Err(format!("the port must be a number from 1 to 65535: {FORMS}"));
        };
        if argument.len() >= ARGUMENT_BYTES {
            return Err(format!("the text after the port must be at most {ARGUMENT_BYTES} bytes"));
        }
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@/?%".contains(it);
        let argument = match kind {
            _ if argument.is_empty() => String::new(),
            ProbeKind::Tcp => return Err(format!("a tcp check has no path: {FORMS}")),
            ProbeKind::Dns => dns_name(argument)?,
            _ if argument.chars().all(is_plain) => argument.to_owned(),
            _ => return Err("percent-encode the text after the port, as %20 for a space".into()),
        };
        Ok(Self { kind, port: Some(port), argument })
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.word())?;
        if let Some(port) = self.port {
            write!(f, ":{port}")?;
        }
        if self.kind.is_http() || !self.argument.is_empty() {
            write!(f, "/{}", self.argument)?;
        }
        Ok(())
    }
}

impl Probe {
    /// A check of a TCP port.
    #[must_use]
    pub const fn tcp(port: Option<u16>) -> Self {
        Self { kind: ProbeKind::Tcp, port, argument: String::new() }
    }

    /// The port to connect to, in a task with these published ports.
    #[must_use]
    pub fn port_among(&self, published: &[PortConfig]) -> Option<u16> {
        self.port.or_else(|| {
            // Clients may reorder the ports.
            let tcp = published.iter().filter(|port| port.protocol() == Protocol::Tcp);
            tcp.map(|port| port.target_port).min()?.try_into().ok()
        })
    }

    /// The bytes that its argument stands for.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        percent_decode_str(&self.argument).collect()
    }
}

/// The HTTP statuses that pass a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statuses(Vec<RangeInclusive<u16>>);

impl Statuses {
    /// Whether a response with this status passes.
    #[must_use]
    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|range| range.contains(&status))
    }
}

impl Default for Statuses {
    fn default() -> Self {
        Self(Vec::from([const { 200..=399 }]))
    }
}

impl FromStr for Statuses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let status = |text: &str| text.trim().parse().ok().filter(|it| STATUSES.contains(it));
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(status(first)?..=status(last)?).filter(|range| !range.is_empty())
        };
        let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
        ranges.filter(|it| it.len() <= STATUS_RANGES_MAX).map(Self).ok_or_else(|| {
            format!(
                "use up to {STATUS_RANGES_MAX} statuses or ranges from 200 to 599, such as \
                 200-299,401"
            )
        })
    }
}

impl fmt::Display for Statuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let range = |it: &RangeInclusive<u16>| match (it.start(), it.end()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        f.write_str(&Vec::from_iter(self.0.iter().map(range)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_is_read_as_it_is_shown() {
        let shown = |text: &str| text.parse::<Probe>().unwrap().to_string();
        for text in [
            "tcp",
            "tcp:5432",
            "http:80/",
            "http:8000/healthz?deep=1&a=%20",
            "https:6443/readyz",
            "grpc:50051",
            "grpcs:443/shop.Cart",
            "dns:53",
            "dns:53/example.com",
            "udp:1812",
            "udp:123/%1b%00",
        ] {
            assert_eq!(shown(text), text);
        }
        assert_eq!(
            ["http:80", "dns:53/Example.COM."].map(shown),
            ["http:80/", "dns:53/example.com"]
        );
        assert_eq!("udp:123/%1b%00a".parse::<Probe>().unwrap().payload(), [0x1b, 0, b'a']);
    }

    #[test]
    fn a_bad_probe_is_refused_with_the_cause() {
        for (text, cause) in [
            ("", "use tcp,"),
            ("sctp:53", "use tcp,"),
            ("udp", "use tcp,"),
            ("tcp:0", "the port"),
            ("tcp:65536", "the port"),
            ("tcp:80/a", "no path"),
            ("http://example.org/", "the port"),
            ("dns:53/a..b", "DNS name"),
            ("http:80/a b", "percent-encode"),
            ("http:80/\r\nHost: other", "percent-encode"),
            (&format!("http:80/{}", "a".repeat(512)), "512 bytes"),
        ] {
            assert!(text.parse::<Probe>().is_err_and(|why| why.contains(cause)), "{text}");
        }
    }

    #[test]
    fn statuses_are_single_or_ranges() {
        let statuses: Statuses = "200 - 204, 401".parse().unwrap();
        assert_eq!(statuses.to_string(), "200-204,401");
        assert_eq!([204, 205, 401].map(|it| statuses.contains(it)), [true, false, true]);
        for text in ["", "2xx", "100", "600", "299-200", "200,"] {
            assert!(text.parse::<Statuses>().is_err(), "{text}");
        }
    }
}
