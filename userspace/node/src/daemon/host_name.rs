//! A DNS name as the advertise address. It is resolved once, so that no boot depends on DNS.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::bail;
use nix::net::if_::if_nametoindex;
use shoal_config::{Advertise, host_name};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::advertise;

const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// An advertise address with an IP address in place of its DNS name, if it has one.
///
/// # Errors
/// The name has no address that other nodes could use, or several.
pub async fn resolve(text: &str) -> anyhow::Result<String> {
    let Some((name, port)) = host_name(text).filter(|(name, _)| if_nametoindex(*name).is_err())
    else {
        return Ok(text.to_owned());
    };
    let mut found: Vec<IpAddr> = match timeout(DNS_TIMEOUT, lookup_host((name, 0))).await {
        Ok(Ok(found)) => found.map(|it| it.ip()).collect(),
        // That error lists the host's interfaces.
        _ if !name.contains('.') && text.parse::<Advertise>().is_ok() => return Ok(text.to_owned()),
        _ => bail!(
            "{name} is not an interface and does not resolve: advertise an IP address instead"
        ),
    };
    // Debian and Ubuntu resolve their own name to 127.0.1.1.
    found.retain(|ip| advertise::is_routable(*ip));
    let own = advertise::addresses()?;
    let rank = |ip: &IpAddr| (own.iter().all(|it| it.address != *ip), ip.is_ipv6());
    found.sort_by_key(|ip| (rank(ip), *ip));
    found.dedup();
    match found[..] {
        [] => bail!(
            "{name} resolves only to a loopback or link-local address: correct /etc/hosts, or \
             advertise an IP address"
        ),
        [one, other, ..] if rank(&one) == rank(&other) => {
            bail!("{name} resolves to both {one} and {other}: advertise one of them")
        }
        [ip, ..] => {
            Ok(port.map_or_else(|| ip.to_string(), |it| SocketAddr::new(ip, it).to_string()))
        }
    }
}
