//! Containers that are to be on networks of the cluster: the host's engine makes them, and the
//! daemon gives them the networks.
//!
//! The engine has no such networks, so it is told only of its own. The container begins with a
//! program that waits until the daemon has attached it; all else is as its user wants it.

mod local_networks;
mod reads;
mod request;

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use serde_json::{Map, Value, json};
use shoal_api::{
    ConnectContainerRequest, DnsConfig, Mount, Network, NetworkAttachmentConfig,
    PrepareContainerRequest, PrepareContainerResponse,
};
use shoal_docker_model::IsSet as _;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Code;

use self::request::{endpoints, part};
use super::absent::absent;
use crate::body::whole;
use crate::daemon::Daemon;
use crate::engine::Engine;
use crate::error::Error;
use crate::request::Word;
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/containers/json", get(reads::list))
        .route("/containers/{id}/json", get(reads::inspect))
        .route("/containers/create", post(create))
        .route("/networks/{id}/connect", post(connect))
        .route("/networks/{id}/disconnect", post(disconnect))
}

/// Networks that every engine has.
const OWN: [&str; 5] = ["", "default", "bridge", "host", "none"];
/// How long a new network may take to reach this node.
const NEWS: Duration = Duration::from_secs(1);
/// Label of a container on networks of the cluster, as the daemon gives it.
const ATTACHED: &str = "shoal.attached";

async fn create(
    State(daemon): State<Daemon>,
    version: Version,
    request: Request,
) -> Result<Response, Error> {
    let Some(engine) = daemon.engine.clone() else {
        return Ok(absent(State(daemon), request).await);
    };
    let (mut parts, body) = request.into_parts();
    let bytes = whole(&parts.headers, body).await?;
    // What cannot be read is the engine's to refuse.
    let asked: Option<Map<String, Value>> = serde_json::from_slice(&bytes).ok();
    let mut asked = asked.unwrap_or_default();
    let is_attached = attach(&daemon, &engine, version, &mut asked).await?;
    let later = local_networks::defer(&engine, version, &mut asked).await;
    let bytes =
        if is_attached || !later.is_empty() { json!(asked).to_string().into() } else { bytes };
    parts.headers.insert(CONTENT_LENGTH, bytes.len().into());
    let created = absent(State(daemon), Request::from_parts(parts, Body::from(bytes))).await;
    local_networks::connect(&engine, version, created, later).await
}

/// Changes what the engine is asked for, if a network of the cluster is in it.
async fn attach(
    daemon: &Daemon,
    engine: &Engine,
    version: Version,
    asked: &mut Map<String, Value>,
) -> Result<bool, Error> {
    let networks = networks(asked);
    if networks.is_empty() {
        return Ok(false);
    }
    // The engine says that there is no such image, and its client gets it and comes again.
    let image = asked.get("Image").and_then(Value::as_str).unwrap_or_default();
    let Some(image) = engine.read(&format!("/images/{image}/json"), version).await else {
        return Ok(false);
    };
    let texts = |value: &Value| -> Vec<String> {
        let texts = value.as_array().into_iter().flatten().filter_map(Value::as_str);
        texts.map(str::to_owned).collect()
    };
    let host = asked.get("HostConfig").cloned().unwrap_or_default();
    let request = PrepareContainerRequest {
        local_networks: local_networks::among(engine, version, &networks, &host).await,
        networks,
        hostname: asked.get("Hostname").and_then(Value::as_str).unwrap_or_default().to_owned(),
        dns: Some(DnsConfig { nameservers: texts(&host["Dns"]), ..DnsConfig::default() }),
    };
    let Some(prepared) = prepare(daemon, request).await? else { return Ok(false) };
    local_networks::check_ports(engine, version, &prepared.local_networks, &host).await?;
    endpoints(asked)
        .filter(|(name, _)| !prepared.local_networks.contains(name))
        .try_for_each(|(network, endpoint)| refuse_address(network, endpoint))?;
    begin_with(asked, &image, prepared)?;
    Ok(true)
}

/// `None` where the networks are none of the cluster's.
async fn prepare(
    daemon: &Daemon,
    request: PrepareContainerRequest,
) -> Result<Option<PrepareContainerResponse>, Error> {
    let deadline = Instant::now() + NEWS;
    let first =
        request.networks.iter().min_by_key(|it| request.local_networks.contains_key(&it.target));
    let first = first.map_or("", |network| &network.target);
    loop {
        match daemon.local().await?.prepare_container(request.clone()).await {
            Ok(prepared) => return Ok(Some(prepared.into_inner())),
            Err(status) if status.code() != Code::NotFound => return Err(status.into()),
            Err(_) => {}
        }
        // The managers have a network a moment before this node has.
        let found = timeout_at(deadline, daemon.find::<Network>(first)).await;
        let is_coming = matches!(&found, Ok(Ok(it)) if it.name() == first || it.id == first);
        if !is_coming || Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(NEWS / 50).await;
    }
}

