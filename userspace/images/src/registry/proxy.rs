//! Chooses the proxy for a request from the environment, by the rules that a Docker Engine has.
//!
//! Source: the documentation of Go's package `golang.org/x/net/http/httpproxy`.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use reqwest::{Proxy, Url};

pub(super) fn from_environment() -> Proxy {
    let variable = |name: &str| {
        let mut values = [name, &name.to_lowercase()].map(std::env::var).into_iter().flatten();
        values.find(|value| !value.is_empty())
    };
    let (http, https) = (variable("HTTP_PROXY"), variable("HTTPS_PROXY"));
    let no_proxy = variable("NO_PROXY").unwrap_or_default().to_lowercase();
    Proxy::custom(move |url| {
        let proxy = if url.scheme() == "https" { &https } else { &http };
        let proxy = proxy.as_ref().filter(|_| !is_direct(url, &no_proxy))?;
        Some(if proxy.contains("://") { proxy.clone() } else { format!("http://{proxy}") })
    })
}

fn is_direct(url: &Url, no_proxy: &str) -> bool {
    let host = url.host_str().unwrap_or_default();
    let ip = parse_ip(host);
    let matches_host = |entry: &str| match (ip, entry.strip_prefix('*').unwrap_or(entry)) {
        (_, "") => entry == "*",
        (Some(ip), entry) => {
            parse_ip(entry) == Some(ip) || entry.parse().is_ok_and(|it: IpNetwork| it.contains(ip))
        }
        (None, subdomains) if subdomains.starts_with('.') => host.ends_with(subdomains),
        (None, _) => host.strip_suffix(entry).is_some_and(|it| it.is_empty() || it.ends_with('.')),
    };
    let port = format!(":{}", url.port_or_known_default().unwrap_or_default());
    let matches =
        |entry: &str| matches_host(entry) || entry.strip_suffix(&port).is_some_and(matches_host);
    host == "localhost"
        || ip.is_some_and(|ip| ip.is_loopback())
        || no_proxy.split(',').map(str::trim).any(matches)
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_the_entries_of_no_proxy_are_reached_directly() {
        for (no_proxy, host, expected) in [
            ("", "127.0.0.2:5000", true),
            ("", "[::1]", true),
            ("", "localhost", true),
            ("", "hub.test", false),
            ("*", "hub.test", true),
            ("*", "192.0.2.1", true),
            ("a.test, hub.test", "hub.test", true),
            ("hub.test", "eu.hub.test:5000", true),
            ("hub.test", "myhub.test", false),
            ("*.hub.test", "eu.hub.test", true),
            ("*.hub.test", "hub.test", false),
            (".hub.test", "eu.hub.test", true),
            ("hub.test:5000", "hub.test:5000", true),
            ("hub.test:5000", "hub.test", false),
            ("hub.test:443", "hub.test", true),
            ("192.0.2.0/24", "192.0.2.7:5000", true),
            ("192.0.2.0/24", "192.0.3.7", false),
            ("[2001:db8::1]:5000", "[2001:db8::1]:5000", true),
            ("2001:db8::/32", "[2001:db8::1]", true),
        ] {
            let url = Url::parse(&format!("https://{host}/v2/")).unwrap();
            assert_eq!(is_direct(&url, no_proxy), expected, "{host} with {no_proxy:?}");
        }
    }
}
