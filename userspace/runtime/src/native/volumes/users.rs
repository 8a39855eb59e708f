//! The tasks that use each volume. Like an exited container, an ended task counts until the node
//! forgets it: a job needs its volume between two runs.

use std::collections::{BTreeMap, BTreeSet};

use shoal_shim::protocol::{CONFIG, Config, Source, VOLUMES};

use super::layout::Store;
use super::read;
use crate::native::client::Client;

/// The tasks or containers that have or had one volume.
#[derive(Debug, Default)]
pub(crate) struct Users {
    pub(crate) ids: BTreeSet<String>,
    /// One of them still has it.
    pub(crate) is_mounted: bool,
}

impl Store {
    /// By volume; an unused one has no entry. Reads the disk.
    pub(crate) fn users(&self) -> BTreeMap<String, Users> {
        let (mut all, volumes) = (BTreeMap::<_, Users>::new(), self.state_dir.join(VOLUMES));
        for id in self.tasks() {
            let (dir, held) = (self.task_dir(&id), self.held(&id));
            // Tasks of earlier releases have only their shim's configuration.
            let config = read::<Config>(&dir.join(CONFIG)).unwrap_or_default();
            let configured = config.mounts.iter().filter_map(|mount| match &mount.source {
                Source::Volume { path, .. } => {
                    Some(path.strip_prefix(&volumes).ok()?.iter().next()?.to_str()?.to_owned())
                }
                _ => None,
            });
            let shim = Client::new(dir);
            for name in configured.chain(held.iter().cloned()).chain(self.names_in_task(&id)) {
                let is_mounted = held.contains(&name) || shim.shim_lives();
                let users = all.entry(name).or_default();
                users.ids.insert(id.clone());
                users.is_mounted |= is_mounted;
            }
        }
        for (id, name) in self.owned() {
            all.entry(name).or_default().ids.insert(id);
        }
        all
    }
}
