//! `shoal node inspect`: whole nodes with Docker's field names, by a template, or for people.

use serde_json::Value;
use shoal_api::Node;
use shoal_client::Client;
use shoal_docker_model::document::Roots;
use shoal_terminal::say;

use super::pretty;
use super::view::View;
use crate::inspect::{self, Style};
use crate::xdp;

/// Flags and arguments of `shoal node inspect`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    style: Style,
    /// IDs, names or `self`.
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Prints the nodes that the words mean.
///
/// # Errors
/// The first word that means nothing, after those that were found, or what the daemon answered.
pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    args.style.check()?;
    let view = View::read(client).await?;
    // A manager that cannot tell the root can still tell the nodes.
    let roots = client.cluster().await.map(|cluster| Roots::of(&cluster)).unwrap_or_default();
    let found: Vec<_> = args.nodes.iter().map(|word| view.find(word)).collect();
    let nodes: Vec<&Node> = found.iter().filter_map(|found| found.as_ref().ok().copied()).collect();
    // Only the leader has the nodes' reports, and the nodes can be shown without them.
    let kernels = client.kernels().await.unwrap_or_default();
    let document = |node: &&Node| {
        let mut document = inspect::node(node, &view.managers, &roots);
        let kernel =
            kernels.iter().find(|it| it.node_id == node.id).and_then(|it| it.kernel.as_ref());
        if let Some(kernel) = kernel.filter(|it| !it.nics.is_empty()) {
            document["XDP"] = xdp::document(&kernel.nics, kernel.xdp_percent);
        }
        document
    };
    let documents: Vec<Value> = nodes.iter().map(document).collect();
    say(&args.style.text(&documents, pretty::text)?);
    for node in found {
        node?;
    }
    Ok(())
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;
    use shoal_api::{
        ManagerStatus, Meta, NodeDescription, NodeRole, NodeSpec, NodeState, NodeStatus,
    };

    use super::*;
    use crate::cluster::fixtures::{ROOT, cluster, under};

    /// A manager that leads, with all that can be known of it.
    pub fn manager() -> Value {
        let node = Node {
            id: "nodeID".into(),
            meta: Some(Meta { version: 9, created_at_ns: 1_000_000_000, updated_at_ns: 0 }),
            spec: Some(NodeSpec {
                role: NodeRole::Manager.into(),
                labels: [("zone".to_owned(), "a".to_owned()), ("ssd".to_owned(), String::new())]
                    .into(),
                ..NodeSpec::default()
            }),
            description: Some(NodeDescription {
                hostname: "n1".into(),
                os: "linux".into(),
                arch: "x86_64".into(),
                version: "0.1.0".into(),
                nano_cpus: 2_000_000_000,
                memory_bytes: 20 << 20,
                ..NodeDescription::default()
            }),
            status: Some(NodeStatus {
                state: NodeState::Ready.into(),
                addr: "10.0.0.1".into(),
                ..NodeStatus::default()
            }),
            manager: Some(ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() }),
            ..under("aa")
        };
        let node = Node { id: "nodeID".into(), ..node };
        let view = View {
            nodes: Vec::new(),
            managers: shoal_docker_model::document::Managers {
                leader: "nodeID".into(),
                reachable: vec!["nodeID".into()],
            },
            own: String::new(),
        };
        inspect::node(&node, &view.managers, &Roots::of(&cluster(None)))
    }

    #[test]
    fn a_manager_is_shown_in_dockers_shape() {
        let document = manager();
        assert_eq!(document["Spec"]["Role"], "manager");
        assert_eq!(document["Spec"]["Labels"]["zone"], "a");
        assert_eq!(document["Description"]["Hostname"], "n1");
        assert_eq!(document["Description"]["Resources"]["NanoCPUs"], 2_000_000_000u64);
        assert_eq!(document["Description"]["TLSInfo"]["TrustRoot"], ROOT);
        assert_eq!(
            document["Status"],
            json!({ "State": "ready", "Message": "", "Addr": "10.0.0.1" })
        );
        let status =
            json!({ "Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377" });
        assert_eq!(document["ManagerStatus"], status);
        assert_eq!(document["Version"]["Index"], 9);
    }
}
