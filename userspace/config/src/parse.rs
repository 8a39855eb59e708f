//! Parsers for the values that occur in settings. Flags of other commands share them.
//!
//! Each returns the value, or one sentence that says what is wrong with the text.

#![allow(clippy::missing_errors_doc, reason = "all parsers fail in the same way")]

use ipnetwork::IpNetwork;
use shoal_api::{GenericResource, Reference, duration, generic_resource};

/// `64m`, `1.5GiB`, `512`: bytes, with units of 1024.
pub fn bytes(text: &str) -> Result<u64, String> {
    // Less than a byte would count as 0, which removes a limit.
    let is_whole = |bytes: &u64| *bytes > 0 || !text.contains(|c| matches!(c, '1'..='9'));
    shoal_api::size::parse(text)
        .ok()
        .filter(is_whole)
        .ok_or_else(|| format!("invalid size: '{text}': use one such as 512M or 1.5G"))
}

/// A duration in nanoseconds, as specs carry it.
pub fn nanos(text: &str) -> Result<u64, String> {
    if text.strip_prefix('-').is_some_and(|rest| duration::nanos(rest).is_ok()) {
        return Err("a duration cannot be negative".to_owned());
    }
    duration::nanos(text)
}

/// `10.0.0.0/8` or `fd00::/8`.
pub fn network(text: &str) -> Result<IpNetwork, String> {
    text.parse().map_err(|_| format!("invalid network '{text}': expected one like 10.0.0.0/8"))
}

/// A network, or `none`.
pub fn network_or_none(text: &str) -> Result<Option<IpNetwork>, String> {
    if text == "none" {
        return Ok(None);
    }
    network(text).map(Some).map_err(|error| format!("{error}, or none"))
}

/// `registry.example:5000` or `10.0.0.0/8`.
pub fn registry(text: &str) -> Result<&str, String> {
    let is_network = text.contains('/') && text.parse::<IpNetwork>().is_ok();
    // A registry's name is what an image's reference begins with.
    let is_name = !text.contains('/') && Reference::parse(&format!("{text}/image")).is_ok();
    if is_network || is_name {
        return Ok(text);
    }
    Err("expected HOST[:PORT] or a network such as 10.0.0.0/8".to_owned())
}

/// `https://mirror.example:5000`.
pub fn mirror(text: &str) -> Result<&str, String> {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let host = host.map(|host| host.trim_end_matches('/'));
    if host.is_some_and(|host| !host.is_empty() && !host.contains('/') && registry(host).is_ok()) {
        return Ok(text);
    }
    Err(format!("invalid mirror '{text}': expected https://HOST[:PORT]"))
}

/// `eth0`, or `eth*` for all whose names begin so.
pub fn interface(text: &str) -> Result<&str, String> {
    if text.is_empty() || text.contains([' ', '\t', ',', '/']) {
        return Err(format!("invalid interface '{text}': expected one name, like eth0 or eth*"));
    }
    Ok(text)
}

/// `KEY` or `KEY=VALUE`.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let key = key.trim_start_matches([' ', '\t']);
    if key.is_empty() {
        return Err(format!("invalid label '{text}': empty name"));
    }
    if key.contains([' ', '\t']) {
        return Err(format!("label '{key}' contains whitespaces"));
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// `SSD=3`: what a service asks for is counted, never named.
pub fn counted(text: &str) -> Result<GenericResource, String> {
    let (kind, value) = kind(text)?;
    match value.parse::<i64>() {
        Ok(count) if count < 0 => Err(format!(
            "invalid generic resource specification: could not parse GenericResource: cannot ask \
             for negative resource {kind}"
        )),
        Ok(count) => Ok(discrete(kind, count.unsigned_abs())),
        Err(_) => Err(format!(
            "invalid generic-resource request `{kind}={value}`, Named Generic Resources is not \
             supported for service create or update"
        )),
    }
}

/// `SSD=3` or `GPU=UUID1`: what a node has.
pub fn owned(text: &str) -> Result<GenericResource, String> {
    let (kind, value) = kind(text)?;
    Ok(match value.parse::<u64>() {
        Ok(count) => discrete(kind, count),
        Err(_) => GenericResource {
            kind: kind.to_owned(),
            value: Some(generic_resource::Value::Named(value.to_owned())),
        },
    })
}

fn kind(text: &str) -> Result<(&str, &str), String> {
    let pair = text.split_once('=').map(|(kind, value)| (kind.trim(), value.trim()));
    pair.filter(|(kind, value)| !kind.is_empty() && !value.is_empty() && !value.contains('='))
        .ok_or_else(|| format!("invalid generic-resource format `{text}` expected `name=value`"))
}

fn discrete(kind: &str, count: u64) -> GenericResource {
    let value = Some(generic_resource::Value::Discrete(count));
    GenericResource { kind: kind.to_owned(), value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_counted_for_services_and_may_be_named_on_nodes() {
        assert_eq!(counted("SSD=3"), Ok(discrete("SSD", 3)));
        assert!(counted("GPU=UUID1").unwrap_err().starts_with("invalid generic-resource request"));
        assert!(counted("SSD=-1").unwrap_err().ends_with("negative resource SSD"));
        let text = "invalid generic-resource format `SSD` expected `name=value`";
        assert_eq!(counted("SSD"), Err(text.to_owned()));
        assert_eq!(owned("SSD=3"), Ok(discrete("SSD", 3)));
        let named = Some(generic_resource::Value::Named("UUID1".into()));
        assert_eq!(owned("GPU=UUID1"), Ok(GenericResource { kind: "GPU".into(), value: named }));
    }
}
