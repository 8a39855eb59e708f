//! `docker stop`, `restart` and `kill` for a task of this node.
//!
//! A task runs once. As in Swarm, one that is stopped has ended, and its service's restart policy
//! decides whether a new one takes its place. So a restart is a stop.

use axum::extract::State;
use axum::http::StatusCode;
use shoal_api::{SignalOwnTaskRequest, StopOwnTaskRequest, linux};
use tonic::{Code, Status};

use super::inventory::{Container, Depth, not_running, one};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};

const SIGKILL: u32 = 9;

pub async fn stop(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<StatusCode, Error> {
    let container = one(&daemon, &id, Depth::Tasks).await?;
    let was_running = end(&daemon, &container, signal(&query)?, timeout_ns(&query)?).await?;
    Ok(if was_running { StatusCode::NO_CONTENT } else { StatusCode::NOT_MODIFIED })
}

pub async fn restart(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<StatusCode, Error> {
    let container = one(&daemon, &id, Depth::Tasks).await?;
    let was_running = end(&daemon, &container, signal(&query)?, timeout_ns(&query)?).await?;
    was_running.then_some(StatusCode::NO_CONTENT).ok_or_else(|| runs_once(&container))
}

pub async fn start(State(daemon): State<Daemon>, Word(id): Word) -> Result<StatusCode, Error> {
    let container = one(&daemon, &id, Depth::Tasks).await?;
    container.is_running().then_some(StatusCode::NOT_MODIFIED).ok_or_else(|| runs_once(&container))
}

pub async fn kill(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<StatusCode, Error> {
    let container = one(&daemon, &id, Depth::Tasks).await?;
    let was_running = match signal(&query)? {
        // Docker answers this one when the container has ended.
        None | Some(SIGKILL) => end(&daemon, &container, Some(SIGKILL), None).await?,
        Some(signal) => {
            let request = SignalOwnTaskRequest { task_id: container.task.id.clone(), signal };
            was_running(daemon.local().await?.signal_own_task(request).await)?
        }
    };
    was_running.then_some(StatusCode::NO_CONTENT).ok_or_else(|| not_running(&container))
}

/// Returns whether the task was running.
async fn end(
    daemon: &Daemon,
    container: &Container,
    signal: Option<u32>,
    timeout_ns: Option<u64>,
) -> Result<bool, Error> {
    let (task_id, signal) = (container.task.id.clone(), signal.unwrap_or_default());
    let request = StopOwnTaskRequest { task_id, signal, timeout_ns };
    was_running(daemon.local().await?.stop_own_task(request).await)
}

fn was_running<T>(answer: Result<T, Status>) -> Result<bool, Error> {
    match answer {
        Ok(_) => Ok(true),
        Err(status) if status.code() == Code::FailedPrecondition => Ok(false),
        Err(status) => Err(status.into()),
    }
}

fn runs_once(container: &Container) -> Error {
    Error::conflict(format!(
        "task {} has exited, and a task runs only once: use \"docker service update --force {}\" \
         for new ones",
        container.name(),
        container.task.service_name
    ))
}

fn signal(query: &Query) -> Result<Option<u32>, Error> {
    let name = query.get("signal");
    let invalid = || Error::bad(format!("invalid signal: {name}"));
    (!name.is_empty()).then(|| linux::signal(name).ok_or_else(invalid)).transpose()
}

/// A negative number of seconds means no limit.
fn timeout_ns(query: &Query) -> Result<Option<u64>, Error> {
    let word = query.get("t");
    if word.is_empty() {
        return Ok(None);
    }
    let seconds: i64 =
        word.parse().map_err(|_| Error::bad(format!("invalid value for t: {word}")))?;
    Ok(Some(u64::try_from(seconds).unwrap_or(u64::MAX).saturating_mul(1_000_000_000)))
}
