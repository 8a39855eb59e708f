//! `docker ps` and `docker inspect`: the tasks of this node.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use shoal_api::{ListOwnTasksRequest, Task, TaskState};
use shoal_docker_model::Texts;

use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::filters::Filters;
use crate::find::find;
use crate::request::{Query, Word};
use crate::{response, time};

/// What a list of containers is filtered by.
const FILTERS: [&str; 4] = ["id", "name", "label", "status"];

/// This node's tasks.
pub async fn own(daemon: &Daemon) -> Result<Vec<Task>, Error> {
    let answer = daemon.local().list_own_tasks(ListOwnTasksRequest {}).await?;
    let mut tasks = answer.into_inner().tasks;
    tasks.retain(|task| task.state() >= TaskState::Starting);
    // The newest comes first.
    tasks.sort_by_key(|task| std::cmp::Reverse(created(task)));
    Ok(tasks)
}

fn created(task: &Task) -> u64 {
    task.meta.map_or(0, |meta| meta.created_at_ns)
}

/// Docker's word for a container's state.
fn word(task: &Task) -> &'static str {
    match task.state() {
        TaskState::Running => "running",
        state if state < TaskState::Running => "created",
        _ => "exited",
    }
}

/// Those by which Docker's engines mark the containers of services.
pub fn labels(task: &Task) -> Texts {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let mut labels = container.map(|container| container.labels.clone()).unwrap_or_default();
    for (key, value) in [
        ("com.docker.swarm.node.id", task.node_id.clone()),
        ("com.docker.swarm.service.id", task.service_id.clone()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.clone()),
        ("com.docker.swarm.task.name", Task::name(task)),
    ] {
        labels.insert(key.to_owned(), value);
    }
    labels
}

/// How long something takes or took, in Docker's words.
fn span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        120..3_600 => format!("{} minutes", seconds / 60),
        3_600..7_200 => "About an hour".to_owned(),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// `Up 5 minutes`, and the like.
fn status(task: &Task) -> String {
    let status = task.status.clone().unwrap_or_default();
    let since = span(Duration::from_nanos(time::now().saturating_sub(status.timestamp_ns)));
    match word(task) {
        "running" => format!("Up {since}"),
        "exited" => format!("Exited ({}) {since} ago", status.exit_code.unwrap_or_default()),
        _ => "Created".to_owned(),
    }
}

pub async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(&query, &FILTERS)?;
    let all = query.is_true("all") || filters.has("status");
    let is_wanted = |task: &&Task| {
        (all || task.state() == TaskState::Running)
            && filters.begins("id", &task.id)
            && filters.fits("name", |part| task.name().contains(part.trim_matches(['^', '$', '/'])))
            && filters.is("status", word(task))
            && filters.labels("label", &labels(task))
    };
    let tasks = own(&daemon).await?;
    Ok(ok(&tasks.iter().filter(is_wanted).map(row).collect::<Vec<_>>()))
}

fn row(task: &Task) -> Value {
    let container = task.spec.as_ref().and_then(|spec| spec.container.clone()).unwrap_or_default();
    let words = [container.command, container.args].concat();
    json!({
        "Id": task.id,
        "Names": [format!("/{}.{}", task.name(), task.id)],
        "Image": container.image,
        "ImageID": "",
        "Command": words.join(" "),
        "Created": created(task) / 1_000_000_000,
        "Ports": [],
        "Labels": labels(task),
        "State": word(task),
        "Status": status(task),
        "HostConfig": { "NetworkMode": "default" },
        "NetworkSettings": { "Networks": {} },
        "Mounts": [],
    })
}

pub async fn inspect(State(daemon): State<Daemon>, Word(id): Word) -> Result<Response, Error> {
    Ok(shown(&one(&daemon, &id).await?))
}

/// A task as a container, with what a task has besides: whoever asks for an id is shown the
/// container before the task.
pub fn shown(task: &Task) -> Response {
    let status = task.status.clone().unwrap_or_default();
    let container = task.spec.as_ref().and_then(|spec| spec.container.clone()).unwrap_or_default();
    let mut words = [container.command.clone(), container.args.clone()].concat().into_iter();
    let (path, args) = (words.next().unwrap_or_default(), words.collect::<Vec<_>>());
    let is_running = task.state() == TaskState::Running;
    let [started, finished] =
        [is_running, !is_running].map(|it| time::rfc3339(if it { status.timestamp_ns } else { 0 }));
    let container = json!({
        "Id": task.id,
        "Created": time::rfc3339(created(task)),
        "Path": path,
        "Args": args,
        "State": {
            "Status": word(task), "Running": is_running, "Paused": false, "Restarting": false,
            "OOMKilled": false, "Dead": false, "Pid": status.pid,
            "ExitCode": status.exit_code.unwrap_or_default(), "Error": status.err,
            "StartedAt": started, "FinishedAt": finished,
        },
        "Image": container.image,
        "Name": format!("/{}.{}", task.name(), task.id),
        "RestartCount": 0,
        "Driver": "overlayfs",
        "Platform": "linux",
        "Mounts": [],
        "HostConfig": { "NetworkMode": "default", "LogConfig": { "Type": "json-file", "Config": {} } },
        "Config": {
            "Hostname": container.hostname, "User": container.user, "Tty": container.tty,
            "OpenStdin": false, "Env": container.env, "Cmd": container.args,
            "Entrypoint": container.command, "Image": container.image,
            "WorkingDir": container.dir, "Labels": labels(task),
        },
        "NetworkSettings": { "Networks": {} },
    });
    let mut all = response::task(task, &BTreeMap::new());
    if let (Value::Object(all), Value::Object(container)) = (&mut all, container) {
        all.extend(container);
    }
    ok(&all)
}

/// The task of this node that a word means, in Docker's words where there is none.
pub async fn one(daemon: &Daemon, word: &str) -> Result<Task, Error> {
    let tasks = own(daemon).await?;
    // `web.1` is enough where one of that name runs.
    let is_it = |task: &&Task| task.state() == TaskState::Running && Task::name(task) == word;
    if let Some(task) = tasks.iter().find(is_it) {
        return Ok(task.clone());
    }
    find(word.trim_start_matches('/'), tasks).map_err(|error| match error.status.as_u16() {
        404 => Error::not_found(format!("No such container: {word}")),
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_dockers_words() {
        let check = |seconds, words: &str| assert_eq!(span(Duration::from_secs(seconds)), words);
        check(0, "Less than a second");
        check(59, "59 seconds");
        check(90, "About a minute");
        check(7_199, "About an hour");
        check(90_000, "25 hours");
        check(200_000, "2 days");
    }
}
