//! The objects of a Swarm, read by the API of one of its managers.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::Request;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use shoal_api::Predefined;
use shoal_api::escape::{file_name, terminal};
use shoal_stack::NAMESPACE_LABEL;
use tokio::net::UnixStream;

/// Its objects, as the API shows them.
#[derive(Debug, Default)]
pub struct Swarm {
    pub nodes: Vec<Value>,
    pub services: Vec<Value>,
    /// Those that run.
    pub tasks: Vec<Value>,
    /// Those of the cluster, and those of hosts that services are on.
    pub networks: Vec<Value>,
    /// Without their data, which stays in the Swarm.
    pub secrets: Vec<Value>,
    pub configs: Vec<Value>,
}

/// Asks for all of it.
///
/// # Errors
/// Nobody answers at the socket, or no manager.
pub async fn read(socket: &Path) -> Result<Swarm> {
    let running = "/tasks?filters=%7B%22desired-state%22%3A%5B%22running%22%5D%7D";
    let mut networks = list(socket, "/networks").await?;
    networks.retain(|it| it["Scope"] == "swarm");
    let services = list(socket, "/services").await?;
    let known: BTreeSet<&str> = networks.iter().map(|network| text(&network["Id"])).collect();
    let unknown: BTreeSet<&str> =
        services.iter().flat_map(attachments).map(|it| text(&it["Target"])).collect();
    let unknown: Vec<&str> = unknown.difference(&known).copied().collect();
    // The host's own network has an id for the Swarm that no list shows.
    let mut predefined = Vec::new();
    for id in unknown.into_iter().filter_map(file_name) {
        predefined.push(ask(socket, &format!("/networks/{id}")).await?);
    }
    networks.extend(predefined);
    Ok(Swarm {
        services,
        nodes: list(socket, "/nodes").await?,
        tasks: list(socket, running).await?,
        networks,
        secrets: list(socket, "/secrets").await?,
        configs: list(socket, "/configs").await?,
    })
}

async fn list(socket: &Path, path: &str) -> Result<Vec<Value>> {
    match ask(socket, path).await? {
        Value::Array(items) => Ok(items),
        _ => bail!(
            "the response to {path} is not a JSON array: is {} a Docker Engine?",
            socket.display()
        ),
    }
}

async fn ask(socket: &Path, path: &str) -> Result<Value> {
    let shown = socket.display();
    let no_engine =
        || format!("cannot connect to a Docker Engine at {shown}: specify another --docker-socket");
    let stream = UnixStream::connect(socket).await.with_context(no_engine)?;
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.with_context(no_engine)?;
    tokio::spawn(connection);
    let request = Request::get(path).header("host", "docker").body(Empty::<Bytes>::new())?;
    let response = sender.send_request(request).await.with_context(no_engine)?;
    let status = response.status();
    let body = response.into_body().collect().await.with_context(no_engine)?.to_bytes();
    let answer: Value = serde_json::from_slice(&body)
        .with_context(|| format!("{shown} returned invalid JSON for {path}"))?;
    // With words for who manages nothing, which name what to do.
    ensure!(status.is_success(), "{}", terminal(text(&answer["message"])));
    Ok(answer)
}

/// The networks that a service is on. Clients before API 1.25 put them beside the task template.
pub fn attachments(service: &Value) -> &[Value] {
    match items(&service["Spec"]["TaskTemplate"]["Networks"]) {
        [] => items(&service["Spec"]["Networks"]),
        networks => networks,
    }
}

/// Whether each host has the network by itself.
pub fn is_predefined(network: &Value) -> bool {
    Predefined::of(name_of(network)).is_some() || name_of(network) == "bridge"
}

/// A text; empty where there is none.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A list's items; none where there is no list.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// An object's name.
pub fn name_of(object: &Value) -> &str {
    text(&spec(object)["Name"])
}

/// The stack that an object belongs to; empty for none.
pub fn stack_of(object: &Value) -> &str {
    text(&spec(object)["Labels"][NAMESPACE_LABEL])
}

/// A network has its settings at the top.
fn spec(object: &Value) -> &Value {
    object.get("Spec").unwrap_or(object)
}
