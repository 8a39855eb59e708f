//! Access control of the read-only socket: requests that list, inspect and watch, and no others.
//!
//! An allow list, since GET also reads join tokens (`/swarm`), files (`archive`, `export`) and the
//! secrets in a process's arguments and environment (`top`), and attaches to containers.

use axum::extract::Request;
use axum::http::header::UPGRADE;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::error::Error;

/// Passes an allowed request on, and refuses any other.
pub async fn guard(request: Request, next: Next) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    if is_allowed(method, path) && !request.headers().contains_key(UPGRADE) {
        return next.run(request).await;
    }
    let message = format!(
        "{method} {path} is not allowed: this task's API socket is read-only without the \
         label shoal.api=full"
    );
    Error { status: StatusCode::FORBIDDEN, message }.into_response()
}

/// * `path` - without the version.
pub fn is_allowed(method: &Method, path: &str) -> bool {
    let parts: Vec<_> = path.split('/').skip(1).collect();
    // An engine decodes and cleans a path before it routes it.
    let is_plain = !path.contains('%') && parts.iter().all(|it| !matches!(*it, "" | "." | ".."));
    let reads = match parts[..] {
        ["_ping" | "version" | "info" | "events" | "plugins"] | ["system", "df"] => true,
        [kind] | [kind, _] if OBJECTS.contains(&kind) => true,
        ["services" | "tasks", _, "logs"] => true,
        ["containers", "json"] | ["containers", _, "json" | "logs" | "stats"] => true,
        ["images", .., "json"] => true,
        _ => false,
    };
    matches!(*method, Method::GET | Method::HEAD) && is_plain && reads
}

/// What is listed at `/KIND` and inspected at `/KIND/ID`. A secret's data is in neither response.
const OBJECTS: [&str; 7] =
    ["services", "tasks", "nodes", "networks", "volumes", "configs", "secrets"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lists_inspections_and_streams_are_allowed() {
        for path in ["/_ping", "/events", "/tasks", "/nodes/n1", "/images/a.io/b:1/json"] {
            assert!(is_allowed(&Method::GET, path), "{path}");
            assert!(!is_allowed(&Method::DELETE, path) && !is_allowed(&Method::POST, path));
        }
        for path in [
            "/swarm",
            "/swarm/unlockkey",
            "/containers/a/archive",
            "/containers/a/export",
            "/containers/a/top",
            "/containers/a/attach/ws",
            "/images/a/get",
            "/images/../swarm/json",
            "/volumes/..%2Fswarm",
            "/",
        ] {
            assert!(!is_allowed(&Method::GET, path), "{path}");
        }
    }
}
