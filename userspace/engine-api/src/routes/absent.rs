//! The fallback route: requests that are not for the cluster go to the host's Docker Engine, or get
//! an error that says what is missing.

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use tower::Service as _;

use crate::daemon::Daemon;
use crate::error::Error;
use crate::{native, volumes};

/// First parts of paths that belong to an engine and not to a cluster, with what they are about.
const ENGINE: [(&str, &str); 15] = [
    ("containers", "containers to create, update or remove"),
    ("exec", "containers"),
    ("commit", "containers"),
    ("images", "images to build, tag or push"),
    ("build", "builds"),
    ("session", "builds"),
    ("grpc", "builds"),
    ("distribution", "pushes to registries"),
    ("auth", "checks of registry logins"),
    ("volumes", "cluster volumes"),
    ("plugins", "plugins"),
    ("system", "disk usage statistics"),
    ("debug", "engine statistics"),
    ("checkpoints", "checkpoints"),
    ("networks", "containers to connect"),
];

/// Answers for a path or a method that has no endpoint.
pub async fn absent(State(daemon): State<Daemon>, request: Request) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let first = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    let Some((_, what)) = ENGINE.iter().find(|(path, _)| *path == first) else {
        return Error::not_found("page not found").into_response();
    };
    let mut engine = daemon.engine.as_ref();
    if engine.is_some() && volumes::needs_usage(&method, request.uri()) {
        // Only an engine that runs tasks has volumes of services.
        match daemon.info().await {
            Ok(info) => engine = engine.filter(|_| !info.runtime.starts_with("docker")),
            Err(error) => return Error::from(error).into_response(),
        }
    }
    let line = match engine {
        Some(engine) => engine.connect().await,
        None => None,
    };
    let missing = Error::missing(format!(
        "no Docker Engine responds on this host: without one there are no {what} ({method} \
         {path})"
    ));
    if let Some(line) = line {
        return line.pass(request).await.unwrap_or_else(|| missing.into_response());
    }
    // What this node has itself, it shows.
    let missing = move || std::future::ready(missing.clone().into_response());
    let native = native::routes()
        .merge(volumes::routes())
        .fallback(missing.clone())
        .method_not_allowed_fallback(missing);
    let Ok(response) = native.with_state(daemon).call(request).await;
    response
}