/// The networks that the container is to have, apart from those that every engine has.
fn networks(asked: &Map<String, Value>) -> Vec<NetworkAttachmentConfig> {
    let mode = asked.get("HostConfig").and_then(|host| host["NetworkMode"].as_str());
    let mut networks: Vec<NetworkAttachmentConfig> =
        endpoints(asked).map(|(name, endpoint)| attachment(name, endpoint)).collect();
    let mode = mode.filter(|mode| !matches!(*mode, "" | "default"));
    if let Some(mode) = mode.filter(|mode| networks.iter().all(|it| it.target != *mode)) {
        networks.insert(0, attachment(mode, &Value::Null));
    }
    let is_own = |name: &str| OWN.contains(&name) || name.starts_with("container:");
    if networks.iter().all(|network| is_own(&network.target)) {
        networks.clear();
    }
    networks
}

/// What an endpoint of Docker's API says.
fn attachment(network: &str, endpoint: &Value) -> NetworkAttachmentConfig {
    let aliases = endpoint["Aliases"].as_array().into_iter().flatten();
    let aliases = aliases.filter_map(Value::as_str).map(str::to_owned).collect();
    NetworkAttachmentConfig { target: network.to_owned(), aliases, ..Default::default() }
}

/// Clients that want no certain address may send an empty one.
fn refuse_address(network: &str, endpoint: &Value) -> Result<(), Error> {
    let address = &endpoint["IPAMConfig"];
    if address["IPv4Address"].is_set() || address["IPv6Address"].is_set() {
        let why = "the cluster assigns addresses: omit --ip";
        return Err(Error::missing(format!("network {network}: {why}")));
    }
    Ok(())
}

/// Makes the container begin with the daemon's program, which its own command follows.
fn begin_with(
    asked: &mut Map<String, Value>,
    image: &Value,
    prepared: PrepareContainerResponse,
) -> Result<(), Error> {
    let list = |value: Option<&Value>| match value {
        Some(Value::Array(words)) if !words.is_empty() => Some(words.clone()),
        // Clients may send a word alone.
        Some(Value::String(word)) if !word.is_empty() => Some(vec![json!(word)]),
        _ => None,
    };
    let (entrypoint, arguments) = (list(asked.get("Entrypoint")), list(asked.get("Cmd")));
    let config = &image["Config"];
    let of_image = |name: &str| list(config.get(name)).unwrap_or_default();
    // A new entrypoint takes the image's arguments away, too.
    let command = match entrypoint {
        Some(entrypoint) => [entrypoint, arguments.unwrap_or_default()].concat(),
        None => [of_image("Entrypoint"), arguments.unwrap_or_else(|| of_image("Cmd"))].concat(),
    };
    let command: Vec<Value> =
        command.into_iter().skip_while(|word| word.as_str() == Some("")).collect();
    if command.is_empty() {
        return Err(Error::bad("no command specified"));
    }
    asked.insert("Entrypoint".into(), json!([prepared.program]));
    asked.insert("Cmd".into(), command.into());
    let local = &prepared.local_networks;
    part(part(asked, "NetworkingConfig"), "EndpointsConfig").retain(|name, _| local.contains(name));
    let (key, value) = prepared.label.split_once('=').unwrap_or_default();
    part(asked, "Labels").insert(key.into(), json!(value));
    let host = part(asked, "HostConfig");
    let mode = local
        .iter()
        .find(|it| host.get("NetworkMode") == Some(&json!(it)))
        .or_else(|| local.first());
    host.insert("NetworkMode".into(), json!(mode.map_or("none", String::as_str)));
    host.insert("Dns".into(), json!([prepared.name_server]));
    let sysctls = part(host, "Sysctls");
    for (name, value) in prepared.sysctls {
        sysctls.entry(name).or_insert_with(|| json!(value));
    }
    let mount = |Mount { source, target, read_only, .. }: Mount| json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only });
    let mounts = host.entry("Mounts").or_insert_with(|| json!([]));
    if !mounts.is_array() {
        *mounts = json!([]);
    }
    mounts.as_array_mut().expect("it is one").extend(prepared.mounts.into_iter().map(mount));
    Ok(())
}

async fn connect(
    State(daemon): State<Daemon>,
    version: Version,
    Word(network): Word,
    request: Request,
) -> Result<Response, Error> {
    change(daemon, version, network, request, false).await
}

