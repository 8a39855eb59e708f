//! Reschedules: which tasks replace one that ran on another node, and what was wrong with that
//! node.

use std::collections::BTreeMap;

use shoal_api::events::Message;
use shoal_api::object::Object as Of;
use shoal_api::{Event, EventAction, Node, NodeAvailability, NodeState, Task, TaskState};

/// Where tasks run, and how their nodes are.
#[derive(Default)]
pub struct Reschedules {
    slots: BTreeMap<(String, u64), LastRun>,
    nodes: BTreeMap<String, KnownNode>,
}

/// The last task that ran in a slot of a service.
struct LastRun {
    node_id: String,
    /// Why it may not stay there, if that is so.
    misplaced: String,
}

/// A node, as it was told last.
struct KnownNode {
    name: String,
    /// Why tasks leave it, if they do.
    trouble: Option<&'static str>,
}

impl Reschedules {
    /// A node as it is.
    ///
    /// * `is_now` - whether what comes next happened after that.
    pub fn see_node(&mut self, node: &Node, is_now: bool) {
        let trouble = match (node.state(), node.availability()) {
            _ if !is_now => None,
            (NodeState::Down, _) => Some("is down"),
            (_, NodeAvailability::Drain) => Some("is drained"),
            _ => None,
        };
        self.nodes.insert(node.id.clone(), KnownNode { name: node.hostname().to_owned(), trouble });
    }

    /// A task as it is.
    pub fn see_task(&mut self, task: &Task) {
        self.replace(task);
    }

    /// A task as it is. Gives the slot's task before it, if that was on another node.
    fn replace(&mut self, task: &Task) -> Option<LastRun> {
        if task.state() != TaskState::Running || task.slot == 0 {
            return None;
        }
        let slot = (task.service_id.clone(), task.slot);
        let ran = LastRun { node_id: task.node_id.clone(), misplaced: task.misplaced.clone() };
        self.slots.insert(slot, ran).filter(|before| before.node_id != task.node_id)
    }

    /// Adds to an event's message what can be known from those before it.
    pub fn tell(&mut self, event: &Event, message: Option<&mut Message>) {
        let object = event.object.as_ref().and_then(|object| object.object.as_ref());
        let mut moved = None;
        match object {
            Some(Of::Node(node)) if event.action() == EventAction::Remove => {
                let name = node.hostname().to_owned();
                self.nodes
                    .insert(node.id.clone(), KnownNode { name, trouble: Some("was removed") });
            }
            Some(Of::Node(node)) => self.see_node(node, true),
            // One that is told to stop still runs, and is no slot's newest any more.
            Some(Of::Task(task)) if task.desired_state() <= TaskState::Running => {
                moved = self.replace(task);
            }
            _ => {}
        }
        let Some(message) = message else { return };
        let node = message.attributes.get("node.id").and_then(|id| self.nodes.get(id));
        if let Some(node) = node {
            message.attributes.insert("node", node.name.clone());
        }
        if let Some(before) = moved {
            let known = self.nodes.get(&before.node_id);
            let name = known.map_or(&before.node_id, |node| &node.name).clone();
            if let Some(trouble) = known.and_then(|node| node.trouble) {
                message.attributes.insert("reason", format!("{name} {trouble}"));
            } else if !before.misplaced.is_empty() {
                message.attributes.insert("reason", before.misplaced);
            }
            message.attributes.insert("node.old", name);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{NodeDescription, NodeSpec, NodeStatus, Object, TaskStatus};

    use super::*;

    fn node(id: &str, state: NodeState, availability: NodeAvailability) -> Node {
        let description = NodeDescription { hostname: format!("host-{id}"), ..<_>::default() };
        Node {
            id: id.into(),
            description: Some(description),
            spec: Some(NodeSpec { availability: availability.into(), ..NodeSpec::default() }),
            status: Some(NodeStatus { state: state.into(), ..NodeStatus::default() }),
            ..Node::default()
        }
    }

    fn task(id: &str, node: &str, state: TaskState, desired: TaskState) -> Task {
        Task {
            id: id.into(),
            service_id: "s".into(),
            service_name: "web".into(),
            slot: 1,
            node_id: node.into(),
            status: Some(TaskStatus { state: state.into(), ..TaskStatus::default() }),
            desired_state: desired.into(),
            ..Task::default()
        }
    }

    /// What an update's message says of the task's node.
    fn told(reschedules: &mut Reschedules, object: impl Into<Object>) -> Vec<String> {
        let action = EventAction::Update.into();
        let event = Event { action, object: Some(object.into()), ..Event::default() };
        let mut message = Message::of(&event, 7);
        reschedules.tell(&event, message.as_mut());
        let attributes = message.map(|message| message.attributes).unwrap_or_default();
        let keys = ["node", "node.old", "reason"];
        keys.into_iter().filter_map(|key| attributes.get(key).cloned()).collect()
    }

    #[test]
    fn a_task_that_moved_tells_from_where_and_why() {
        use {NodeAvailability as Availability, TaskState::Running, TaskState::Shutdown};
        let mut reschedules = Reschedules::default();
        for id in ["a", "b"] {
            reschedules.see_node(&node(id, NodeState::Ready, Availability::Active), true);
        }
        let mut check = |object: Object, expected: &[&str]| {
            assert_eq!(told(&mut reschedules, object), expected);
        };
        check(task("1", "a", Running, Running).into(), &["host-a"]);
        check(node("a", NodeState::Down, Availability::Active).into(), &[]);
        check(task("1", "a", Running, Shutdown).into(), &["host-a"]);
        check(task("2", "b", Running, Running).into(), &["host-b", "host-a", "host-a is down"]);
        check(node("a", NodeState::Ready, Availability::Active).into(), &[]);
        check(node("b", NodeState::Ready, Availability::Drain).into(), &[]);
        check(task("3", "a", Running, Running).into(), &["host-a", "host-b", "host-b is drained"]);
        check(task("2", "b", Running, Shutdown).into(), &["host-b"]);
        check(node("b", NodeState::Ready, Availability::Active).into(), &[]);
        check(task("4", "b", Running, Running).into(), &["host-b", "host-a"]);
        check(task("4", "b", Running, Running).into(), &["host-b"]);
        let misplaced = "assigned node no longer meets constraints";
        let marked = Task { misplaced: misplaced.into(), ..task("4", "b", Running, Running) };
        check(marked.into(), &["host-b"]);
        check(task("5", "a", Running, Running).into(), &["host-a", "host-b", misplaced]);
    }
}
