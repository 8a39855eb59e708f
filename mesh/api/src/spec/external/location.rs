//! Where an external backend is: at an address, or at those of a DNS name.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::{PortConfig, Protocol, address, escape, single_ports};

const NAME_BYTES: usize = 253;
const LABEL_BYTES: usize = 63;

/// Cloud metadata services that are not link-local: those of AWS, Google and Alibaba.
const METADATA: [IpAddr; 3] = [
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
];

/// Where an external backend listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    /// Never an IPv4-mapped one.
    pub ip: IpAddr,
    /// It replaces the target port.
    pub port: Option<u16>,
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_port =
            text.parse::<SocketAddr>().ok().filter(|it| it.port() != 0 && !text.contains('%'));
        let (ip, port) = match (with_port, address::parse(text)) {
            (Some(it), _) => (it.ip().to_canonical(), Some(it.port())),
            (None, Ok(ip)) => (ip, None),
            (None, Err(_)) => {
                return Err(format!(
                    "\"{}\" is not IP, IP:PORT, [IPv6]:PORT, NAME or NAME:PORT",
                    escape::terminal(text)
                ));
            }
        };
        let (is_link_local, is_reserved) = match ip {
            IpAddr::V4(ip) => (ip.is_link_local(), ip.is_broadcast() || ip.octets()[0] == 0),
            IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.is_unspecified()),
        };
        let kind = match () {
            () if ip.is_loopback() => "a loopback address",
            () if is_link_local => "a link-local address",
            () if is_reserved || ip.is_multicast() => "not a unicast address",
            () if METADATA.contains(&ip) => "a cloud's metadata service",
            () => return Ok(Self { ip, port }),
        };
        Err(format!("{ip} is {kind}: use an address at which all nodes reach the server"))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.ip, port).fmt(f),
            None => self.ip.fmt(f),
        }
    }
}

impl Server {
    /// The ports that it is sent to from these published ones.
    #[must_use]
    pub fn targets(self, ports: &[PortConfig]) -> BTreeSet<(Protocol, u32)> {
        let target = |it: PortConfig| (it.protocol(), self.port.map_or(it.target_port, u32::from));
        single_ports(ports).map(target).collect()
    }
}

/// A backend's address as a spec has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// One server.
    Server(Server),
    /// The servers that a DNS name resolves to, and their port.
    Name(String, Option<u16>),
}

impl Location {
    /// The port that replaces the target port.
    #[must_use]
    pub const fn port(&self) -> Option<u16> {
        match self {
            Self::Server(Server { port, .. }) | Self::Name(_, port) => *port,
        }
    }
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
        let port = port.map(|it| it.parse::<std::num::NonZero<u16>>().map(u16::from)).transpose();
        match (dns_name(host), port) {
            (Ok(name), Ok(port)) => Ok(Self::Name(name, port)),
            _ => text.parse().map(Self::Server),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(server) => server.fmt(f),
            Self::Name(name, Some(port)) => write!(f, "{name}:{port}"),
            Self::Name(name, None) => f.write_str(name),
        }
    }
}

/// Reads a DNS name, and returns it in lower case and without a final dot.
///
/// The last label must begin with a letter. Resolvers would take a mistyped address such as
/// `10.1.5` or `0x7f000001` for another one.
pub(crate) fn dns_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES).contains(&label.len())
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-' || it == b'_')
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_name = name.len() <= NAME_BYTES
        && name.split('.').all(is_label)
        && last.starts_with(|it: char| it.is_ascii_alphabetic());
    let refusal = || format!("\"{}\" is not a DNS name", escape::terminal(text));
    is_name.then(|| name.to_ascii_lowercase()).ok_or_else(refusal)
}