async fn disconnect(
    State(daemon): State<Daemon>,
    version: Version,
    Word(network): Word,
    request: Request,
) -> Result<Response, Error> {
    change(daemon, version, network, request, true).await
}

/// Connects a container that is on networks of the cluster with one more, or takes it from one; all
/// others are the engine's.
async fn change(
    daemon: Daemon,
    version: Version,
    network: String,
    request: Request,
    disconnect: bool,
) -> Result<Response, Error> {
    let Some(engine) = daemon.engine.clone() else {
        return Ok(absent(State(daemon), request).await);
    };
    let (parts, body) = request.into_parts();
    let bytes = whole(&parts.headers, body).await?;
    // What cannot be read is the engine's to refuse.
    let asked: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let name = asked["Container"].as_str().unwrap_or_default();
    let container = engine.read(&format!("/containers/{name}/json"), version).await;
    let is_there = container.is_some();
    let container = container.unwrap_or_default();
    let Some(key) = container["Config"]["Labels"][ATTACHED].as_str() else {
        // One that is not there is the engine's to miss.
        if is_there
            && !engine.has_network(&network, version).await
            && daemon.find::<Network>(&network).await.is_ok()
        {
            let message = match disconnect {
                true => format!("container {name} is not connected to network {network}"),
                false => format!(
                    "container {name} is on networks of this host's engine: recreate it with \
                     --network {network}"
                ),
            };
            return Err(Error::missing(message));
        }
        return Ok(absent(State(daemon), Request::from_parts(parts, Body::from(bytes))).await);
    };
    let first = &container["HostConfig"]["NetworkMode"];
    let may_be_local =
        first != "none" && local_networks::kind(&engine, version, &network).await.is_some();
    if !may_be_local {
        refuse_address(&network, &asked["EndpointConfig"])?;
    } else if disconnect && *first == network {
        // Its default route would go, and the overlay would not replace it.
        return Err(Error::conflict(format!(
            "recreate container {name} to remove network {network}"
        )));
    }
    let network = attachment(&network, &asked["EndpointConfig"]);
    let request =
        ConnectContainerRequest { key: key.to_owned(), network: Some(network), disconnect };
    // The cluster's network wins a shared name.
    let not_the_clusters = if disconnect { Code::AlreadyExists } else { Code::InvalidArgument };
    match daemon.local().await?.connect_container(request).await {
        Ok(_) => Ok(StatusCode::OK.into_response()),
        Err(status) if may_be_local && status.code() == not_the_clusters => {
            Ok(absent(State(daemon), Request::from_parts(parts, Body::from(bytes))).await)
        }
        Err(status) => Err(status.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().expect("an object").clone()
    }

    #[test]
    fn a_container_is_on_networks_of_the_cluster_by_either_field() {
        let check = |asked: Value, expected: &[&str]| {
            let found = networks(&object(asked.clone()));
            let found: Vec<&str> = found.iter().map(|network| &*network.target).collect();
            assert_eq!(found, expected, "{asked}");
        };
        check(json!({}), &[]);
        check(json!({ "HostConfig": { "NetworkMode": "bridge" } }), &[]);
        check(json!({ "HostConfig": { "NetworkMode": "container:x" } }), &[]);
        check(json!({ "HostConfig": { "NetworkMode": "back" } }), &["back"]);
        let endpoints = json!({ "EndpointsConfig": { "back": { "Aliases": ["db"] } } });
        check(json!({ "NetworkingConfig": endpoints }), &["back"]);
        let both =
            json!({ "HostConfig": { "NetworkMode": "back" }, "NetworkingConfig": endpoints });
        check(both, &["back"]);
    }

    #[test]
    fn its_own_command_follows_the_daemons_program() {
        let image = json!({ "Config": { "Entrypoint": ["/entry"], "Cmd": ["serve"] } });
        let check = |asked: Value, expected: Value| {
            let mut asked = object(asked);
            let prepared = PrepareContainerResponse {
                label: "shoal.attached=k".into(),
                program: "/start".into(),
                ..PrepareContainerResponse::default()
            };
            begin_with(&mut asked, &image, prepared).unwrap();
            assert_eq!((&asked["Entrypoint"], &asked["Cmd"]), (&json!(["/start"]), &expected));
            assert_eq!(asked["HostConfig"]["NetworkMode"], "none");
            assert_eq!(asked["Labels"]["shoal.attached"], "k");
        };
        check(json!({}), json!(["/entry", "serve"]));
        check(json!({ "Cmd": ["sh"], "Labels": null }), json!(["/entry", "sh"]));
        check(json!({ "Entrypoint": ["sh", "-c"], "Cmd": ["ls"] }), json!(["sh", "-c", "ls"]));
        check(json!({ "Entrypoint": "top" }), json!(["top"]));
    }
}
