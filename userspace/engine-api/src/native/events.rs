//! `docker events`: this node's tasks start and die as containers do.
//!
//! The node keeps no log of that, so two lists of its tasks are compared. What happened before a
//! client came is told of the tasks that the node still knows.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::Stream;
use shoal_api::events::Message;
use shoal_api::{Task, TaskDetails, TaskState};
use shoal_docker_model::time;

use super::inventory::{Container, Depth, containers};
use crate::daemon::Daemon;

/// The kind of these events.
pub const CONTAINER: &str = "container";
/// Between two lists.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tasks whose program has been started, by id.
type Started = BTreeMap<String, Task>;

/// What each look finds, from the oldest task on, until a time if there is one.
pub fn follow(daemon: Daemon, until: Option<u64>) -> impl Stream<Item = Vec<Message>> {
    let looks = tokio::time::interval(POLL_INTERVAL);
    futures::stream::unfold(Some((daemon, looks, Started::new())), move |state| async move {
        let (daemon, mut looks, before) = state?;
        looks.tick().await;
        looks.reset();
        let now_ns = time::now();
        // A list that cannot be had says nothing of the tasks.
        let now = match containers(&daemon, Depth::Tasks).await {
            Ok(now) => started(now.into_iter().map(|container| container.task).collect()),
            Err(_) => before.clone(),
        };
        let messages = changes(&before, &now, now_ns);
        let goes_on = until.is_none_or(|until| now_ns < until);
        Some((messages, goes_on.then_some((daemon, looks, now))))
    })
}

fn started(tasks: Vec<Task>) -> Started {
    let has_run = |task: &Task| runs(task) || exit_code(task).is_some();
    tasks.into_iter().filter(has_run).map(|task| (task.id.clone(), task)).collect()
}

fn runs(task: &Task) -> bool {
    task.state() == TaskState::Running
}

fn exit_code(task: &Task) -> Option<String> {
    Some(task.status.as_ref()?.exit_code?.to_string())
}

fn changes(before: &Started, now: &Started, now_ns: u64) -> Vec<Message> {
    let mut messages = Vec::new();
    for (id, task) in now {
        let time_ns = task.status.as_ref().map_or(now_ns, |status| status.timestamp_ns);
        if !before.contains_key(id) {
            messages.push(message(task, "start", time_ns));
        }
        if !runs(task) && before.get(id).is_none_or(runs) {
            messages.push(message(task, "die", time_ns));
        }
    }
    let gone = before.values().filter(|task| runs(task) && !now.contains_key(&task.id));
    messages.extend(gone.map(|task| message(task, "die", now_ns)));
    messages.sort_by_key(|message| message.time_ns);
    messages
}

fn message(task: &Task, action: &'static str, time_ns: u64) -> Message {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let mut attributes = BTreeMap::from([("name", format!("{}.{}", task.name(), task.id))]);
    attributes.extend(container.map(|container| ("image", container.image.clone())));
    attributes.extend(exit_code(task).filter(|_| action == "die").map(|code| ("exitCode", code)));
    let labels = Container::of(task.clone(), TaskDetails::default(), &[]).labels();
    Message { kind: CONTAINER, action, id: task.id.clone(), attributes, labels, time_ns }
}

#[cfg(test)]
mod tests {
    use shoal_api::TaskStatus;

    use super::*;

    #[test]
    fn a_task_starts_once_and_dies_once_however_little_of_it_was_seen() {
        use TaskState::{Failed, Rejected, Running};
        let list = |state: Option<TaskState>| {
            let task = state.map(|state| {
                let exit_code = (state == Failed).then_some(3);
                let status = TaskStatus { state: state.into(), exit_code, ..TaskStatus::default() };
                Task { id: "t".into(), status: Some(status), ..Task::default() }
            });
            started(task.into_iter().collect())
        };
        let check = |before, now, expected: &[&str]| {
            let told = changes(&list(before), &list(now), 9);
            assert_eq!(told.iter().map(|it| it.action).collect::<Vec<_>>(), expected);
        };
        check(None, Some(Running), &["start"]);
        check(Some(Running), Some(Running), &[]);
        check(Some(Running), Some(Failed), &["die"]);
        check(Some(Running), None, &["die"]);
        check(None, Some(Failed), &["start", "die"]);
        check(Some(Failed), Some(Failed), &[]);
        check(Some(Failed), None, &[]);
        check(None, Some(Rejected), &[]);
    }
}
