//! `shoal info`: what this host's daemon is, what the cluster is, what the data plane chose and
//! counted. The cluster's half is there on managers only; without it the rest is still told.

mod bypass;
mod json;
mod text;
mod view;

use shoal_client::Client;
use shoal_terminal::listing::Format;
use shoal_terminal::output::json_line;

use self::view::View;
use crate::say;

/// Flags of `shoal info`.
#[derive(clap::Args)]
pub struct Args {
    /// Output format: table, json, or a Go template such as '{{.Swarm.NodeID}}'.
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    format: Format,
}

/// Asks the daemon and prints the answer; warnings go to stderr.
///
/// # Errors
/// The daemon is not there.
pub async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let view = View::read(client).await?;
    match &args.format {
        Format::Json => say(&format!("{}\n", json_line(&json::document(&view)))),
        Format::Template(template) | Format::Columns(template) => {
            say(&format!("{}\n", template.render(&json::document(&view))));
        }
        Format::Table => {
            say(&text::text(&view));
            view.warnings().iter().for_each(|warning| eprintln!("{warning}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_api::{CaSpec, ClusterSpec, Counter, ExternalCa, ManagerStatus, Meta, RaftSpec};
    use shoal_api::{Cluster, InfoResponse, LocalState, Node, NodeRole};

    use super::view::TWO_MANAGERS;
    use super::*;
    use crate::cluster::fixtures::cluster;

    /// A manager of a cluster with two of them.
    pub fn manager() -> View {
        let node = |id: &str, addr: &str| Node {
            id: id.into(),
            manager: Some(ManagerStatus { raft_id: 1, addr: addr.into() }),
            ..Node::default()
        };
        let cluster = Cluster {
            meta: Some(Meta { version: 7, ..Meta::default() }),
            spec: Some(ClusterSpec {
                name: "default".into(),
                raft: Some(RaftSpec {
                    snapshot_interval: Some(500),
                    heartbeat_ns: Some(200_000_000),
                    ..RaftSpec::default()
                }),
                ca: Some(CaSpec {
                    external_cas: vec![ExternalCa {
                        url: "https://ca/sign".into(),
                        ..ExternalCa::default()
                    }],
                    force_rotate: 2,
                    ..CaSpec::default()
                }),
                autolock: true,
                ..ClusterSpec::default()
            }),
            address_pools: vec!["10.20.0.0/16".into(), "10.30.0.0/16".into()],
            ..cluster(Some("bb"))
        };
        let nodes = vec![
            node("b", "10.0.0.2:2377"),
            node("n", "10.0.0.1:2377"),
            Node { id: "w".into(), ..Node::default() },
        ];
        View { info: info(NodeRole::Manager), cluster: Some((cluster, nodes)), ..View::default() }
    }

    /// An active node's own half.
    pub fn info(role: NodeRole) -> InfoResponse {
        InfoResponse {
            state: LocalState::Active.into(),
            name: "n1".into(),
            node_id: "n".into(),
            cluster_id: "c".into(),
            role: role.into(),
            addr: "10.0.0.1:2377".into(),
            version: "0.1.0".into(),
            runtime: "docker 29.3.1".into(),
            dataplane: vec!["xdp=native".into()],
            held_index: 7,
            counters: vec![Counter { name: "no_backend".into(), packets: 2, bytes: 120 }],
            managers: vec!["10.0.0.1:2377".into()],
            certificate_not_after_ns: 86_400_000_000_000,
            ..InfoResponse::default()
        }
    }

    #[test]
    fn two_managers_are_warned_of() {
        assert_eq!(manager().warnings(), [TWO_MANAGERS]);
        let mut three = manager();
        if let Some((_, nodes)) = &mut three.cluster {
            nodes[2].manager = Some(ManagerStatus::default());
        }
        assert!(three.warnings().is_empty());
        let worker = View { info: info(NodeRole::Worker), ..View::default() };
        assert!(worker.warnings().is_empty());
    }
}
