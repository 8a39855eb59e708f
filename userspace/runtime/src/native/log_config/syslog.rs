//! The options of the log driver `syslog`.
//!
//! Source: moby, `daemon/logger/syslog`.

use std::path::PathBuf;

use shoal_api::escape;
use shoal_shim::logs::{Address, Protocol, Receiver, Syslog, SyslogFormat, Tls};

use super::options::LogOptions;
use crate::ExecutorError;

/// Those that only this driver has.
pub(super) const OPTIONS: [&str; 7] = [
    "syslog-address",
    "syslog-facility",
    "syslog-format",
    "syslog-tls-ca-cert",
    "syslog-tls-cert",
    "syslog-tls-key",
    "syslog-tls-skip-verify",
];

/// Where a host's own syslog may listen.
const LOCAL: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];
const DEFAULT_PORT: u16 = 514;
/// By their numbers; four have no name.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
    "local7",
];
const DAEMON: u8 = 3;

pub(super) fn receiver(
    options: &LogOptions<'_>,
    hostname: &str,
    tag: &str,
) -> Result<Receiver, ExecutorError> {
    let tls = tls(options)?;
    let has_tls_files = tls.authorities.is_some() || tls.identity.is_some();
    let address = options.read("syslog-address", |text| address(text, tls))?;
    let format = options.read("syslog-format", format)?.unwrap_or(SyslogFormat::Unix);
    let facility = options.read("syslog-facility", facility)?.unwrap_or(DAEMON);
    let mut counted = false;
    if let Some(Address::Tls(_, _, tls)) = &address {
        tls.client().map_err(|error| ExecutorError(format!("TLS for syslog: {error}")))?;
        counted = matches!(format, SyslogFormat::Rfc5424 | SyslogFormat::Rfc5424Micro);
    } else if has_tls_files {
        let text = "logs would be sent unencrypted despite the syslog-tls options: use a \
                    syslog-address with tcp+tls://, or remove them";
        return Err(ExecutorError(text.into()));
    }
    let local = || {
        let paths = LOCAL.map(PathBuf::from);
        [paths.clone().map(Address::Unixgram), paths.map(Address::Unix)].concat()
    };
    // A line feed in a label would begin another message.
    let (hostname, tag) = (hostname.to_owned(), escape::terminal(tag).into_owned());
    Ok(Receiver {
        addresses: address.map_or_else(local, |address| vec![address]),
        protocol: Protocol::Syslog(Syslog { format, facility, hostname, tag, counted }),
    })
}

fn address(text: &str, tls: Tls) -> Result<Address, String> {
    let address = || {
        Some(match text.split_once("://")? {
            ("unix", path) if path.starts_with('/') => Address::Unix(path.into()),
            ("unixgram", path) if path.starts_with('/') => Address::Unixgram(path.into()),
            (scheme, rest) => {
                let (host, port) = host_and_port(rest.split('/').next()?)?;
                match scheme {
                    "udp" => Address::Udp(host, port),
                    "tcp" => Address::Tcp(host, port),
                    "tcp+tls" => Address::Tls(host, port, tls),
                    _ => return None,
                }
            }
        })
    };
    address().ok_or_else(|| {
        "use udp://, tcp:// or tcp+tls:// with HOST[:PORT], or unix:// or unixgram:// with /PATH"
            .into()
    })
}

fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if port.is_empty() { DEFAULT_PORT } else { port.strip_prefix(':')?.parse().ok()? };
    // Without a host it is this one, as in Go.
    Some((if host.is_empty() { "localhost" } else { host }.to_owned(), port))
}

fn format(text: &str) -> Result<SyslogFormat, String> {
    match text {
        "rfc3164" => Ok(SyslogFormat::Rfc3164),
        "rfc5424" => Ok(SyslogFormat::Rfc5424),
        "rfc5424micro" => Ok(SyslogFormat::Rfc5424Micro),
        _ => Err("use rfc3164, rfc5424 or rfc5424micro".into()),
    }
}

fn facility(text: &str) -> Result<u8, String> {
    let is_it = |(number, name): &(u8, &str)| *name == text || text.parse() == Ok(*number);
    let found = (0..).zip(FACILITIES).find(is_it).map(|(number, _)| number);
    found.ok_or_else(|| "use a name such as daemon or local0, or a number from 0 to 23".into())
}

fn tls(options: &LogOptions<'_>) -> Result<Tls, ExecutorError> {
    let path = |name| {
        options.read(name, |path| match path.starts_with('/') {
            true => Ok(PathBuf::from(path)),
            false => Err("use an absolute path".into()),
        })
    };
    let identity = match (path("syslog-tls-cert")?, path("syslog-tls-key")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => {
            let text = "the log options syslog-tls-cert and syslog-tls-key must be set together";
            return Err(ExecutorError(text.into()));
        }
    };
    // Docker skips it for any value, even for `false`.
    let skip = options.0.get("syslog-tls-skip-verify");
    let skip_verify = skip.map_or(Ok(false), |value| super::boolean(value)).map_err(|_| {
        ExecutorError("the log option syslog-tls-skip-verify must be true or false".into())
    })?;
    Ok(Tls { authorities: path("syslog-tls-ca-cert")?, identity, skip_verify })
}
