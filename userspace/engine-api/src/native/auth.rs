//! `docker login`: the daemon verifies credentials, and the client stores them.

use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use serde_json::{Map, Value, json};
use shoal_api::CheckLoginRequest;

use crate::body::{ok, whole};
use crate::daemon::Daemon;
use crate::error::Error;

pub async fn check(State(daemon): State<Daemon>, request: Request) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let body = whole(&parts.headers, body).await?;
    let fields: Map<String, Value> = serde_json::from_slice(&body).map_err(Error::bad)?;
    let address = fields.iter().find(|(key, _)| key.eq_ignore_ascii_case("serveraddress"));
    let registry = address.and_then(|(_, it)| it.as_str()).unwrap_or_default().to_owned();
    daemon
        .images()
        .await?
        .check_login(CheckLoginRequest { registry, registry_auth: URL_SAFE.encode(body) })
        .await?;
    Ok(ok(&json!({ "Status": "Login Succeeded", "IdentityToken": "" })))
}
