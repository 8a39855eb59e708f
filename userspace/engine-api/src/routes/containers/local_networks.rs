//! The engine's own networks of a new container.
//!
//! The daemon can add cluster networks only to a container that was created with one. So it takes
//! all networks in one request, also where the engine is too old for that.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::HOST;
use axum::response::Response;
use serde_json::{Map, Value, json};
use shoal_api::{EngineNetworks, NetworkAttachmentConfig};

use super::request::{endpoints, part};
use crate::body::whole;
use crate::engine::Engine;
use crate::error::Error;
use crate::version::{MULTIPLE_NETWORKS, Version};

/// What the engine's network with this name or full ID provides, if it can have others beside it.
pub async fn kind(engine: &Engine, version: Version, word: &str) -> Option<EngineNetworks> {
    let network = engine.read(&format!("/networks/{word}"), version).await?;
    let is_usable = (network["Name"] == word || network["Id"] == word)
        && !matches!(network["Driver"].as_str()?, "host" | "null");
    let is_internal = network["Internal"] == true;
    is_usable.then_some(if is_internal { EngineNetworks::Internal } else { EngineNetworks::Routed })
}

/// Those of `networks` that the engine has. Published ports need one: by default its bridge.
pub async fn among(
    engine: &Engine,
    version: Version,
    networks: &[NetworkAttachmentConfig],
    host: &Value,
) -> BTreeMap<String, i32> {
    let mut local = BTreeMap::new();
    for NetworkAttachmentConfig { target, .. } in networks {
        local.extend(kind(engine, version, target).await.map(|it| (target.clone(), it.into())));
    }
    if publishes(host) && local.is_empty() {
        local.insert("bridge".into(), EngineNetworks::Routed.into());
    }
    local
}

fn publishes(host: &Value) -> bool {
    host["PortBindings"].as_object().is_some_and(|it| !it.is_empty())
        || host["PublishAllPorts"] == true
}

/// Refuses ports that the engine would silently leave unpublished.
pub async fn check_ports(
    engine: &Engine,
    version: Version,
    local: &[String],
    host: &Value,
) -> Result<(), Error> {
    if !publishes(host) {
        return Ok(());
    }
    for name in local {
        if kind(engine, version, name).await == Some(EngineNetworks::Routed) {
            return Ok(());
        }
    }
    Err(Error::bad(
        "the container's ports cannot be published: also attach it to a bridge network that is not \
         internal",
    ))
}

/// Takes the endpoints out of a request that an older engine accepts only after the creation.
pub async fn defer(
    engine: &Engine,
    version: Version,
    request: &mut Map<String, Value>,
) -> Map<String, Value> {
    if endpoints(request).nth(1).is_none()
        || version < MULTIPLE_NETWORKS
        || engine.newest().await >= Some(MULTIPLE_NETWORKS)
    {
        return Map::new();
    }
    let mode = part(request, "HostConfig").get("NetworkMode").cloned().unwrap_or_default();
    let all = part(part(request, "NetworkingConfig"), "EndpointsConfig");
    let later;
    (*all, later) = std::mem::take(all).into_iter().partition(|(name, _)| mode == *name);
    later
}

/// Connects those, or removes the container again.
pub async fn connect(
    engine: &Engine,
    version: Version,
    created: Response,
    deferred: Map<String, Value>,
) -> Result<Response, Error> {
    if deferred.is_empty() || !created.status().is_success() {
        return Ok(created);
    }
    let (parts, body) = created.into_parts();
    let body = whole(&parts.headers, body).await?;
    let container: Value = serde_json::from_slice(&body).unwrap_or_default();
    let id = container["Id"].as_str().ok_or_else(|| Error::unexpected("container ID"))?;
    for (network, endpoint) in deferred {
        let request = json!({ "Container": id, "EndpointConfig": endpoint });
        let response =
            engine.post(&format!("/networks/{network}/connect"), version, &request).await;
        if response.as_ref().is_none_or(|it| !it.status().is_success()) {
            let removal = Request::delete(format!("/containers/{id}?v=1")).header(HOST, "docker");
            engine.pass(removal.body(Body::empty()).map_err(Error::bad)?).await;
            return response
                .ok_or_else(|| Error::bad(format!("cannot connect to network {network}")));
        }
    }
    Ok(Response::from_parts(parts, Body::from(body)))
}
