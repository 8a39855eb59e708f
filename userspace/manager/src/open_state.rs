//! Opens a manager's log and state machine.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::consensus::state_machine::{StateMachine, View};
use crate::consensus::types::Identity;
use crate::error::ManagerError;
use crate::storage::identity::{self, explain};
use crate::storage::log_store::{LogStore, OpenError};
use crate::storage::snapshot;
use crate::storage::vault::Vault;

pub(crate) const NO_STATE: &str = "this manager has not received the cluster's state yet";

/// Whether a directory holds a manager's state, to be restarted.
#[must_use]
pub fn has_state(state_dir: &Path) -> bool {
    !matches!(identity::load(state_dir), Ok(None))
}

/// A process that was just killed may hold the log a moment longer.
pub(crate) async fn open_log(
    path: &Path,
    vault: &Vault,
    owner: &Identity,
) -> Result<LogStore, ManagerError> {
    const TRIES: u32 = 20;
    for _ in 1..TRIES {
        match LogStore::open(path, vault, owner) {
            Err(OpenError::Locked) => tokio::time::sleep(Duration::from_millis(100)).await,
            other => return other.map_err(|e| explain(e, path)),
        }
    }
    LogStore::open(path, vault, owner).map_err(|e| explain(e, path))
}

/// The state machine must hold all that the log does not hold any more.
pub(crate) fn open_machine(
    directory: &Path,
    vault: &Vault,
    view: &Arc<View>,
    log: &LogStore,
) -> Result<StateMachine, ManagerError> {
    let path = directory.join(snapshot::FILE);
    let opened = StateMachine::open(directory.into(), vault.clone(), view.clone());
    let machine = opened.map_err(|e| snapshot::explain(e, &path))?;
    match (log.purged(), machine.applied()) {
        (Some(_), None) => Err(ManagerError::Lost { path }),
        (Some(purged), Some(applied)) if applied < purged => {
            let reason = format!("it is at index {applied}, but the log begins after {purged}");
            Err(ManagerError::Damaged { path, reason })
        }
        _ => Ok(machine),
    }
}
