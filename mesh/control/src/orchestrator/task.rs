//! Task states as orchestrators read them, and the creation of new tasks.

use shoal_api::time::Timestamp;
use shoal_api::{
    Node, NodeAvailability, NodeState, Obstacle, Service, Task, TaskState, TaskStatus, constraint,
    template,
};

use crate::store::Store;

/// Whether the task should run, now or later, or should complete if it belongs to a job.
pub(crate) fn is_wanted(task: &Task) -> bool {
    task.desired_state() <= TaskState::Complete
}

/// Sorts the tasks of a slot from old to new. A task without a time is created in this very step.
pub(crate) fn age_key(task: &Task) -> (u64, String) {
    (task.meta.as_ref().map_or(u64::MAX, |meta| meta.created_at_ns), task.id.clone())
}

/// Whether nothing of the task runs any more, as far as can be known.
pub(crate) fn is_stopped(store: &Store, task: &Task) -> bool {
    task.state().is_terminal()
        || task.state() < TaskState::Assigned
        || store.node(&task.node_id).is_none_or(|node| match node.state() {
            NodeState::Down => true,
            NodeState::Unknown => !task.evicted.is_empty(),
            NodeState::Ready => false,
        })
}

/// Whether a task's node keeps the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The task may stay, is bound to a volume there, or has no node yet.
    Stays,
    /// The node is drained, or does not fit the service any more. It can still be reached and told
    /// to stop the task.
    Leaves,
    /// The node was removed, or the task was evicted from a silent one. Whether the task still runs
    /// cannot be known.
    Gone,
}

impl Fate {
    pub(crate) fn of(store: &Store, task: &Task) -> Self {
        if task.node_id.is_empty() {
            return Self::Stays;
        }
        if !task.evicted.is_empty() {
            return Self::Gone;
        }
        match Self::of_node(store, &task.node_id) {
            Self::Gone => Self::Gone,
            _ if task.displaced => Self::Leaves,
            _ if !task.bound_volumes.is_empty() => Self::Stays,
            Self::Stays if !task.misplaced.is_empty() => Self::Leaves,
            fate => fate,
        }
    }

    /// What holds for all tasks on a node.
    pub(crate) fn of_node(store: &Store, node_id: &str) -> Self {
        match store.node(node_id) {
            None => Self::Gone,
            Some(node) if node.availability() == NodeAvailability::Drain => Self::Leaves,
            Some(_) => Self::Stays,
        }
    }
}

/// Whether a global service should have a task on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The node should have one.
    Takes,
    /// The node is paused or silent, or cannot run new tasks: it keeps its task as it is, and gets
    /// no new one.
    Keeps,
    /// The node should have none: it is drained, or does not fit the service.
    Refuses,
}

impl Fit {
    pub(crate) fn of(service: &Service, node: &Node) -> Self {
        let placement = service.spec.as_ref().and_then(|spec| spec.placement());
        match placement {
            Some(it) if !constraint::platform_fits(&it.platforms, node) => Self::Refuses,
            _ => Self::by_constraints(placement.map_or(&[], |it| &it.constraints), node, false),
        }
    }

    /// The same for a task that needs neither an image nor a runtime.
    pub(crate) fn of_forwarder(constraints: &[String], node: &Node) -> Self {
        Self::by_constraints(constraints, node, node.obstacle() == Obstacle::NoRuntime)
    }

    fn by_constraints(constraints: &[String], node: &Node, ignores_obstacle: bool) -> Self {
        let fits = constraint::matches(&constraint::parse(constraints).unwrap_or_default(), node);
        let can_start = (ignores_obstacle || node.obstacle() == Obstacle::None)
            && node.state() != NodeState::Down
            && node.silent_since().is_none();
        match node.availability() {
            _ if !fits => Self::Refuses,
            NodeAvailability::Active if can_start => Self::Takes,
            NodeAvailability::Active | NodeAvailability::Pause => Self::Keeps,
            NodeAvailability::Drain => Self::Refuses,
        }
    }
}

/// The desired state in which a service's tasks should end up.
pub(crate) fn target_state(service: &Service) -> TaskState {
    if service.mode().is_job() { TaskState::Complete } else { TaskState::Running }
}

/// Creates a task of a service that should start at once.
///
/// * `slot` - its number; 0 in global services.
/// * `node_id` - empty if the scheduler chooses the node.
pub(crate) fn new_task(
    service: &Service,
    id: String,
    slot: u64,
    node_id: &str,
    now: Timestamp,
) -> Task {
    let status = TaskStatus {
        state: TaskState::New.into(),
        timestamp_ns: now.nanos(),
        message: "created".into(),
        ..TaskStatus::default()
    };
    let spec = service.spec.as_ref().and_then(|spec| spec.task.clone());
    let container = spec.as_ref().and_then(|spec| spec.container.as_ref());
    let needs_all = container.is_some_and(template::names_service_labels);
    // Traefik's labels name the ports on which the task must listen to be ready. An older manager
    // stores the API's label without setting the spec's field.
    let is_needed = |key: &str| {
        key.to_ascii_lowercase().ends_with(".server.port") || key == shoal_api::labels::API
    };
    let service_labels = (service.spec.iter().flat_map(|spec| &spec.labels))
        .filter(|(key, _)| needs_all || is_needed(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    Task {
        id,
        spec,
        service_labels,
        ports: service.ports.clone(),
        service_id: service.id.clone(),
        service_name: service.name().to_owned(),
        slot,
        node_id: node_id.to_owned(),
        status: Some(status),
        desired_state: target_state(service).into(),
        spec_version: service.spec_version,
        job_iteration: service.job_iteration(),
        per_node: service.mode().is_global(),
        ..Task::default()
    }
}
