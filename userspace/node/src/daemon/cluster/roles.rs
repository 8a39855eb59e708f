//! Worker becomes manager and manager becomes worker, while tasks and packets go on.
//!
//! Each step leaves on disk what the next start makes good: a worker's Raft directory belongs to
//! nobody and is removed, and the certificate says which role the cluster gave last.

use std::sync::Arc;

use anyhow::Context as _;
use shoal_api::{NodeRole, Standing};
use shoal_manager::{Manager, Vault};
use tracing::{info, warn};

use super::Cluster;
use crate::daemon::manager_gateway::Behind;
use crate::daemon::sockets;
use crate::daemon::state::{self, Record, Role};

impl Cluster {
    /// The manager that runs here.
    pub(super) async fn manager(&self) -> Option<Arc<Manager>> {
        let running = self.0.running.lock().await;
        running.manager.as_ref().map(|serving| Arc::clone(&serving.manager))
    }

    /// The vault of the manager that runs here, or is fenced.
    pub(super) async fn vault(&self) -> Option<Vault> {
        let running = self.0.running.lock().await;
        running
            .manager
            .as_ref()
            .map(|serving| serving.vault.clone())
            .or_else(|| running.fenced.clone())
    }

    /// Ends the manager that runs here, or is fenced.
    pub(super) async fn stop_manager(&self) {
        let serving = {
            let mut running = self.0.running.lock().await;
            running.fenced = None;
            running.manager.take()
        };
        if let Some(serving) = serving {
            serving.stop().await;
        }
    }

    /// Starts a manager under the Raft id that the cluster gave. Called with `changing` held.
    pub(super) async fn promote(&self, record: Record, raft_id: u64) -> anyhow::Result<()> {
        anyhow::ensure!(raft_id != 0, "the cluster assigned no Raft ID to this manager");
        let credentials = self.look().credentials.context("this node has no certificate")?;
        let listener = sockets::listen(record.listen_addr).await?;
        // What an earlier try left: it never answered anybody.
        state::remove(&self.raft_dir())?;
        let vault = Vault::create(&self.raft_dir(), None)?;
        let record = Record { role: Role::Manager, raft_id, ..record };
        let config = self.manager_config(&record, &vault, &credentials);
        let manager = Arc::new(Manager::join(config, raft_id).await?);
        // The record goes last: a manager that has answered must never start without its log.
        let kept = self.0.certificates.seal(&vault).map_err(anyhow::Error::from);
        if let Err(error) = kept.and_then(|()| self.save(&record)) {
            manager.shutdown().await;
            self.0.certificates.unseal(&vault)?;
            return Err(error);
        }
        self.serve(&manager, vault, listener, &credentials).await;
        self.when_let_in(&manager, async {}).await;
        info!(raft.id = raft_id, "promoted: this node is a manager now");
        Ok(())
    }

    /// Begins anew as a manager under the Raft id that the cluster gives now. A manager that was
    /// demoted and promoted again before it heard of it would else go on with a log and an id that
    /// nobody counts any more. Ids only count up, so that old news moves nothing.
    pub(super) async fn follow_raft_id(&self, standing: &Standing) -> anyhow::Result<()> {
        let _changing = self.0.changing.lock().await;
        // Raft ids of two epochs cannot be compared.
        if let Some(credentials) = self.look().credentials {
            self.fence(&credentials).await;
        }
        let Some(manager) = self.manager().await else { return Ok(()) };
        let outdated = standing.raft_id > manager.raft_id() && !manager.is_leader();
        if standing.role() != NodeRole::Manager || !outdated {
            return Ok(());
        }
        info!(
            raft.id = manager.raft_id(),
            given = standing.raft_id,
            "rejoining as a manager with an empty Raft state"
        );
        drop(manager);
        if let Some(vault) = self.vault().await {
            self.0.certificates.unseal(&vault)?;
        }
        let record = self.look().record.context("this node has left the cluster")?;
        self.demote(record).await?;
        let record = self.look().record.context("this node has left the cluster")?;
        self.promote(record, standing.raft_id).await
    }

    /// Ends the manager: the others have taken it out of Raft. Called with `changing` held, after
    /// the key was unsealed.
    pub(super) async fn demote(&self, record: Record) -> anyhow::Result<()> {
        self.save(&Record { role: Role::Worker, raft_id: 0, ..record })?;
        self.0.gate.set(Behind::Worker);
        self.stop_manager().await;
        if let Err(error) = state::remove(&self.raft_dir()) {
            // The next start does it.
            warn!(%error, "failed to delete the manager's Raft state");
        }
        info!("demoted: this node is a worker now");
        Ok(())
    }
}
