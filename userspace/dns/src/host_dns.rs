//! Host DNS configuration: the servers and options of its `resolv.conf`.
//!
//! Source: resolv.conf(5); glibc, `resolv/res_init.c`, for what it takes beside that.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// Port of name servers.
const PORT: u16 = 53;

/// What the file says.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostDns {
    /// Those with a zone are on one link.
    pub servers: Vec<SocketAddr>,
    /// The domains that are appended to short names.
    pub search: Vec<String>,
    /// The options, as they are written.
    pub options: Vec<String>,
}

/// The DNS servers that this host's tasks may query themselves.
#[must_use]
pub fn resolvers() -> Vec<SocketAddr> {
    HostDns::read_for_tasks().servers
}

impl HostDns {
    /// As it is now.
    pub fn read() -> Self {
        Self::of_file("/etc/resolv.conf")
    }

    /// The same, but for whoever cannot reach this host's loopback: systemd keeps a list of the
    /// servers that it asks itself. `servers` may be empty all the same.
    pub fn read_for_tasks() -> Self {
        let mut host = Self::read();
        host.servers.retain(is_reached_by_tasks);
        if host.servers.is_empty() {
            host.servers = Self::of_file("/run/systemd/resolve/resolv.conf").servers;
            host.servers.retain(is_reached_by_tasks);
        }
        host
    }

    /// Whether tasks hear by themselves all that this host does. Of several servers, one on the
    /// loopback may know names that the others do not.
    pub(crate) fn suits_tasks() -> bool {
        suit(&Self::read().servers, &Self::read_for_tasks().servers)
    }

    fn of_file(path: &str) -> Self {
        Self::parse(&text_of(path))
    }

    /// Reads the text of a `resolv.conf`. Lines that are not understood are skipped.
    pub fn parse(text: &str) -> Self {
        let mut found = Self::default();
        for line in text.lines() {
            // A key stands at the line's beginning.
            let Some((key, rest)) = line.split_once([' ', '\t']) else { continue };
            let mut words = rest.split_whitespace();
            match key {
                "nameserver" => found.servers.extend(words.next().and_then(server)),
                // The older name; the last of both counts.
                "search" | "domain" => found.search = words.map(str::to_owned).collect(),
                "options" => found.options.extend(words.map(str::to_owned)),
                _ => {}
            }
        }
        found
    }
}

/// A file of the host, empty where there is none. People write comments in any encoding.
pub fn text_of(path: &str) -> String {
    fs::read(path).map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default()
}

/// A server as the file has it.
pub fn shown(server: &SocketAddr) -> String {
    match server {
        SocketAddr::V6(server) if server.scope_id() != 0 => {
            format!("{}%{}", server.ip(), server.scope_id())
        }
        server => server.ip().to_string(),
    }
}

/// * `own` - the host's servers.
/// * `for_tasks` - those that tasks would ask in their place.
fn suit(own: &[SocketAddr], for_tasks: &[SocketAddr]) -> bool {
    let on_loopback = own.iter().filter(|server| server.ip().is_loopback()).count();
    match (on_loopback, own.len()) {
        // One with a zone is the same router's second address.
        (0, _) => own.is_empty() || !for_tasks.is_empty(),
        // systemd's stub asks the servers that tasks are given; these answer without a daemon.
        (some, all) => some == all && !for_tasks.is_empty(),
    }
}

fn is_reached_by_tasks(server: &SocketAddr) -> bool {
    let has_zone = matches!(server, SocketAddr::V6(server) if server.scope_id() != 0);
    !server.ip().is_loopback() && !has_zone
}

/// An address, which may be on one link: `fe80::1%eth0`.
fn server(word: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = word.split_once('%') else {
        return Some(SocketAddr::new(word.parse::<IpAddr>().ok()?, PORT));
    };
    let index = zone.parse().ok().or_else(|| nix::net::if_::if_nametoindex(zone).ok())?;
    Some(SocketAddrV6::new(address.parse::<Ipv6Addr>().ok()?, PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_as_the_hosts_own_programs_read_it() {
        let host = HostDns::parse(
            "# made by hand\nnameserver\t10.0.0.2 # office\nnameserver fe80::1%lo\n\
             nameserver nowhere\n nameserver 10.0.0.9\ndomain old.example\r\n\
             search corp.example  example.com\noptions timeout:1\noptions attempts:2 rotate\n",
        );
        let servers: Vec<String> = host.servers.iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["10.0.0.2:53", "[fe80::1%1]:53"]);
        assert_eq!(host.search, ["corp.example", "example.com"]);
        assert_eq!(host.options, ["timeout:1", "attempts:2", "rotate"]);
        let reached: Vec<bool> = host.servers.iter().map(is_reached_by_tasks).collect();
        assert_eq!(reached, [true, false]);
    }

    #[test]
    fn tasks_ask_by_themselves_only_where_they_miss_nothing() {
        let check = |own: &[&str], for_tasks: &[&str], expected| {
            let servers = |words: &[&str]| words.iter().copied().filter_map(server).collect();
            let (own, for_tasks): (Vec<_>, Vec<_>) = (servers(own), servers(for_tasks));
            assert_eq!(suit(&own, &for_tasks), expected, "{own:?}");
        };
        check(&[], &[], true);
        check(&["10.0.0.2", "10.0.0.3"], &["10.0.0.2", "10.0.0.3"], true);
        check(&["127.0.0.53"], &["10.0.0.2"], true);
        check(&["127.0.0.1"], &[], false);
        check(&["127.0.0.1", "10.0.0.2"], &["10.0.0.2"], false);
        check(&["10.0.0.2", "fe80::1%lo"], &["10.0.0.2"], true);
        check(&["fe80::1%lo"], &[], false);
    }

    #[test]
    fn a_letter_of_another_alphabet_hides_no_server() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"# B\xfcro\nnameserver 192.0.2.1\n").unwrap();
        let servers = HostDns::of_file(file.path().to_str().unwrap()).servers;
        assert_eq!(servers, [server("192.0.2.1").unwrap()]);
    }
}
