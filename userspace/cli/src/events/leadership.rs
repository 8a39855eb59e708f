//! Leadership and reachability of managers, which are not stored, so no watch reports them.

use std::collections::BTreeMap;

use shoal_api::events::Message;
use shoal_api::{ListNodesResponse, Node};

/// Who leads and who is reached, of the managers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    managers: BTreeMap<String, Manager>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Manager {
    name: String,
    labels: BTreeMap<String, String>,
    leads: bool,
    reached: bool,
}

impl Leadership {
    /// As the leader tells it.
    pub fn of(listed: &ListNodesResponse) -> Self {
        let manager = |node: &Node| {
            let leads = node.id == listed.leader_id;
            let manager = Manager {
                name: node.hostname().to_owned(),
                labels: node.spec.as_ref().map(|spec| spec.labels.clone()).unwrap_or_default(),
                leads,
                reached: leads || listed.reachable.contains(&node.id),
            };
            (node.id.clone(), manager)
        };
        let managers = listed.nodes.iter().filter(|node| node.is_manager()).map(manager);
        Self { managers: managers.collect() }
    }

    /// What changed of managers that were there before.
    pub fn since(&self, before: &Self, now_ns: u64) -> Vec<Message> {
        let both =
            self.managers.iter().filter_map(|(id, new)| Some((id, before.managers.get(id)?, new)));
        let message = |(id, old, new): (&String, &Manager, &Manager)| {
            let mut attributes = BTreeMap::from([("name", new.name.clone())]);
            Message::differ(&mut attributes, ["leader.old", "leader.new"], old.leads, new.leads);
            let word = |reached| if reached { "reachable" } else { "unreachable" };
            let keys = ["reachability.old", "reachability.new"];
            Message::differ(&mut attributes, keys, word(old.reached), word(new.reached));
            Message {
                kind: "node",
                action: "update",
                id: id.clone(),
                attributes,
                labels: new.labels.clone(),
                time_ns: now_ns,
            }
        };
        both.map(message).filter(|message| message.attributes.len() > 1).collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ManagerStatus, NodeSpec};

    use super::*;
    use crate::events::text;

    fn manager(id: &str) -> Node {
        Node {
            id: id.into(),
            spec: Some(NodeSpec { name: format!("{id}-name"), ..NodeSpec::default() }),
            manager: Some(ManagerStatus::default()),
            ..Node::default()
        }
    }

    fn check(message: &Message, expected: &str) {
        let text = text(message);
        assert_eq!(text.split_once(' ').unwrap().1, expected, "{text}");
    }

    #[test]
    fn a_change_of_leader_is_told_of_both_managers() {
        let listed = |leader: &str, reachable: &[&str]| {
            Leadership::of(&ListNodesResponse {
                nodes: vec![manager("a"), manager("b"), Node { manager: None, ..manager("w") }],
                leader_id: leader.into(),
                reachable: reachable.iter().map(|&id| id.to_owned()).collect(),
            })
        };
        let (before, after) = (listed("a", &["a", "b"]), listed("b", &["b"]));
        let told = after.since(&before, 7);
        check(
            &told[0],
            "node update a (leader.new=false, leader.old=true, name=a-name, \
             reachability.new=unreachable, reachability.old=reachable)",
        );
        check(&told[1], "node update b (leader.new=true, leader.old=false, name=b-name)");
        assert_eq!(told.len(), 2);
        assert_eq!(after.since(&after, 7), []);
        assert_eq!(after.since(&Leadership::default(), 7), [], "newcomers have their own events");
    }
}
