//! The anonymous volumes of tasks, named `TASK-NUMBER` after the task's id and the mount's index.
//!
//! A plain one is in its task's directory, and one with a driver or options among the named
//! volumes. Either stays until the node forgets the task, unless it is plain and empty at the
//! task's end.

use std::io;
use std::path::{Path, PathBuf};

use shoal_images::remove_tree;
use shoal_shim::protocol::{LAYER, VOLUMES};

use super::VolumeError;
use super::layout::{DATA, Store, blocking, entries, failed};
use crate::disk_usage::is_vacant;

impl Store {
    /// The directory of a volume that is in its task's.
    pub(super) fn dir_in_task(&self, name: &str) -> Option<PathBuf> {
        let (task_id, number) = parts(name)?;
        Some(self.task_dir(task_id).join(VOLUMES).join(number)).filter(|dir| dir.is_dir())
    }

    /// The names of the volumes in a task's directory.
    pub(super) fn names_in_task(&self, task_id: &str) -> Vec<String> {
        let numbers = entries(&self.task_dir(task_id).join(VOLUMES));
        numbers.map(|number| format!("{task_id}-{number}")).collect()
    }

    /// The anonymous volumes that are among the named ones, each after the id of its task.
    pub(super) fn owned(&self) -> impl Iterator<Item = (String, String)> {
        entries(&self.state_dir.join(VOLUMES)).filter_map(|name| {
            let task_id = parts(&name).filter(|(id, _)| self.task_dir(id).exists())?.0.to_owned();
            self.metadata(&name).ok()??.anonymous.then_some((task_id, name))
        })
    }

    /// The directories of all that [`forget`](Self::forget) deletes.
    pub(in crate::native) fn anonymous_dirs(&self, task_id: &str) -> Vec<PathBuf> {
        let owned = self.owned().filter(|(id, _)| id == task_id).map(|(_, name)| name);
        self.names_in_task(task_id).into_iter().chain(owned).map(|name| self.dir(&name)).collect()
    }

    /// Deletes the anonymous volumes of an ended task.
    pub(in crate::native) async fn forget(&self, task_id: &str) -> Result<(), VolumeError> {
        let dir = self.task_dir(task_id).join(VOLUMES);
        blocking(move || remove_tree(&dir).map_err(|it| failed("remove", &dir, &it))).await?;
        let owned: Vec<_> = self.owned().filter(|(id, _)| id == task_id).collect();
        for (_, name) in owned {
            self.remove(&name, true).await?;
        }
        Ok(())
    }
}

/// The task's id and the mount's index.
fn parts(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once('-').filter(|(_, number)| number.parse::<usize>().is_ok())
}

/// Removes an ended task's layer, and those of its anonymous volumes that are empty.
pub(in crate::native) fn remove_scratch(task_dir: &Path) -> io::Result<()> {
    let volumes = task_dir.join(VOLUMES);
    for dir in entries(&volumes).map(|number| volumes.join(number)) {
        if is_vacant(&dir.join(DATA))? {
            remove_tree(&dir)?;
        }
    }
    if is_vacant(&volumes)? {
        remove_tree(&volumes)?;
    }
    remove_tree(&task_dir.join(LAYER))
}
