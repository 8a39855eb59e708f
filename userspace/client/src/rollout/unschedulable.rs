//! Unschedulable global services: why no node gets a task.
//!
//! The scheduler stores its reason in the pending task. A global service that fits no node has no
//! task, so its reason is worked out here.

use shoal_api::constraint::{abridged, matching, unmet};
use shoal_api::{Node, NodeAvailability, NodeState, Obstacle, Service};

/// Why no node gets a task of a global service, if none does.
pub fn no_suitable_node(service: &Service, nodes: &[Node]) -> Option<String> {
    if !service.mode().is_global() {
        return None;
    }
    let placement = service.spec.as_ref().and_then(|spec| spec.placement());
    let placement = placement.cloned().unwrap_or_default();
    let matches = matching(&placement);
    let absent = |node: &Node| Some(format!("{} {}", node.hostname(), absence(node)?));
    let absent: Vec<_> =
        nodes.iter().filter(|it| matches(it)).map(absent).collect::<Option<_>>()?;
    let why = match absent.is_empty() {
        true => unmet(&placement, &Vec::from_iter(nodes)).join("; "),
        false => abridged(absent.into_iter()),
    };
    (!why.is_empty()).then_some(why)
}

/// Why a node takes no new tasks of any service.
fn absence(node: &Node) -> Option<&'static str> {
    match node.availability() {
        _ if node.state() == NodeState::Unknown && node.silent_since().is_some() => {
            Some("is unresponsive")
        }
        _ if node.state() != NodeState::Ready => Some("is down"),
        NodeAvailability::Drain => Some("is drained"),
        NodeAvailability::Pause => Some("is paused"),
        _ if node.obstacle() != Obstacle::None => Some("has a problem that `shoal node ls` shows"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        NodeDescription, NodeSpec, NodeStatus, Placement, ServiceMode, ServiceSpec, TaskSpec,
    };

    use super::*;

    fn node(number: usize, disk: &str) -> Node {
        let labels = [("disk".to_owned(), disk.to_owned())].into();
        Node {
            spec: Some(NodeSpec { labels, ..NodeSpec::default() }),
            description: Some(NodeDescription { hostname: format!("n{number}"), ..<_>::default() }),
            status: Some(NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() }),
            ..Node::default()
        }
    }

    fn service(constraint: &str) -> Service {
        let placement = Placement { constraints: vec![constraint.into()], ..Placement::default() };
        let task = TaskSpec { placement: Some(placement), ..TaskSpec::default() };
        let mode = ServiceMode::Global.into();
        let spec = Some(ServiceSpec { mode, task: Some(task.into()), ..ServiceSpec::default() });
        Service { spec, ..Service::default() }
    }

    #[test]
    fn a_global_service_without_a_node_is_told_why() {
        let mut nodes = [node(1, "hdd"), node(2, "hdd"), node(3, "nvme")];
        let why = |constraint, nodes: &[Node]| no_suitable_node(&service(constraint), nodes);
        let named = "no node meets node.labels.disk==ssd: available values are hdd, nvme";
        assert_eq!(why("node.labels.disk==ssd", &nodes).as_deref(), Some(named));
        nodes[0].spec.as_mut().unwrap().set_availability(NodeAvailability::Drain);
        assert_eq!(why("node.labels.disk==hdd", &nodes), None);
        nodes[1].status.as_mut().unwrap().set_state(NodeState::Down);
        let named = "n1 is drained, n2 is down";
        assert_eq!(why("node.labels.disk==hdd", &nodes).as_deref(), Some(named));
    }
}
