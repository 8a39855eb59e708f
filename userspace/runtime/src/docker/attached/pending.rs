//! The standalone containers that are about to start, and the networks that they were given.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::sync::watch;

use super::super::starter::Starter;

/// What running containers have, by their ids.
#[derive(Debug, Default)]
pub(in crate::docker) struct Connections(pub(super) watch::Sender<BTreeMap<String, Connected>>);

#[derive(Clone, Debug)]
pub(super) struct Connected {
    pub(super) task_id: String,
    /// Their VNIs.
    pub(super) networks: BTreeSet<u32>,
}

impl Connections {
    pub(super) fn put(&self, container: &str, task_id: &str, networks: &[u32]) {
        let networks = networks.iter().copied().collect();
        let connected = Connected { task_id: task_id.to_owned(), networks };
        self.0.send_modify(|all| drop(all.insert(container.to_owned(), connected)));
    }

    pub(super) fn remove(&self, task_id: &str) {
        self.0.send_modify(|all| all.retain(|_, it| it.task_id != task_id));
    }

    pub(super) fn of(&self, container: &str) -> Option<Connected> {
        self.0.borrow().get(container).cloned()
    }
}

/// A container that waits for its networks, and who wants to know when it has them.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) starter: Starter,
    pub(super) dir: PathBuf,
    pub(super) key: String,
    pub(super) begun: oneshot::Sender<()>,
}

/// Containers that wait, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Beginning(pub(super) Mutex<BTreeMap<String, Waiting>>);

impl Beginning {
    /// The container that was prepared under a key.
    pub(super) fn take_of(&self, key: &str) -> Option<Starter> {
        let mut waiting = self.0.lock();
        let id = waiting.iter().find(|(_, it)| it.key == key).map(|(id, _)| id.clone())?;
        waiting.remove(&id).map(|waiting| waiting.starter)
    }

    pub(super) fn pid(&self, id: &str) -> Option<u32> {
        self.0.lock().get(id).map(|waiting| waiting.starter.pid)
    }
}
