//! What a node does when it learns of a forced recovery: it remembers it, and stops its manager.
//!
//! The transport has cut that manager off already. A *fenced* manager keeps its files, and its
//! agent and tasks run on. It stays fenced, also after a restart, until the new managers give it a
//! certificate, or the operator forces a recovery from it.

use std::path::Path;
use std::{fs, io};

use anyhow::Context as _;
use shoal_client::error::sentence;
use shoal_identity::Recovery;
use shoal_identity::certificate::date;
use shoal_loops::End;
use shoal_transport::Credentials;
use tracing::{info, warn};

use super::Cluster;
use crate::daemon::certificates;
use crate::daemon::manager_gateway::Behind;
use crate::daemon::state::{self, Phase, Record, Role, SUPERSEDED, StateDir};

impl Cluster {
    /// Runs for as long as the node is a member.
    pub(super) async fn heed_recoveries(self) -> End {
        let Some(credentials) = self.look().credentials else { return End::Told };
        let mut changes = credentials.changes();
        loop {
            if let Some(recovery) = credentials.recovery() {
                if let Err(error) = self.remember_recovery(&recovery) {
                    warn!(error = sentence(&error), "failed to save the cluster's last recovery");
                }
                let _changing = self.0.changing.lock().await;
                self.fence(&credentials).await;
            }
            if changes.changed().await.is_err() {
                return End::Told;
            }
        }
    }

    fn remember_recovery(&self, recovery: &Recovery) -> anyhow::Result<()> {
        if self.0.certificates.load_recovery()?.as_ref() != Some(recovery) {
            self.0.certificates.save_recovery(recovery)?;
            info!(node.id = recovery.node_id, recovery.addr, "the cluster was recovered by force");
        }
        Ok(())
    }

    /// The recovery that has superseded this node as a manager.
    pub(super) fn fenced_by(&self, credentials: &Credentials) -> Option<Recovery> {
        let manages = self.seen().record.as_ref().is_some_and(|it| it.role == Role::Manager);
        credentials.superseded_by().filter(|_| manages)
    }

    /// Stops this node's manager if it is superseded. Called with `changing` held.
    pub(super) async fn fence(&self, credentials: &Credentials) {
        let Some(recovery) = self.fenced_by(credentials) else { return };
        let Some(vault) = self.vault().await else { return };
        let notice = notice(&recovery, &credentials.identity().node_id);
        if matches!(self.0.gate.get(), Behind::Fenced(shown) if shown == notice) {
            return;
        }
        // It may have been about to open the gate.
        self.stop_manager().await;
        self.0.running.lock().await.fenced = Some(vault);
        self.0.gate.set(Behind::Fenced(notice.clone()));
        self.trouble(Some(notice));
    }

    /// Makes a fenced manager a worker. Its state may have writes that the new managers lack, so it
    /// is set aside in the form of a restored backup. Called with `changing` held.
    pub(super) async fn retire(&self, credentials: &Credentials) -> anyhow::Result<()> {
        self.fence(credentials).await;
        let record = self.look().record.context("this node has left the cluster")?;
        let vault = self.vault().await.context("the keys of this manager's state are missing")?;
        credentials.recovery().iter().try_for_each(|it| self.remember_recovery(it))?;
        let aside = self.0.state.path().join(SUPERSEDED);
        state::remove(&aside)?;
        let kept = StateDir::open(&aside)?;
        for directory in [self.raft_dir(), self.0.state.path().join(certificates::DIRECTORY)] {
            let name = directory.file_name().context("a directory of the state has no name")?;
            link_tree(&directory, &aside.join(name))
                .with_context(|| format!("cannot write {}", aside.display()))?;
        }
        kept.save(&Record { phase: Phase::Restored, ..record.clone() })?;
        warn!(directory = %aside.display(), "kept this manager's state from before the recovery");
        self.0.certificates.unseal(&vault)?;
        self.demote(record).await
    }
}

/// What happened, and what the operator can do.
fn notice(recovery: &Recovery, own_id: &str) -> String {
    let Recovery { node_id, addr, at, .. } = recovery;
    let next = match node_id == own_id {
        true => {
            "That recovery used this node's identity, so it cannot rejoin. If the recovered \
                 manager runs, use \"shoal leave --force\" here, which stops the tasks, and join \
                 again."
        }
        false => "It becomes a worker when it reaches a new manager; promote it there.",
    };
    format!(
        "This node is not a swarm manager any more, because the cluster was recovered by force on \
         node {node_id} ({addr}) at {}. Its tasks and its state are kept. {next} To continue from \
         this node's state instead, use \"shoal init --force-new-cluster\" here.",
        date(*at)
    )
}

/// Copies a directory by hard links, which need no disk space.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let new = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => link_tree(&entry.path(), &new)?,
            false => fs::hard_link(entry.path(), new)?,
        }
    }
    fs::File::open(to)?.sync_all()
}
