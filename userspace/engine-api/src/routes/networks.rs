//! Networks: those of the cluster, and beside them those of the host's engine.
//!
//! As in Docker, a worker shows the networks that its tasks are on.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use serde_json::{Value, json};
use shoal_api::validate::network_warnings;
use shoal_api::{
    BRIDGE, CreateNetworkRequest, ErrorReason, Everybody, Network, Predefined, RemoveNetworkRequest,
};
use shoal_docker_model::NetworkRequest;
use shoal_docker_model::document;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::resolve::resolve;
use shoal_docker_model::time;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::body::{Json, json, ok};
use crate::daemon::{Daemon, is_manager};
use crate::engine::object;
use crate::error::Error;
use crate::native::inventory::{self, Depth};
use crate::request::{Query, Word};
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/create", post(create))
        .route("/networks/prune", post(prune))
        .route("/networks/{id}", get(inspect).delete(remove))
}

/// First version whose clients know networks without IPv4.
const IPV4: Version = Version(48);
/// What a list of networks is filtered by.
const FILTERS: [&str; 7] = ["driver", "id", "label", "name", "scope", "type", "dangling"];

/// Here a part of a name or an id is enough, and `^` and `$` stand for its ends.
fn has(text: &str, wanted: &str) -> bool {
    let (begin, rest) = wanted.strip_prefix('^').map_or((false, wanted), |rest| (true, rest));
    let (end, rest) = rest.strip_suffix('$').map_or((false, rest), |rest| (true, rest));
    match (begin, end) {
        (true, true) => text == rest,
        (true, false) => text.starts_with(rest),
        (false, true) => text.ends_with(rest),
        (false, false) => text.contains(rest),
    }
}

fn is_wanted(network: &Network, filters: &Filters) -> bool {
    let none = Default::default();
    let labels = network.spec.as_ref().map_or(&none, |spec| &spec.labels);
    let kind = if network.predefined().is_some() { "builtin" } else { "custom" };
    filters.is("driver", network.driver())
        && filters.is("scope", network.scope())
        && filters.is("type", kind)
        && filters.any("id", |wanted| has(&network.id, wanted))
        && filters.any("name", |wanted| has(network.name(), wanted))
        && filters.labels("label", labels)
}

/// What a node knows without the managers: its tasks' networks, and those that every node has.
async fn own(daemon: &Daemon) -> Result<Vec<Network>, Error> {
    let mut networks = inventory::networks(daemon).await?;
    networks.extend(Predefined::ALL.map(Predefined::network));
    Ok(networks)
}

async fn list(
    State(daemon): State<Daemon>,
    version: Version,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &FILTERS)?;
    filters.check("type", &["builtin", "custom"])?;
    let path = request.uri().to_string();
    let others = match &daemon.engine {
        Some(engine) => engine.read(&path, version).await,
        None => None,
    };
    let (mut networks, is_all) = match daemon.networks().await {
        Ok(networks) => (networks, true),
        Err(error) if others.is_none() && is_manager(&daemon.info().await?) => {
            return Err(error.into());
        }
        Err(_) => (own(&daemon).await?, false),
    };
    if filters.has("dangling") {
        let services = if is_all { Some(daemon.services().await?) } else { None };
        networks.retain(|network| {
            let is_dangling = services.as_ref().is_some_and(|it| network.is_dangling(it));
            filters.any("dangling", |word| matches!(word, "true" | "1") == is_dangling)
        });
    }
    // An engine has its own of the same names.
    let is_shown = |network: &&Network| others.is_none() || network.predefined().is_none();
    let wanted = networks.iter().filter(|network| is_wanted(network, &filters)).filter(is_shown);
    let mut listed: Vec<Value> =
        wanted.map(|network| json!(document::Network::of(network, version >= IPV4))).collect();
    if let Some(Value::Array(others)) = others {
        listed.extend(others);
    }
    Ok(ok(&listed))
}

