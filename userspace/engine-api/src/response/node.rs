//! The response body of a node.

use serde_json::{Value, json};
use shoal_api::{ListNodesResponse, Node};
use shoal_docker_model::{NodeSpec, generic};

use super::{Roots, object};

/// What nodes have by Docker's kinds of plugins; clients look there for drivers.
const PLUGINS: [(&str, &str); 5] = [
    ("Log", "json-file"),
    ("Log", "local"),
    ("Log", "none"),
    ("Network", "overlay"),
    ("Volume", "local"),
];

/// Who leads, and whom the leader reaches.
#[derive(Default)]
pub struct Managers {
    leader: String,
    reachable: Vec<String>,
}

impl Managers {
    /// As the leader tells it.
    pub fn of(listed: &ListNodesResponse) -> Self {
        Self { leader: listed.leader_id.clone(), reachable: listed.reachable.clone() }
    }

    /// `None` for a worker.
    fn status(&self, node: &Node) -> Option<Value> {
        let manager = node.manager.as_ref()?;
        let leads = node.id == self.leader;
        let reached = leads || self.reachable.contains(&node.id);
        let word = match (reached, self.leader.is_empty()) {
            (true, _) => "reachable",
            (false, true) => "unknown",
            (false, false) => "unreachable",
        };
        let mut status = json!({ "Reachability": word, "Addr": manager.addr });
        if leads {
            status["Leader"] = true.into();
        }
        Some(status)
    }
}

/// The node.
pub fn node(node: &Node, managers: &Managers, roots: &Roots) -> Value {
    let mut spec = NodeSpec::from(node.spec.clone().unwrap_or_default());
    // Docker's nodes have a name of their own only where somebody gave it.
    if spec.name == node.hostname() {
        spec.name.clear();
    }
    let description = node.description.clone().unwrap_or_default();
    let status = node.status.clone().unwrap_or_default();
    let mut resources =
        json!({ "NanoCPUs": description.nano_cpus, "MemoryBytes": description.memory_bytes });
    if !description.generic.is_empty() {
        resources["GenericResources"] = json!(generic(&description.generic));
    }
    let plugin = |(kind, name): &(&str, &str)| json!({ "Type": kind, "Name": name });
    let plugins: Vec<Value> = PLUGINS.iter().map(plugin).collect();
    let mut engine = json!({ "EngineVersion": description.version, "Plugins": plugins });
    if !description.labels.is_empty() {
        engine["Labels"] = json!(description.labels);
    }
    let mut shown = json!({
        "State": node.state().word(),
        "Addr": if status.addr.is_empty() { &node.data_path_addr } else { &status.addr },
    });
    let obstacle = status.obstacle().sentence();
    let message = if status.message.is_empty() { obstacle } else { &status.message };
    if !message.is_empty() {
        shown["Message"] = message.into();
    }
    let mut rest = json!({
        "Spec": spec,
        "Description": {
            "Hostname": description.hostname,
            "Platform": { "Architecture": description.arch, "OS": description.os },
            "Resources": resources,
            "Engine": engine,
            "TLSInfo": roots.issuer(node),
        },
        "Status": shown,
    });
    if let Some(status) = managers.status(node) {
        rest["ManagerStatus"] = status;
    }
    object(&node.id, node.meta.as_ref(), rest)
}
