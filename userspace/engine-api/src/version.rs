//! Versions of the API: a path may begin with one, `/v1.41/services`, and every answer names the
//! newest.
//!
//! A client asks `/_ping` first and goes down to what both know.

use axum::http::{HeaderMap, HeaderValue, Uri};

use crate::error::Error;

/// A version 1.N.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32);

/// What Docker's engines answered first in Swarm mode.
pub const OLDEST: Version = Version(24);
/// From this one on, a container can be created with several networks.
pub const MULTIPLE_NETWORKS: Version = Version(44);
/// Newest one that this release was written by (Docker Engine 29).
pub const NEWEST: Version = Version(56);

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

/// Takes the version off a path. Without one, the newest is meant.
///
/// # Errors
/// One that this release does not speak.
pub fn take(uri: &mut Uri) -> Result<Version, Error> {
    let path = uri.path();
    let Some((named, rest)) = path.strip_prefix("/v").and_then(|path| path.split_once('/')) else {
        return Ok(NEWEST);
    };
    if named.is_empty() || !named.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Ok(NEWEST);
    }
    let (major, minor) = named.split_once('.').unwrap_or((named, "0"));
    // What is longer than any number is newer than any version.
    let number = |text: &str| text.parse().unwrap_or(u32::MAX);
    let version = (number(major), number(minor.split('.').next().unwrap_or_default()));
    if version > (1, NEWEST.0) {
        return Err(Error::bad(format!(
            "client version {named} is too new. Maximum supported API version is {NEWEST}"
        )));
    }
    if version < (1, OLDEST.0) {
        return Err(Error::bad(format!(
            "client version {named} is too old. Minimum supported API version is {OLDEST}, please \
             upgrade your client to a newer version"
        )));
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    *uri = format!("/{rest}{query}").parse().map_err(|_| Error::bad("invalid path"))?;
    Ok(Version(version.1))
}

/// What every answer says of who gives it.
pub fn sign(headers: &mut HeaderMap) {
    let server = concat!("Shoal/", env!("CARGO_PKG_VERSION"), " (linux)");
    headers.insert("server", HeaderValue::from_static(server));
    headers.insert("ostype", HeaderValue::from_static("linux"));
    headers.insert("docker-experimental", HeaderValue::from_static("false"));
    if let Ok(newest) = NEWEST.to_string().parse() {
        headers.entry("api-version").or_insert(newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, version: u32, rest: &str) {
        let mut uri = path.parse().unwrap();
        assert_eq!(take(&mut uri).unwrap(), Version(version), "{path}");
        assert_eq!(uri.to_string(), rest);
    }

    fn check_refused(path: &str, expected: &str) {
        let error = take(&mut path.parse().unwrap()).unwrap_err();
        assert!(error.status == 400 && error.message.contains(expected), "{path}: {error:?}");
    }

    #[test]
    fn a_path_may_begin_with_a_version() {
        check("/v1.41/services?status=1", 41, "/services?status=1");
        check("/v1.24/_ping", 24, "/_ping");
        check("/services", NEWEST.0, "/services");
        check("/volumes/x", NEWEST.0, "/volumes/x");
    }

    #[test]
    fn too_old_and_too_new_ones_hear_what_is_spoken() {
        check_refused(
            "/v1.23/info",
            "client version 1.23 is too old. Minimum supported API version",
        );
        check_refused("/v1/info", "is too old");
        check_refused(
            "/v1.57/info",
            "client version 1.57 is too new. Maximum supported API version",
        );
        check_refused("/v2.0/info", "is too new");
        check_refused("/v1.99999999999/info", "is too new");
    }
}
