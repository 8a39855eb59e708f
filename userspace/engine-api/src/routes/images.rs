//! Of images only what services need: which one a name means at its registry.

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::get;
use serde_json::{Value, json};
use shoal_api::{Platform, Reference, ResolveImageRequest};

use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::native;
use crate::request::{Login, Word};

pub fn routes() -> Router<Daemon> {
    // A name has slashes.
    Router::new().route("/distribution/{*name}", get(distribution))
}

/// Gives images to what runs this node's tasks, whatever else is on the host.
pub async fn load(State(daemon): State<Daemon>, request: Request) -> Result<Response, Error> {
    let runtime = daemon.info().await?.runtime;
    match &daemon.engine {
        Some(engine) if runtime.starts_with("docker") => {
            let missing = || Error::missing(format!("{runtime} does not respond on this node"));
            engine.pass(request).await.ok_or_else(missing)
        }
        _ => native::images::load(State(daemon), request).await,
    }
}

async fn distribution(
    State(daemon): State<Daemon>,
    Word(path): Word,
    Login(login): Login,
) -> Result<Response, Error> {
    let image = path.strip_suffix("/json").ok_or_else(|| Error::not_found("page not found"))?;
    Reference::parse(image).map_err(Error::bad)?;
    let request = ResolveImageRequest { image: image.to_owned(), registry_auth: login };
    let resolved = daemon.images().await?.resolve(request).await?.into_inner();
    let platform = |it: &Platform| json!({ "architecture": it.architecture, "os": it.os });
    let platforms: Vec<Value> = resolved.platforms.iter().map(platform).collect();
    Ok(ok(&json!({
        "Descriptor": { "mediaType": "", "digest": resolved.digest, "size": 0 },
        "Platforms": platforms,
    })))
}
