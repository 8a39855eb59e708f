//! `docker cp`: finds the runtime that has a container's files.

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::get;
use shoal_api::Node;

use super::absent::absent;
use super::execs::{find, running};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::native::archive;
use crate::request::{Query, Word};
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new().route("/containers/{id}/archive", get(copy).put(copy))
}

async fn copy(
    State(daemon): State<Daemon>,
    Word(id): Word,
    version: Version,
    query: Query,
    mut request: Request,
) -> Result<Response, Error> {
    let word = id.trim_start_matches('/');
    if let Some(engine) = &daemon.engine
        && engine.read(&format!("/containers/{word}/json"), version).await.is_some()
    {
        return Ok(absent(State(daemon), request).await);
    }
    let task = match find(&daemon, word, "").await {
        Ok(task) => task,
        Err(error) => return Err(on_another_node(&daemon, word).await.unwrap_or(error)),
    };
    if task.container_id.is_empty() {
        return archive::serve(word, &task.dir, &query, request).await;
    }
    let uri = format!(
        "/containers/{}/archive?{}",
        task.container_id,
        request.uri().query().unwrap_or_default()
    );
    *request.uri_mut() = uri.parse().map_err(Error::bad)?;
    Ok(absent(State(daemon), request).await)
}

async fn on_another_node(daemon: &Daemon, word: &str) -> Option<Error> {
    let node: Node = daemon.find(&running(daemon, word).await.ok()??.node_id).await.ok()?;
    Some(Error::conflict(format!(
        "task {word} runs on node {}: run `docker cp` there, or tar through `docker exec`",
        node.hostname()
    )))
}
