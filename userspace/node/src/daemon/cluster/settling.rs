//! The last steps of `shoal init`: what must be true of the cluster when the command returns.

use std::time::Duration;

use anyhow::Context as _;
use shoal_api::control_client::ControlClient;
use shoal_api::{GetClusterRequest, ListRequest, Node, NodeState, UpdateClusterRequest};
use shoal_manager::{Manager, vault_is_locked};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Cluster;

/// Both waits take some writes to this node's own disk.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Cluster {
    /// Waits until the agent has its session and the leader has stored what it reports. Until then
    /// the node is not ready, and a client's update of it would be out of sequence.
    pub(super) async fn settle(&self, node_id: &str) {
        let Some(manager) = self.manager().await else { return };
        let mut control = ControlClient::new(manager.local_services());
        let settling = async {
            loop {
                let has_session = self.look().agent.is_some_and(|agent| agent.has_session());
                if has_session
                    && let Ok(listed) = control.list_nodes(ListRequest {}).await
                    && listed.get_ref().nodes.iter().any(|it| it.id == node_id && is_settled(it))
                {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(SETTLE_TIMEOUT, settling).await.is_err() {
            warn!("the cluster was initialized, but this node is not ready yet");
        }
    }

    /// Turns autolock on, and waits until this manager's keys on disk are locked.
    pub(super) async fn turn_autolock_on(&self, manager: &Manager) -> anyhow::Result<()> {
        let mut control = ControlClient::new(manager.local_services());
        let cluster = control.get_cluster(GetClusterRequest::default()).await?.into_inner().cluster;
        let cluster = cluster.context("the manager has no cluster object")?;
        let (version, mut spec) = (cluster.version(), cluster.spec.unwrap_or_default());
        if !spec.autolock {
            spec.autolock = true;
            let request = UpdateClusterRequest { version, spec: Some(spec), ..Default::default() };
            control.update_cluster(request).await?;
        }
        let locking = async {
            while !vault_is_locked(&self.raft_dir())? {
                sleep(POLL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        timeout(SETTLE_TIMEOUT, locking).await.context("the keys on disk are not locked yet")?
    }
}

/// Whether the leader has written all that it writes of a new node.
fn is_settled(node: &Node) -> bool {
    let holds = node.certificate.as_ref().is_none_or(|it| !it.held_digest.is_empty());
    node.state() == NodeState::Ready && node.number != 0 && holds
}
