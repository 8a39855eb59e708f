//! This node's tasks as containers: each with what the node knows of its process, its networks and
//! its image.

use std::cmp::Reverse;

use serde_json::Value;
use shoal_api::{
    Attachment, ContainerSpec, Image, ListOwnTasksRequest, ListOwnTasksResponse, Network, Task,
    TaskDetails, TaskState, TaskStatus, template,
};
use shoal_docker_model::Texts;
use shoal_docker_model::document;

use super::images;
use crate::daemon::Daemon;
use crate::error::Error;

/// The tasks of a crowded node are more than tonic's 4 MiB.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// A task that has been started.
#[derive(Clone, Debug)]
pub struct Container {
    pub task: Task,
    /// What it runs: from its node if that has said it, and else from the task.
    pub spec: ContainerSpec,
    pub details: TaskDetails,
    /// Its networks, without the ingress network: a proxy takes any address that it finds, and none
    /// there answers it.
    pub endpoints: Vec<(Network, Attachment)>,
    /// Id of its image; empty if that is not known.
    pub image_id: String,
    /// `PORT/PROTOCOL` of what its image exposes.
    pub exposed: Vec<String>,
}

impl Container {
    /// * `networks` - at least those that the task is on.
    pub fn of(task: Task, mut details: TaskDetails, networks: &[Network]) -> Self {
        let assigned = || task.spec.as_ref()?.container.clone();
        let spec = details.container.take().or_else(assigned).unwrap_or_default();
        let endpoint = |attachment: &Attachment| {
            let network = networks.iter().find(|network| network.id == attachment.network_id)?;
            (!network.is_ingress()).then(|| (network.clone(), attachment.clone()))
        };
        let mut endpoints: Vec<_> = task.attachments.iter().filter_map(endpoint).collect();
        endpoints.extend(task.predefined_network().map(|it| (it.network(), Attachment::default())));
        if task.state().is_terminal() {
            // Its addresses may be another task's by now.
            endpoints.clear();
        }
        Self { task, spec, details, endpoints, image_id: String::new(), exposed: Vec::new() }
    }

    /// Adds what its image says, if that is among these.
    pub fn find_image(&mut self, images: &[Image]) {
        // An ended task no longer holds its image, and a name may have moved on to another.
        let held = images.iter().find(|image| image.task_ids.contains(&self.task.id));
        let named = || images.iter().find(|image| images::is_named(image, &self.spec.image));
        let Some(image) = held.or_else(named) else { return };
        if let Value::Object(ports) = &images::config(image)["config"]["ExposedPorts"] {
            self.exposed = ports.keys().cloned().collect();
        }
        self.image_id.clone_from(&image.id);
    }

    /// `web.1.ID`, or the name of an attached container.
    pub fn name(&self) -> String {
        document::container_name(&self.task)
    }

    /// The id under which its runtime has it: the task's, or that of an engine's container.
    pub fn runtime_id(&self) -> &str {
        document::container_id(&self.task)
    }

    /// Its own, and those by which Docker's engines mark the containers of services.
    pub fn labels(&self) -> Texts {
        let mut labels = self.spec.labels.clone();
        labels.extend(template::system_labels(&self.task));
        labels
    }

    pub fn status(&self) -> TaskStatus {
        self.task.status.clone().unwrap_or_default()
    }

    /// Its process runs, though the task may not be able to serve yet.
    pub fn is_running(&self) -> bool {
        matches!(self.task.state(), TaskState::Starting | TaskState::Running)
    }

    /// Its first process; 0 if there is none.
    pub fn pid(&self) -> u32 {
        match self.status().pid {
            _ if !self.is_running() => 0,
            0 => self.details.pid,
            pid => pid,
        }
    }

    pub fn created_at_ns(&self) -> u64 {
        self.task.meta.map_or(0, |meta| meta.created_at_ns)
    }

    /// 0 if that is not known.
    pub fn started_at_ns(&self) -> u64 {
        match self.details.started_at_ns {
            0 if self.is_running() => self.status().timestamp_ns,
            0 => self.task.running_at_ns,
            ns => ns,
        }
    }

    /// Docker's word; `None` without a health check. A task is running from its first success on,
    /// and ends when it is unhealthy.
    pub fn health(&self) -> Option<&'static str> {
        self.spec.healthcheck.as_ref()?.test.first().filter(|kind| *kind != "NONE")?;
        Some(match self.task.state() {
            TaskState::Starting => "starting",
            TaskState::Running => "healthy",
            _ => "unhealthy",
        })
    }
}

/// How much the daemon is asked for. Each includes those before it, and costs more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    Tasks,
    Details,
    Sizes,
}

async fn ask(daemon: &Daemon, depth: Depth) -> Result<ListOwnTasksResponse, Error> {
    let request =
        ListOwnTasksRequest { details: depth >= Depth::Details, sizes: depth >= Depth::Sizes };
    let mut local = daemon.local().await?.max_decoding_message_size(MESSAGE_BYTES_MAX);
    Ok(local.list_own_tasks(request).await?.into_inner())
}

/// All of this node, the newest first.
pub async fn containers(daemon: &Daemon, depth: Depth) -> Result<Vec<Container>, Error> {
    let ListOwnTasksResponse { tasks, mut details, networks } = ask(daemon, depth).await?;
    let started = tasks.into_iter().filter(|task| task.state() >= TaskState::Starting);
    let container = |task: Task| {
        let details = details.remove(&task.id).unwrap_or_default();
        Container::of(task, details, &networks)
    };
    let mut containers: Vec<Container> = started.map(container).collect();
    containers.sort_by_key(|container| Reverse(container.created_at_ns()));
    Ok(containers)
}

/// The overlay networks that this node's tasks are on.
pub async fn networks(daemon: &Daemon) -> Result<Vec<Network>, Error> {
    Ok(ask(daemon, Depth::Details).await?.networks)
}

/// Where the container is that a word means.
///
/// # Errors
/// It means none, in Docker's words, or several.
pub fn position(word: &str, containers: &[Container]) -> Result<usize, Error> {
    let bare = word.trim_start_matches('/');
    // `web.1` is enough where one of that name runs.
    let is_it = |container: &Container| container.is_running() && container.task.name() == bare;
    if let Some(at) = containers.iter().position(is_it) {
        return Ok(at);
    }
    let tasks: Vec<Task> = containers.iter().map(|container| container.task.clone()).collect();
    shoal_docker_model::resolve::position(bare, &tasks).map_err(Error::from).map_err(|error| {
        match error.status.as_u16() {
            404 => Error::not_found(format!("No such container: {word}")),
            _ => error,
        }
    })
}

/// The container of this node that a word means.
pub async fn one(daemon: &Daemon, word: &str, depth: Depth) -> Result<Container, Error> {
    let mut containers = containers(daemon, depth).await?;
    let at = position(word, &containers)?;
    Ok(containers.swap_remove(at))
}

/// Docker's refusal of what needs a process.
pub fn not_running(container: &Container) -> Error {
    Error::conflict(format!("container {} is not running", container.task.id))
}
