//! Floating IPs, and the addresses on which ports are published: how they are read and checked.

use std::net::IpAddr;

use crate::constraint::{self, InvalidConstraint};
use crate::{Address, AddressSpec, Announce, escape};

/// The kernel routing table with a route for each floating IP that a routing daemon is to export.
pub const ROUTE_TABLE: u32 = 2377;

/// Why floating IPs are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the variants are")]
pub enum InvalidAddress {
    #[error("an address needs at least one IP")]
    NoIp,
    #[error("invalid IP \"{0}\": expected one like 192.0.2.80 or 2001:db8::80, without a prefix")]
    NotIp(String),
    #[error(
        "an empty address does not restrict the port: is a variable unset? To publish on all \
         addresses, omit the address or write [::]"
    )]
    Empty,
    #[error("{ip} cannot be a floating IP: {why}")]
    Unusable { ip: IpAddr, why: &'static str },
    #[error("invalid announce mode: use arp, route or none")]
    Announce,
    #[error("--interface needs --announce arp, and a name of at most 15 bytes")]
    Interface,
    #[error("--constraint chooses the nodes that announce, so it needs --announce arp or route")]
    IdleConstraint,
    #[error(transparent)]
    Constraint(#[from] InvalidConstraint),
}

impl Address {
    /// The spec's name; empty while there is no spec.
    #[must_use]
    pub fn name(&self) -> &str {
        self.spec.as_ref().map_or("", |spec| &spec.name)
    }

    /// Its IPs.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.spec.iter().flat_map(AddressSpec::parsed_ips)
    }
}

impl AddressSpec {
    /// Its IPs, without those that cannot be read.
    pub fn parsed_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.ips.iter().filter_map(|text| parse(text).ok())
    }
}

/// Reads an IP, which may be in brackets.
///
/// # Errors
/// It is none.
pub fn parse(text: &str) -> Result<IpAddr, InvalidAddress> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let ip = bare.parse().map(|ip: IpAddr| ip.to_canonical());
    ip.map_err(|_| InvalidAddress::NotIp(escape::terminal(text).into_owned()))
}

/// Reads the address of a published port: `None` for all, which is also what `0.0.0.0` and `::`
/// mean.
///
/// # Errors
/// It is no IP. An empty text is what an unset variable leaves, and must not open the port.
pub fn host_ip(text: &str) -> Result<Option<IpAddr>, InvalidAddress> {
    if text.is_empty() {
        return Err(InvalidAddress::Empty);
    }
    Ok(Some(parse(text)?).filter(|ip| !ip.is_unspecified()))
}

/// Warns of an address of a published port that opens it more widely than it seems to.
#[must_use]
pub fn host_ip_warning(text: &str) -> Option<&'static str> {
    (text == "0.0.0.0").then_some(
        "0.0.0.0 publishes the port over IPv6, too. Write [::] to mean that, or allow only IPv4 \
         clients with the allow list 0.0.0.0/0",
    )
}

/// Why no node serves published ports on this IP.
pub(crate) fn unusable(ip: IpAddr) -> Option<&'static str> {
    match ip {
        _ if ip.is_unspecified() || ip.is_multicast() => Some("it is not a unicast address"),
        IpAddr::V4(ip) if ip.is_broadcast() => Some("it is not a unicast address"),
        IpAddr::V4(ip) if ip.is_loopback() && !matches!(ip.octets(), [127, 0, 0 | 1, 1]) => {
            Some("of the loopback addresses, use 127.0.0.1 or ::1")
        }
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Some("it is link-local"),
        _ => None,
    }
}

pub(crate) fn check(spec: &AddressSpec) -> Result<Vec<IpAddr>, InvalidAddress> {
    let announce = Announce::try_from(spec.announce).map_err(|_| InvalidAddress::Announce)?;
    if spec.interface.len() > if announce == Announce::Arp { 15 } else { 0 } {
        return Err(InvalidAddress::Interface);
    }
    if announce == Announce::None && !spec.constraints.is_empty() {
        return Err(InvalidAddress::IdleConstraint);
    }
    constraint::parse(&spec.constraints)?;
    constraint::known(&spec.constraints)?;
    let mut ips = Vec::new();
    for text in &spec.ips {
        let ip = parse(text)?;
        let why = ip.is_loopback().then_some("it is a loopback address").or_else(|| unusable(ip));
        match why.or_else(|| ips.contains(&ip).then_some("it is a duplicate")) {
            Some(why) => return Err(InvalidAddress::Unusable { ip, why }),
            None => ips.push(ip),
        }
    }
    if ips.is_empty() { Err(InvalidAddress::NoIp) } else { Ok(ips) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floating_ip_is_a_unicast_address_without_a_prefix() {
        let check = |ips: &[&str]| {
            let ips = ips.iter().map(|ip| (*ip).to_owned()).collect();
            check(&AddressSpec { ips, ..AddressSpec::default() }).map_err(|it| it.to_string())
        };
        assert_eq!(check(&["192.0.2.80", "[2001:db8::80]"]).unwrap().len(), 2);
        for (ips, why) in [
            (&[][..], "at least one"),
            (&["192.0.2.80/24"], "without a prefix"),
            (&["0.0.0.0"], "not a unicast"),
            (&["ff02::1"], "not a unicast"),
            (&["127.0.0.1"], "loopback"),
            (&["fe80::1"], "link-local"),
            (&["192.0.2.80", "::ffff:192.0.2.80"], "a duplicate"),
        ] {
            assert!(check(ips).unwrap_err().contains(why), "{ips:?}");
        }
    }

    #[test]
    fn an_unspecified_host_ip_means_all() {
        for all in ["0.0.0.0", "::", "[::]"] {
            assert_eq!(host_ip(all), Ok(None));
        }
        assert_eq!(host_ip("[::1]"), Ok(Some("::1".parse().unwrap())));
        assert!(host_ip("localhost").is_err());
        assert_eq!(host_ip(""), Err(InvalidAddress::Empty));
    }
}