async fn create(
    State(daemon): State<Daemon>,
    version: Version,
    Json(request): Json<NetworkRequest>,
) -> Result<Response, Error> {
    if request.driver != "overlay" {
        refuse_taken(&daemon, &request.name).await?;
        if let Some(engine) = &daemon.engine
            && let Some(response) = engine.post("/networks/create", version, &request).await
        {
            return Ok(response);
        }
    }
    let spec = request.into_cluster()?;
    let mut warnings: Vec<String> = network_warnings(&spec).into_iter().map(|it| it.text).collect();
    let request = CreateNetworkRequest { spec: Some(spec) };
    let answer = daemon.control().await?.create_network(request).await?.into_inner();
    warnings.extend(answer.warnings);
    let network = answer.network.ok_or_else(|| Error::unexpected("network"))?;
    Ok(json(StatusCode::CREATED, &json!({ "Id": network.id, "Warning": warnings.join("; ") })))
}

/// How long a manager without a leader may hold up the creation of an engine's network.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster's network would hide an engine's of the same name. As in Docker, only a manager
/// knows the names.
async fn refuse_taken(daemon: &Daemon, name: &str) -> Result<(), Error> {
    match timeout(NAME_CHECK_TIMEOUT, daemon.find::<Network>(name)).await {
        Ok(Ok(network)) if network.name() == name && network.predefined().is_none() => {
            Err(Error::conflict(format!("network with name {name} already exists")))
        }
        _ => Ok(()),
    }
}

/// The network that a word means, as the managers know it, or else this node.
async fn find_known(daemon: &Daemon, word: &str) -> Result<Network, Error> {
    let refusal = match daemon.find(word).await {
        Err(refusal) if refusal.status == StatusCode::SERVICE_UNAVAILABLE => refusal,
        found => return found,
    };
    match resolve(word, &own(daemon).await?).cloned().map_err(Error::from) {
        // It has no leader, and the network may well exist.
        Err(_) if is_manager(&daemon.info().await?) => Err(refusal),
        found => found,
    }
}

/// The cluster's network that a word means, or what the engine answers.
///
/// * `scope` - `local` or `swarm` where the client says whose it means.
async fn find_or_pass(
    daemon: &Daemon,
    word: &str,
    scope: &str,
    version: Version,
    request: Request,
) -> Result<Result<Network, Response>, Error> {
    let missing = || Error::not_found(format!("network {word} not found"));
    let found = match scope {
        "" | "swarm" => find_known(daemon, word).await,
        "local" => Predefined::of(word).map(Predefined::network).ok_or_else(missing),
        _ => Err(missing()),
    };
    let found = match found {
        // Docker's client looks it up before it creates a service on it.
        Err(error) if word == BRIDGE && error.status == StatusCode::NOT_FOUND => {
            Ok(Network::bridge())
        }
        found => found,
    };
    let Some(engine) = &daemon.engine else { return found.map(Ok) };
    let is_engines = match &found {
        Err(error) if error.status != StatusCode::BAD_REQUEST => true,
        _ if scope == "swarm" => false,
        Ok(it) if it.scope() == "swarm" && (it.name() == word || it.id == word) => false,
        // A name counts for more than the beginning of an id, and `host` is the engine's, too.
        _ => engine.has_network(word, version).await,
    };
    if is_engines && let Some(response) = engine.pass(request).await {
        return Ok(Err(response));
    }
    found.map(Ok)
}

async fn inspect(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let network = match find_or_pass(&daemon, &id, query.get("scope"), version, request).await? {
        Ok(network) => network,
        Err(response) => return Ok(response),
    };
    let mut shown = json!(document::Network::of(&network, version >= IPV4));
    let own = inventory::containers(&daemon, Depth::Details).await?;
    shown["Containers"] = document::containers(&network, own.iter().map(|it| &it.task));
    if query.is_true("verbose") && is_manager(&daemon.info().await?) {
        let tasks = daemon.tasks().await?;
        let (services, nodes) = (daemon.services().await?, daemon.nodes().await?);
        let everybody = Everybody::new(services, tasks, nodes);
        shown["Services"] = everybody.services_on(&network);
        shown["Peers"] = everybody.peers_of(&network);
    }
    Ok(ok(&shown))
}

