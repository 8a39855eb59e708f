//! The response body of a node.

use serde_json::{Value, json};
use shoal_api::{ListNodesResponse, Node};

use super::{Roots, object};
use crate::{NodeSpec, generic};

/// Those of the native runtime.
pub const LOG_DRIVERS: [&str; 5] = ["journald", "json-file", "local", "none", "syslog"];

/// Who leads, and whom the leader reaches.
#[derive(Debug, Default)]
pub struct Managers {
    /// Its node id.
    pub leader: String,
    /// Their node ids.
    pub reachable: Vec<String>,
}

/// A manager, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the words of `node ls`")]
pub enum Reachability {
    Leader,
    Reachable,
    Unreachable,
    Unknown,
}

impl Reachability {
    /// Docker's word; the leader reaches itself.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Leader | Self::Reachable => "reachable",
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
        }
    }
}

impl Managers {
    /// As the leader tells it.
    #[must_use]
    pub fn of(listed: &ListNodesResponse) -> Self {
        Self { leader: listed.leader_id.clone(), reachable: listed.reachable.clone() }
    }

    /// How the leader reaches a manager; `None` for a worker.
    #[must_use]
    pub fn reachability(&self, node: &Node) -> Option<Reachability> {
        node.manager.as_ref()?;
        Some(if node.id == self.leader {
            Reachability::Leader
        } else if self.reachable.contains(&node.id) {
            Reachability::Reachable
        } else if self.leader.is_empty() {
            Reachability::Unknown
        } else {
            Reachability::Unreachable
        })
    }
}

/// The node.
#[must_use]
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
    let drivers = LOG_DRIVERS
        .map(|it| ("Log", it))
        .into_iter()
        .chain([("Network", "overlay"), ("Volume", "local")]);
    let plugins: Value =
        drivers.map(|(kind, name)| json!({ "Type": kind, "Name": name })).collect();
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
    if let Some((manager, seen)) = node.manager.as_ref().zip(managers.reachability(node)) {
        rest["ManagerStatus"] = json!({ "Reachability": seen.word(), "Addr": manager.addr });
        if seen == Reachability::Leader {
            rest["ManagerStatus"]["Leader"] = true.into();
        }
    }
    object(&node.id, node.meta.as_ref(), rest)
}
