//! `docker exec`: a further command in a container of this host's engine, in a task of this node,
//! or in one of another node.
//!
//! Who makes the command is who is asked about it later.

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::http::uri::Uri;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use serde_json::{Value, json};
use shoal_api::{FindTaskRequest, FindTaskResponse, Task};
use shoal_proxy::target::{is_engine_id, task_in_container, task_named};

use crate::body::{json, ok, whole};
use crate::daemon::{Daemon, is_manager};
use crate::engine::Engine;
use crate::error::Error;
use crate::execs::Kept;
use crate::native::exec;
use crate::request::{Query, Word};
use crate::worker::Worker;

pub fn routes() -> Router<Daemon> {
    Router::new().route("/containers/{id}/exec", post(create)).merge(made())
}

/// The same for users on other nodes: they reach tasks, and no other container of this host.
pub fn for_others() -> Router<Daemon> {
    Router::new().route("/containers/{id}/exec", post(create_for_others)).merge(made())
}

/// What is asked of a command that was made.
fn made() -> Router<Daemon> {
    Router::new()
        .route("/exec/{id}/start", post(start))
        .route("/exec/{id}/json", get(inspect))
        .route("/exec/{id}/resize", post(resize))
}

/// The running task of this node that a word means.
///
/// * `program` - what will be run in it, for the audit log.
pub(super) async fn find(
    daemon: &Daemon,
    word: &str,
    program: &str,
) -> Result<FindTaskResponse, Error> {
    let request = FindTaskRequest { task: word.to_owned(), program: program.to_owned() };
    Ok(daemon.local().await?.find_task(request).await?.into_inner())
}

/// A request for a command, which may go to several in turn.
struct CreateRequest {
    parts: Parts,
    body: Bytes,
    /// What the client calls the container.
    id: String,
}

impl CreateRequest {
    async fn read(id: String, request: Request) -> Result<Self, Error> {
        let (parts, body) = request.into_parts();
        let body = whole(&parts.headers, body).await?;
        Ok(Self { parts, body, id })
    }

    fn word(&self) -> &str {
        self.id.trim_start_matches('/')
    }

    /// The same for a container by another name.
    fn of(&self, container: &str) -> Result<Request, Error> {
        let mut request = Request::from_parts(self.parts.clone(), Body::from(self.body.clone()));
        let path: Result<Uri, _> = format!("/containers/{container}/exec").parse();
        let unknown = |_| Error::not_found(format!("No such container: {}", self.id));
        *request.uri_mut() = path.map_err(unknown)?;
        Ok(request)
    }
}

async fn create(
    State(daemon): State<Daemon>,
    Word(id): Word,
    request: Request,
) -> Result<Response, Error> {
    let create = CreateRequest::read(id, request).await?;
    // First a container of the host's engine: the beginning of an id may also be that of a task.
    let engines = match &daemon.engine {
        Some(engine) => engine.pass(create.of(create.word())?).await,
        None => None,
    };
    if let Some(answer) = engines
        && answer.status() != StatusCode::NOT_FOUND
    {
        return Ok(answer);
    }
    let missing = match create_here(&daemon, &create).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => error,
        made => return made,
    };
    match running(&daemon, create.word()).await {
        Ok(Some(task)) => create_there(&daemon, &create, task).await,
        _ => Err(missing),
    }
}

async fn create_for_others(
    State(daemon): State<Daemon>,
    Word(id): Word,
    request: Request,
) -> Result<Response, Error> {
    create_here(&daemon, &CreateRequest::read(id, request).await?).await
}

/// Makes a command in a task of this node.
async fn create_here(daemon: &Daemon, create: &CreateRequest) -> Result<Response, Error> {
    let wish: Value = serde_json::from_slice(&create.body).unwrap_or_default();
    let task = find(daemon, create.word(), wish["Cmd"][0].as_str().unwrap_or_default()).await?;
    if task.container_id.is_empty() {
        return exec::create(daemon, create.id.clone(), task.dir, create.of(create.word())?).await;
    }
    let engine = Engine::new(task.engine_socket.into());
    let made = engine.pass(create.of(&task.container_id)?).await;
    let made = made.ok_or_else(|| Error::missing("the task's Docker Engine does not respond"))?;
    remember(daemon, made).await
}