/// Removes the networks that nothing is on: the cluster's, and those of the host's engine.
async fn prune(
    State(daemon): State<Daemon>,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &["label", "label!", "until"])?;
    let until = filters.values("until").next().map(|it| time::past(it, time::now())).transpose()?;
    let others = match &daemon.engine {
        Some(engine) => engine.pass(request).await,
        None => None,
    };
    let mut removed = match others {
        Some(refusal) if !refusal.status().is_success() => return Ok(refusal),
        Some(others) => object(others).await,
        None => None,
    };
    let networks = match daemon.networks().await {
        // A host that manages nothing can prune only its engine's.
        Err(_) if removed.is_some() || !is_manager(&daemon.info().await?) => Vec::new(),
        networks => networks?,
    };
    let mut names = Vec::new();
    for network in networks.iter().filter(|network| is_prunable(network, &filters, until)) {
        let request = RemoveNetworkRequest { network_id: network.id.clone() };
        match daemon.control().await?.remove_network(request).await {
            Ok(_) => names.push(json!(network.name())),
            // In use, most likely. What is gone by now is to be told in any case.
            Err(status) => debug!(network = network.name(), %status, "failed to prune"),
        }
    }
    let removed = removed.get_or_insert_with(|| json!({}));
    names.extend(removed["NetworksDeleted"].as_array().into_iter().flatten().cloned());
    removed["NetworksDeleted"] = if names.is_empty() { Value::Null } else { names.into() };
    Ok(ok(removed))
}

/// * `until` - networks that are younger stay.
fn is_prunable(network: &Network, filters: &Filters, until: Option<u64>) -> bool {
    let none = Default::default();
    let labels = network.spec.as_ref().map_or(&none, |spec| &spec.labels);
    let created = network.meta.map_or(0, |meta| meta.created_at_ns);
    network.predefined().is_none()
        && !network.is_ingress()
        && until.is_none_or(|until| created <= until)
        && filters.lets_prune(labels)
}

/// How long a network's last tasks may take to end, and how often they are looked at.
const ENDING: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for tasks that end: clients such as `docker stack rm` remove a service and, at once, its
/// network. One that a service is on is refused at once.
async fn remove(
    State(daemon): State<Daemon>,
    version: Version,
    Word(id): Word,
    request: Request,
) -> Result<Response, Error> {
    let network_id = match find_or_pass(&daemon, &id, "", version, request).await? {
        Ok(network) => network.id,
        Err(response) => return Ok(response),
    };
    let late = Instant::now() + ENDING;
    loop {
        let request = RemoveNetworkRequest { network_id: network_id.clone() };
        match daemon.control().await?.remove_network(request).await {
            Ok(_) => return Ok(StatusCode::NO_CONTENT.into_response()),
            Err(status) if is_ending(&status) && Instant::now() < late => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(status) => return Err(status.into()),
        }
    }
}

/// Whether only tasks of services that are gone are on the network.
fn is_ending(status: &tonic::Status) -> bool {
    ErrorReason::of(status) == ErrorReason::NetworkHasTasks
}

#[cfg(test)]
mod tests {
    use shoal_api::{Meta, NetworkSpec};

    use super::*;

    #[test]
    fn a_network_is_pruned_unless_its_labels_or_its_youth_keep_it() {
        let labels = [("tier".to_owned(), "back".to_owned())].into();
        let spec = NetworkSpec { name: "back".into(), labels, ..NetworkSpec::default() };
        let meta = Some(Meta { created_at_ns: 5, ..Meta::default() });
        let network = Network { spec: Some(spec), meta, ..Network::default() };
        let check = |filters: &str, until: Option<u64>, expected: bool| {
            let query: String = form_urlencoded::Serializer::new(String::new())
                .append_pair("filters", filters)
                .finish();
            let filters = Filters::read(Query::from(query.as_str()).get("filters"), &[]).unwrap();
            assert_eq!(is_prunable(&network, &filters, until), expected, "{filters:?}");
        };
        check("{}", None, true);
        check("{}", Some(5), true);
        check("{}", Some(4), false);
        check(r#"{"label":["tier=back"]}"#, None, true);
        check(r#"{"label":["tier=front"]}"#, None, false);
        check(r#"{"label!":["tier"]}"#, None, false);
        check(r#"{"label!":["tier=front"]}"#, None, true);
    }

    #[test]
    fn a_part_of_a_name_is_enough_unless_its_ends_are_named() {
        let check = |wanted: &str, expected: bool| assert_eq!(has("shop_back", wanted), expected);
        check("back", true);
        check("^back", false);
        check("^shop", true);
        check("^shop_back$", true);
        check("^shop$", false);
    }
}
