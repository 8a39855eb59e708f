//! Tasks: listed, shown, and their output.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use shoal_api::{Network, Node, Service, Task, TaskState, UpdateState, UpdateStatus};
use shoal_docker_model::document;
use shoal_docker_model::filter::Filters;
use shoal_docker_model::resolve::{Named, position};

use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::logs;
use crate::request::{Query, Word};

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/tasks", get(list))
        .route("/tasks/{id}", get(inspect))
        .route("/tasks/{id}/logs", get(logs::of_task))
}

/// What a list of tasks is filtered by.
const FILTERS: [&str; 8] =
    ["id", "name", "label", "desired-state", "service", "node", "_up-to-date", "runtime"];

/// The networks that tasks are on, by id.
async fn networks(daemon: &Daemon, tasks: &[Task]) -> Result<BTreeMap<String, Network>, Error> {
    let attachments = tasks.iter().flat_map(|task| &task.attachments);
    let ids: BTreeSet<String> = attachments.map(|it| it.network_id.clone()).collect();
    let networks: Vec<Network> = daemon.meant(ids.into_iter().collect()).await?;
    Ok(networks.into_iter().map(|network| (network.id.clone(), network)).collect())
}

/// Ids of the objects that a filter names.
fn ids<T: Named>(filters: &Filters, name: &str, objects: &[T]) -> Result<Vec<String>, Error> {
    let id = |word| Ok(objects[position(word, objects)?].id().to_owned());
    filters.values(name).map(id).collect()
}

/// The states that are wanted, by Docker's words.
fn desired(filters: &Filters) -> Result<Vec<TaskState>, Error> {
    let state = |word: &str| {
        let name = format!("TASK_STATE_{}", word.to_ascii_uppercase());
        TaskState::from_str_name(&name).ok_or_else(|| Error {
            // Docker's engines answer 500 here.
            status: StatusCode::INTERNAL_SERVER_ERROR,
            message: format!("Invalid desired-state filter: '{word}'"),
        })
    };
    filters.values("desired-state").map(state).collect()
}

/// Whether a task is as its service's spec wants it. One of an older version may be, as after a
/// rollback to that: it stays where nothing is replaced any more.
fn stands(service: &Service, task: &Task) -> bool {
    let update = service.update_status.as_ref().map(UpdateStatus::state).unwrap_or_default();
    let is_settled = matches!(
        update,
        UpdateState::None | UpdateState::Completed | UpdateState::RollbackCompleted
    ) || service.stable_version().is_some();
    task.spec_version == service.spec_version
        || (is_settled && task.desired_state() <= TaskState::Running)
}

async fn list(State(daemon): State<Daemon>, query: Query) -> Result<Response, Error> {
    let filters = Filters::read(query.get("filters"), &FILTERS)?;
    let desired = desired(&filters)?;
    let current = filters.values("_up-to-date").any(|word| word == "true" || word == "1");
    let words = |name: &str| filters.values(name).map(str::to_owned).collect::<Vec<_>>();
    let services: Vec<Service> = match filters.has("service") {
        true => daemon.meant(words("service")).await?,
        false if current || filters.has("label") => daemon.services().await?,
        false => Vec::new(),
    };
    let nodes: Vec<Node> = daemon.meant(words("node")).await?;
    let service_ids = ids(&filters, "service", &services)?;
    let node_ids = ids(&filters, "node", &nodes)?;
    let [of_services, on_nodes] =
        [&service_ids, &node_ids].map(|ids| Vec::from_iter(ids.iter().map(String::as_str)));
    let tasks = daemon.tasks_of(&of_services, &on_nodes).await?;
    let by_id: BTreeMap<_, _> = services.iter().map(|it| (it.id.as_str(), it)).collect();
    // Tasks have none of their own: those of a stack are found by their services'.
    let has_labels = |task: &Task| {
        let spec = by_id.get(task.service_id.as_str()).and_then(|service| service.spec.as_ref());
        spec.is_some_and(|spec| filters.labels("label", &spec.labels))
    };
    let is_wanted = |task: &Task| {
        let of = |ids: &[String], id: &String| ids.is_empty() || ids.contains(id);
        of(&service_ids, &task.service_id)
            && of(&node_ids, &task.node_id)
            && filters.begins("id", &task.id)
            && filters.begins("name", &task.name())
            && (!filters.has("label") || has_labels(task))
            && filters.any("runtime", |runtime| runtime.is_empty() || runtime == "container")
            && (desired.is_empty() || desired.contains(&task.desired_state()))
            && (!current || by_id.get(task.service_id.as_str()).is_some_and(|it| stands(it, task)))
    };
    let tasks: Vec<Task> = tasks.into_iter().filter(|task| is_wanted(task)).collect();
    let networks = networks(&daemon, &tasks).await?;
    Ok(ok(&tasks.iter().map(|task| document::task(task, &networks)).collect::<Vec<_>>()))
}

async fn inspect(State(daemon): State<Daemon>, Word(id): Word) -> Result<Response, Error> {
    let task: Task = daemon.find(&id).await?;
    let networks = networks(&daemon, std::slice::from_ref(&task)).await?;
    Ok(ok(&document::task(&task, &networks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(state: UpdateState, spec_version: u64, desired: TaskState, expected: bool) {
        let update_status = Some(UpdateStatus { state: state.into(), ..UpdateStatus::default() });
        let service = Service { spec_version: 3, update_status, ..Service::default() };
        let task = Task { spec_version, desired_state: desired.into(), ..Task::default() };
        assert_eq!(stands(&service, &task), expected, "{state:?} {spec_version} {desired:?}");
    }

    #[test]
    fn a_task_that_a_rollback_leaves_as_it_is_counts_as_new() {
        check(UpdateState::Updating, 3, TaskState::Running, true);
        check(UpdateState::Updating, 2, TaskState::Running, false);
        check(UpdateState::RollbackPaused, 2, TaskState::Running, false);
        check(UpdateState::RollbackCompleted, 2, TaskState::Running, true);
        check(UpdateState::RollbackCompleted, 2, TaskState::Shutdown, false);
    }
}
