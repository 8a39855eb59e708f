//! Values of flags in the forms that Docker's users know: sizes, CPUs, labels, limits, words.
//!
//! Each function is a value parser for clap: it gives the value, or one sentence that says what is
//! wrong with the text. What a value means is the managers' to check.
//!
//! Source: docker/cli, opts/*.go, for what is taken and the words of what is not.

use std::net::IpAddr;

use shoal_api::{PlacementPreference, Ulimit};
use shoal_stack::units;

pub use shoal_config::parse::{bytes, counted, label, nanos, network};
pub use units::cpus;

/// `--flag`, `--flag=false`: all that Go takes for a truth.
pub fn truth(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("use true or false".to_owned()),
    }
}

/// As [`bytes`], and -1 for no limit.
pub fn bytes_or_unlimited(text: &str) -> Result<i64, String> {
    match text {
        "-1" => Ok(-1),
        text => i64::try_from(bytes(text)?)
            .map_err(|_| format!("invalid size: '{text}': use one such as 512M or 1.5G")),
    }
}

/// 0-100, and -1 for the host's own.
pub fn swappiness(text: &str) -> Result<i64, String> {
    let number = text.parse().ok().filter(|number| (-1..=100).contains(number));
    number.ok_or_else(|| "use a number from 0 to 100, or -1 for the host's own".to_owned())
}

