//! Lists and inspections of containers.
//!
//! An engine that runs tasks knows neither their networks nor their health, nor that they are
//! tasks: the agent provides all that. So its answers are completed here.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use serde_json::Value;
use shoal_api::{Network, TaskDetails};
use shoal_docker_model::filter::Filters;

use crate::body::{ok, whole};
use crate::daemon::Daemon;
use crate::engine::{Line, object};
use crate::error::Error;
use crate::native::containers;
use crate::native::inventory::{self, Container, Depth};
use crate::native::selection::{AGENT_FILTERS, AgentSelection, limit};
use crate::request::{Query, Word};
use crate::routes::execs::running;
use crate::version::Version;

/// Length of a short id, which is a task's host name. Less may be meant for an image.
const SHORT_ID: usize = 12;

async fn line(daemon: &Daemon) -> Option<Line> {
    daemon.engine.as_ref()?.connect().await
}

fn unreadable() -> Error {
    let message = "the Docker Engine's response cannot be read".to_owned();
    Error { status: StatusCode::BAD_GATEWAY, message }
}

pub async fn list(
    State(daemon): State<Daemon>,
    query: Query,
    mut request: Request,
) -> Result<Response, Error> {
    let Some(line) = line(&daemon).await else {
        return containers::list(State(daemon), query).await;
    };
    let mut filters = Filters::read(query.get("filters"), &[])?;
    let agents = filters.split_off(&AGENT_FILTERS);
    let (selection, limit) = (AgentSelection::new(&agents)?, limit(&query)?);
    if agents != Filters::default() {
        // The limit counts what is left after all filters, and includes ended containers.
        let all = query.is_true("all") || limit.is_some();
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("all", &all.to_string())
            .append_pair("size", query.get("size"))
            .append_pair("filters", &filters.to_json())
            .finish();
        *request.uri_mut() = format!("/containers/json?{query}").parse().map_err(Error::bad)?;
    }
    let answer = line.pass(request).await.ok_or_else(unreadable)?;
    if !answer.status().is_success() {
        return Ok(answer);
    }
    let Some(Value::Array(mut rows)) = object(answer).await else { return Err(unreadable()) };
    let own = inventory::containers(&daemon, Depth::Details).await?;
    // An attached container has a task for each of its starts: the newest counts.
    let by_id: BTreeMap<&str, &Container> =
        own.iter().rev().map(|it| (it.runtime_id(), it)).collect();
    for row in &mut rows {
        if let Some(container) = row["Id"].as_str().and_then(|id| by_id.get(id)) {
            containers::complete_row(row, container);
        }
    }
    rows.retain(|row| selection.has(row));
    rows.truncate(limit.unwrap_or(usize::MAX));
    Ok(ok(&rows))
}

/// A container of this host, or else a task of any node: clients look at it before they run a
/// command in it.
pub async fn inspect(
    State(daemon): State<Daemon>,
    Word(id): Word,
    version: Version,
    request: Request,
) -> Result<Response, Error> {
    let answer = match line(&daemon).await {
        Some(line) => completed(&daemon, line.pass(request).await.ok_or_else(unreadable)?).await,
        None => containers::inspect(State(daemon.clone()), Word(id.clone())).await,
    };
    if answer.as_ref().map_or_else(|error| error.status, Response::status) != StatusCode::NOT_FOUND
    {
        return answer;
    }
    let word = id.trim_start_matches('/');
    if let Ok(Some(task)) = cluster_task(&daemon, word).await {
        return Ok(ok(&containers::shown(&task)));
    }
    match own_task(&daemon, word, version).await {
        Some(shown) => Ok(ok(&shown)),
        None => answer,
    }
}

/// An engine's inspection, with what the agent provides if the container is a task's.
async fn completed(daemon: &Daemon, answer: Response) -> Result<Response, Error> {
    if !answer.status().is_success() {
        return Ok(answer);
    }
    let (mut parts, body) = answer.into_parts();
    let mut bytes = whole(&parts.headers, body).await?;
    let mut shown: Value = serde_json::from_slice(&bytes).map_err(|_| unreadable())?;
    let own = inventory::containers(daemon, Depth::Details).await?;
    if let Some(container) = own.iter().find(|container| shown["Id"] == container.runtime_id()) {
        containers::complete(&mut shown, container);
        bytes = format!("{shown}\n").into();
    }
    parts.headers.insert(CONTENT_LENGTH, bytes.len().into());
    Ok(Response::from_parts(parts, Body::from(bytes)))
}

/// A running task as the managers have it.
async fn cluster_task(daemon: &Daemon, word: &str) -> Result<Option<Container>, Error> {
    let Some(task) = running(daemon, word).await? else { return Ok(None) };
    let ids = task.attachments.iter().map(|attachment| attachment.network_id.clone());
    let networks: Vec<Network> = daemon.meant(ids.collect()).await?;
    Ok(Some(Container::of(task, TaskDetails::default(), &networks)))
}

/// A task of this node, by a word that the engine does not know: programs inspect their own
/// container by its host name, which is the task's short id here.
async fn own_task(daemon: &Daemon, word: &str, version: Version) -> Option<Value> {
    let engine = daemon.engine.as_ref().filter(|_| word.len() >= SHORT_ID || word.contains('.'))?;
    let container = inventory::one(daemon, word, Depth::Details).await.ok()?;
    let path = format!("/containers/{}/json", container.runtime_id());
    let Some(mut shown) = engine.read(&path, version).await else {
        // The engine does not run those whose image is a directory.
        return Some(containers::shown(&container));
    };
    containers::complete(&mut shown, &container);
    Some(shown)
}
