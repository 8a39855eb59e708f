//! Which requests the audit log records: all that are not known to be harmless.

use axum::http::header::UPGRADE;
use axum::http::{Method, Request};
use shoal_audit::Origin;
use shoal_proxy::{frames, grpc};

use crate::read_only;

/// * `request` - without the version in its path.
pub fn is_recorded<B>(request: &Request<B>) -> bool {
    let (method, path) = (request.method(), request.uri().path());
    // In a tunnel, these only carry gRPC calls, which are judged by themselves.
    let is_grpc = |(name, streaming): &(&str, _)| frames::path(name, *streaming) == path;
    if Origin::current().is_relayed
        && (path == grpc::UPGRADE_PATH || grpc::METHODS.iter().any(is_grpc))
    {
        return false;
    }
    let is_harmless = match (method, &Vec::from_iter(path.split('/').skip(1))[..]) {
        (&Method::POST, ["exec" | "containers", _, "resize"] | ["containers", _, "wait"])
        | (&Method::GET, ["exec", _, "json"] | ["distribution", .., "json"]) => true,
        _ => read_only::is_allowed(method, path),
    };
    // An engine decodes and cleans a path before it routes it.
    !is_harmless
        || path.contains('%')
        || path.contains("..")
        || request.headers().contains_key(UPGRADE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_but_reads_of_harmless_things_are_recorded() {
        let is = |line: &str| {
            let (method, path) = line.split_once(' ').unwrap();
            is_recorded(&Request::builder().method(method).uri(path).body(()).unwrap())
        };
        for line in ["GET /services", "HEAD /_ping", "POST /exec/a/resize", "GET /exec/a/json"] {
            assert!(!is(line), "{line}");
        }
        for line in [
            "GET /swarm",
            "GET /containers/a/archive",
            "POST /containers/create",
            "POST /grpc",
            "GET /new",
            "GET /distribution/../swarm/json",
        ] {
            assert!(is(line), "{line}");
        }
    }
}
