//! The leader's log: one line for each change of a node's state, and for each task that is replaced
//! or stopped, with the reason.

use std::collections::BTreeSet;

use shoal_api::{Node, NodeAvailability, NodeState, Service, Task, TaskState};

use crate::draft::{Draft, Touched};
use crate::id::Id;

/// One line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Whether something is wrong.
    pub is_warning: bool,
    /// A sentence, with names.
    pub text: String,
}

impl LogLine {
    pub(crate) fn info(text: String) -> Self {
        Self { is_warning: false, text }
    }

    pub(crate) fn warning(text: String) -> Self {
        Self { is_warning: true, text }
    }
}

/// What a step's batch changes, nodes first.
pub(crate) fn of_changes(draft: &Draft<'_>) -> Vec<LogLine> {
    let (mut nodes, mut tasks) = (BTreeSet::<Id>::new(), BTreeSet::<Id>::new());
    let mut services = BTreeSet::new();
    let is_stopped =
        |id: &Id| draft.task(id).is_some_and(|task| task.desired_state() == TaskState::Shutdown);
    for touched in draft.touched_since(0) {
        match touched {
            Touched::Node(id) => drop(nodes.insert(*id)),
            Touched::Service(id) => drop(services.insert(*id)),
            Touched::Task { id, .. } if is_stopped(id) => drop(tasks.insert(*id)),
            _ => {}
        }
    }
    let before = draft.committed();
    let nodes = nodes.iter().filter_map(|id| {
        of_node(before.node(id).map(|node| &**node), draft.node(id).map(|node| &**node))
    });
    let tasks = tasks.iter().filter_map(|id| {
        before.task(id).filter(|task| task.desired_state() <= TaskState::Complete)?;
        of_task(draft, draft.task(id)?)
    });
    let services =
        services.iter().filter_map(|id| of_rollback(before.service(id)?, draft.service(id)?));
    nodes.chain(services).chain(tasks).collect()
}

/// An automatic rollback has no client that could be warned if it widens access.
fn of_rollback(old: &Service, new: &Service) -> Option<LogLine> {
    if old.previous_spec.is_none() || new.previous_spec.is_some() {
        return None;
    }
    let wider = new.spec.as_ref()?.access().widenings(&old.spec.as_ref()?.access()).join(", and ");
    (!wider.is_empty())
        .then(|| LogLine::warning(format!("service {}: the rollback {wider}", new.name())))
}

fn of_node(old: Option<&Node>, new: Option<&Node>) -> Option<LogLine> {
    let name = new.or(old)?.hostname();
    let (old, new) = match (old, new) {
        (Some(old), Some(new)) => (old, new),
        (None, _) => return Some(LogLine::info(format!("node {name} joined"))),
        (_, None) => return Some(LogLine::info(format!("node {name} was removed"))),
    };
    let message =
        |node: &Node| node.status.as_ref().map(|it| it.message.clone()).unwrap_or_default();
    if (old.state(), message(old)) != (new.state(), message(new)) {
        let why = message(new);
        return Some(match new.state() {
            NodeState::Ready => LogLine::info(format!("node {name} is Ready")),
            NodeState::Unknown => LogLine::warning(format!("node {name} is Unknown: {why}")),
            NodeState::Down => LogLine::warning(format!("node {name} is Down: {why}")),
        });
    }
    let availability = match new.availability() {
        same if same == old.availability() => return None,
        NodeAvailability::Active => "active",
        NodeAvailability::Pause => "paused",
        NodeAvailability::Drain => "drained",
    };
    Some(LogLine::info(format!("node {name} is {availability}")))
}

fn of_task(draft: &Draft<'_>, task: &Task) -> Option<LogLine> {
    let node = draft.node(&task.node_id).or_else(|| draft.committed().node(&task.node_id));
    let why = if task.state() < TaskState::Assigned {
        return None;
    } else if task.state().is_terminal() {
        let err = task.status.as_ref().map_or("", |status| &status.err);
        match err.lines().next() {
            Some(err) => format!("it terminated in state {}: {err}", task.state().word()),
            None => format!("it terminated in state {}", task.state().word()),
        }
    } else if task.displaced {
        "its copy of a volume is being moved or is no longer in use".to_owned()
    } else if !task.evicted.is_empty() {
        task.evicted.clone()
    } else if !task.misplaced.is_empty() {
        task.misplaced.clone()
    } else if task.bound_volumes.is_empty()
        && node.is_some_and(|node| node.availability() == NodeAvailability::Drain)
    {
        "its node is drained".to_owned()
    } else if draft.node(&task.node_id).is_none() {
        "its node was removed".to_owned()
    } else if task.surplus {
        "its service is rebalanced".to_owned()
    } else if draft.service(&task.service_id).is_some_and(|service| service.is_idle()) {
        "the next run is due".to_owned()
    } else {
        "its service has changed".to_owned()
    };
    let is_wanted = |other: &&std::sync::Arc<Task>| other.desired_state() <= TaskState::Complete;
    let is_replaced = match task.per_node {
        true => draft.tasks_of_service_on(&task.node_id, &task.service_id).any(|it| is_wanted(&it)),
        false => draft.tasks_of_slot(&task.service_id, task.slot).any(|it| is_wanted(&it)),
    };
    let what = if is_replaced { "replaced" } else { "stopped" };
    let on = node.map_or(task.node_id.as_str(), |node| node.hostname());
    let text = format!("task {} ({}) on node {on} is {what}: {why}", task.name(), task.id);
    Some(LogLine { is_warning: !task.evicted.is_empty(), text })
}