/// The running task of the cluster with this name, id or container; `None` where this node cannot
/// know. Beginnings of ids do not count: they may be those of images and the like.
pub(super) async fn running(daemon: &Daemon, word: &str) -> Result<Option<Task>, Error> {
    if word.is_empty() || !is_manager(&daemon.info().await?) {
        return Ok(None);
    }
    let mut tasks: Vec<Task> = daemon.meant(vec![word.to_owned()]).await?;
    tasks.retain(|task| task.attached_container().is_none() && !task.is_forwarder());
    Ok(task_named(&tasks, word).or_else(|| task_in_container(&tasks, word)).cloned())
}

/// Makes a command in a task of another node.
async fn create_there(
    daemon: &Daemon,
    create: &CreateRequest,
    task: Task,
) -> Result<Response, Error> {
    let worker = Worker { daemon, node_id: &task.node_id };
    let made = worker.call(create.of(&task.id)?).await?;
    let exec_id = made["Id"].as_str().filter(|id| is_engine_id(id)).map(str::to_owned);
    let exec_id = exec_id.ok_or_else(|| worker.failed("no valid exec id: check its daemon"))?;
    let id = daemon.execs.add(Kept::There { node_id: task.node_id, exec_id });
    Ok(json(StatusCode::CREATED, &json!({ "Id": id })))
}

/// The same request about a command, by the id that its node knows.
fn about(exec_id: &str, verb: &str, mut request: Request) -> Result<Request, Error> {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = format!("/exec/{exec_id}/{verb}{query}").parse().map_err(Error::bad)?;
    Ok(request)
}

/// Remembers the command that this host's engine has made.
async fn remember(daemon: &Daemon, answer: Response) -> Result<Response, Error> {
    let (parts, body) = answer.into_parts();
    let body = whole(&parts.headers, body).await?;
    let made: Value = serde_json::from_slice(&body).unwrap_or_default();
    if let Some(id) = made["Id"].as_str() {
        daemon.execs.keep(id.to_owned(), Kept::Engines);
    }
    Ok(Response::from_parts(parts, Body::from(body)))
}

/// Hands on what is asked of a command to this host's engine.
async fn hand_on(
    daemon: &Daemon,
    id: &str,
    kept: Option<Kept>,
    request: Request,
) -> Result<Response, Error> {
    let answer = match (kept, &daemon.engine) {
        (None, _) if daemon.is_for_others => None,
        (_, Some(engine)) => engine.pass(request).await,
        (_, None) => None,
    };
    answer.ok_or_else(|| Error::not_found(format!("No such exec instance: {id}")))
}

async fn start(
    State(daemon): State<Daemon>,
    Word(id): Word,
    mut request: Request,
) -> Result<Response, Error> {
    let lease = daemon.execs.lease(&id);
    request.extensions_mut().insert(lease.clone());
    match daemon.execs.get(&id) {
        Some(Kept::Here(here)) => exec::start(&daemon, id, here.exec, lease, request).await,
        Some(Kept::There { node_id, exec_id }) => {
            let worker = Worker { daemon: &daemon, node_id: &node_id };
            worker.stream(about(&exec_id, "start", request)?).await
        }
        kept => hand_on(&daemon, &id, kept, request).await,
    }
}

async fn inspect(
    State(daemon): State<Daemon>,
    Word(id): Word,
    request: Request,
) -> Result<Response, Error> {
    match daemon.execs.get(&id) {
        Some(Kept::Here(here)) => Ok(exec::inspect(&id, &here)),
        Some(Kept::There { node_id, exec_id }) => {
            let worker = Worker { daemon: &daemon, node_id: &node_id };
            let mut shown = worker.call(about(&exec_id, "json", request)?).await?;
            if let Some(theirs) = shown.get_mut("ID") {
                *theirs = id.into();
            }
            Ok(ok(&shown))
        }
        kept => hand_on(&daemon, &id, kept, request).await,
    }
}

async fn resize(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let here = match daemon.execs.get(&id) {
        Some(Kept::Here(here)) => here,
        Some(Kept::There { node_id, exec_id }) => {
            let worker = Worker { daemon: &daemon, node_id: &node_id };
            worker.call(about(&exec_id, "resize", request)?).await?;
            return Ok(StatusCode::OK.into_response());
        }
        kept => return hand_on(&daemon, &id, kept, request).await,
    };
    let size = |name| query.get(name).parse().map_err(|_| Error::bad(format!("invalid {name}")));
    let (width, height) = (size("w")?, size("h")?);
    // One that has ended, or has no terminal, needs no size.
    if let Some(terminal) = here.terminal {
        terminal.resize(width, height).map_err(Error::bad)?;
    }
    Ok(StatusCode::OK.into_response())
}