/// `KEY=VALUE`; without a value it is empty.
pub fn option(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() {
        return Err(format!("invalid option '{text}': use KEY=VALUE"));
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// `NAME`, `NAME=` or `NAME=VALUE`.
pub fn env(text: &str) -> Result<String, String> {
    match text.split('=').next() {
        None | Some("") => Err(format!("invalid environment variable: {text}")),
        Some(_) => Ok(text.to_owned()),
    }
}

/// An address in its shortest form.
pub fn ip(text: &str) -> Result<String, String> {
    let ip: Result<IpAddr, _> = text.trim().parse();
    ip.map(|ip| ip.to_string())
        .map_err(|_| format!("IP address is not correctly formatted: {text}"))
}

/// A domain to look names up in; `.` is none.
pub fn domain(text: &str) -> Result<String, String> {
    let text = text.trim_matches(' ');
    let label = |label: &str| {
        let inner = label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
        let edge = |c: Option<char>| c.is_some_and(|c| c != '-');
        inner && label.len() < 64 && edge(label.chars().next()) && edge(label.chars().last())
    };
    let domain = text.strip_suffix('.').unwrap_or(text);
    let letters = domain.chars().any(|c| c.is_ascii_alphabetic());
    if text == "." || (letters && domain.len() < 255 && domain.split('.').all(label)) {
        return Ok(text.to_owned());
    }
    Err(format!("{text} is not a valid domain"))
}

/// `NAME:IP` or `NAME=IP` as a line of /etc/hosts.
pub fn host(text: &str) -> Result<String, String> {
    let bad = || format!("bad format for add-host: {text:?}");
    let (name, ip) = text.split_once('=').or_else(|| text.split_once(':')).ok_or_else(bad)?;
    if name.is_empty() || name.contains([':', ' ', '\t']) {
        return Err(bad());
    }
    let bare = ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(ip);
    match bare.parse::<IpAddr>() {
        Ok(_) => Ok(format!("{bare} {name}")),
        Err(_) if bare == shoal_api::HOST_GATEWAY => Ok(format!("{bare} {name}")),
        Err(_) => Err(format!("invalid IP address in add-host: {bare:?}")),
    }
}

/// `nofile=1024` or `nofile=1024:2048`.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let bad = || format!("invalid ulimit argument: {text}");
    let (name, limits) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or_else(bad)?;
    let number = |text: &str| match text.parse::<i64>() {
        Ok(number) if number >= -1 => Ok(number),
        _ => Err(bad()),
    };
    let (soft, hard) = match limits.split_once(':') {
        Some((soft, hard)) => (number(soft)?, number(hard)?),
        None => (number(limits)?, number(limits)?),
    };
    // -1 is no limit, the highest of all.
    if hard != -1 && (soft == -1 || soft > hard) {
        return Err(format!(
            "ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}"
        ));
    }
    Ok(Ulimit { name: name.to_ascii_lowercase(), soft, hard })
}

/// `spread=node.labels.zone`.
pub fn preference(text: &str) -> Result<PlacementPreference, String> {
    match text.split_once('=') {
        Some(("spread", over)) => Ok(PlacementPreference { spread: over.to_owned() }),
        Some((strategy, _)) if !strategy.is_empty() => {
            Err(format!("unsupported placement preference {strategy} (only spread is supported)"))
        }
        _ => Err("placement preference must be of the format \"<strategy>=<arg>\"".to_owned()),
    }
}

/// A command as a shell would split it: quotes and backslashes, nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

/// Splits a command.
pub fn words(text: &str) -> Result<Words, String> {
    units::words(text).map(Words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_binary_units() {
        let check = |text: &str, expected| assert_eq!(bytes(text), Ok(expected), "{text}");
        check("512", 512);
        check("512b", 512);
        check("4k", 4096);
        check("64m", 64 << 20);
        check("64MB", 64 << 20);
        check("1.5GiB", 3 << 29);
        check("1 g", 1 << 30);
        for bad in ["0.5", "", "m", "-1", "1x", "1i", "9999999p", "1..5m"] {
            assert_eq!(
                bytes(bad),
                Err(format!("invalid size: '{bad}': use one such as 512M or 1.5G")),
                "{bad}"
            );
        }
        assert_eq!(bytes_or_unlimited("-1"), Ok(-1));
        assert_eq!(bytes_or_unlimited("1k"), Ok(1024));
        assert_eq!((swappiness("-1"), swappiness("60")), (Ok(-1), Ok(60)));
        assert!(swappiness("101").is_err() && swappiness("x").is_err());
    }

    #[test]
    fn labels_and_variables_have_names() {
        assert_eq!(label("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(label(" a"), Ok(("a".to_owned(), String::new())));
        assert_eq!(label("=x"), Err("invalid label '=x': empty name".to_owned()));
        assert_eq!(label("a b=x"), Err("label 'a b' contains whitespaces".to_owned()));
        assert_eq!(env("A=b"), Ok("A=b".to_owned()));
        assert_eq!(env("=b"), Err("invalid environment variable: =b".to_owned()));
        assert_eq!(env(""), Err("invalid environment variable: ".to_owned()));
    }

    #[test]
    fn names_and_addresses_of_hosts_are_checked() {
        assert_eq!(host("db:10.0.0.1"), Ok("10.0.0.1 db".to_owned()));
        assert_eq!(host("db=[fd88::1]"), Ok("fd88::1 db".to_owned()));
        assert_eq!(host("db:fd88::1"), Ok("fd88::1 db".to_owned()));
        assert_eq!(host("db"), Err("bad format for add-host: \"db\"".to_owned()));
        assert_eq!(host("db:x"), Err("invalid IP address in add-host: \"x\"".to_owned()));
        assert_eq!(ip(" 10.0.0.1"), Ok("10.0.0.1".to_owned()));
        assert_eq!(ip("x"), Err("IP address is not correctly formatted: x".to_owned()));
        assert_eq!(domain("a.example"), Ok("a.example".to_owned()));
        assert_eq!(domain("."), Ok(".".to_owned()));
        for bad in ["", "1.2", "-a", "a..b", "a b"] {
            assert_eq!(domain(bad), Err(format!("{bad} is not a valid domain")));
        }
    }

    #[test]
    fn limits_are_soft_and_hard() {
        let check = |text: &str, soft, hard| {
            let expected = Ulimit { name: "nofile".into(), soft, hard };
            assert_eq!(ulimit(text), Ok(expected), "{text}");
        };
        check("nofile=1024", 1024, 1024);
        check("NOFILE=1024:2048", 1024, 2048);
        check("nofile=-1", -1, -1);
        check("nofile=10:-1", 10, -1);
        for bad in ["nofile", "=1", "nofile=", "nofile=x", "nofile=1:2:3", "nofile=-2"] {
            assert_eq!(ulimit(bad), Err(format!("invalid ulimit argument: {bad}")));
        }
        assert!(ulimit("nofile=2:1").unwrap_err().contains("2 > 1"));
        assert!(ulimit("nofile=-1:1").unwrap_err().contains("-1 > 1"));
    }

    #[test]
    fn a_preference_spreads() {
        let spread = PlacementPreference { spread: "node.labels.zone".into() };
        assert_eq!(preference("spread=node.labels.zone"), Ok(spread));
        let text = "unsupported placement preference pack (only spread is supported)";
        assert_eq!(preference("pack=x"), Err(text.to_owned()));
        assert!(preference("spread").unwrap_err().starts_with("placement preference must be"));
    }

    #[test]
    fn durations_are_nanoseconds_and_not_negative() {
        assert_eq!(nanos("1m30s"), Ok(90_000_000_000));
        assert_eq!(nanos("-1s"), Err("a duration cannot be negative".to_owned()));
        assert!(nanos("soon").is_err());
        assert_eq!((truth("T"), truth("0")), (Ok(true), Ok(false)));
        assert!(truth("yes").is_err());
    }
}
