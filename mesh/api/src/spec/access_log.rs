//! Where the access log of a service's external backends goes.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::external::dns_name;
use crate::{Balancing, LogDriver};

/// The program name of its lines in the journal and in syslog.
const TAG: &str = "shoal-access";
const SCHEMES: [&str; 3] = ["udp", "tcp", "tcp+tls"];

/// Reads `journald`, `syslog` or the URL of a syslog server; empty for `none`.
///
/// # Errors
/// Another text.
pub fn destination(text: &str) -> Result<String, String> {
    let is_url = |(scheme, server)| SCHEMES.contains(&scheme) && is_server(server);
    match text {
        "none" => Ok(String::new()),
        _ if ["journald", "syslog"].contains(&text)
            || text.split_once("://").is_some_and(is_url) =>
        {
            Ok(text.to_owned())
        }
        _ => Err("use journald, syslog, none, or a syslog server as udp://, tcp:// or tcp+tls:// \
                  with HOST[:PORT]"
            .to_owned()),
    }
}

fn is_server(text: &str) -> bool {
    let (host, port) =
        text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, "1"));
    let is_host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<Ipv4Addr>().is_ok() || dns_name(host).is_ok(),
    };
    is_host && port.parse::<u16>().is_ok_and(|it| it != 0)
}

impl Balancing {
    /// The log driver of the service's forwarders, if it has an access log.
    pub(crate) fn access_log_driver(&self) -> Option<LogDriver> {
        let (name, address) = match &*self.access_log {
            "" => return None,
            name @ ("journald" | "syslog") => (name, None),
            url => ("syslog", Some(url)),
        };
        // Only that format tells a remote server which node a line is from.
        let remote = address.map(|it| [("syslog-address", it), ("syslog-format", "rfc5424")]);
        let options = remote.into_iter().flatten().chain([("tag", TAG)]);
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Some(LogDriver { name: name.to_owned(), options })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_the_journal_or_a_syslog_server() {
        for text in
            ["journald", "syslog", "udp://10.0.0.9", "tcp://[fd00::9]", "tcp+tls://logs.test:6514"]
        {
            assert_eq!(destination(text).as_deref(), Ok(text));
        }
        assert_eq!(destination("none").as_deref(), Ok(""));
        for text in ["", "file", "unix:///dev/log", "udp://", "udp://a:0", "udp://a b", "udp://::1"]
        {
            assert!(destination(text).is_err(), "{text}");
        }
    }
}
