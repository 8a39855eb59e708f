//! File assignments: which nodes hold which secrets and configs.
//!
//! A node holds a file from the first task that refers to it until the last such task has ended.
//! Each task copies its files before it starts. But if the node's daemon restarts, it must be able
//! to start a task that has not started yet.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use shoal_api::{
    AssignmentChange, Config, ContainerSpec, FileKind, Secret, Task, TaskState,
    assignment_change::Item,
};

use super::messages::Changes;
use crate::id::{Hasher, Id};
use crate::store::Store;

type File = (FileKind, Id);

/// Which tasks need which files, and what the nodes were told.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// The tasks that refer to files, with their nodes.
    tasks: HashMap<Id, (Id, Vec<File>), Hasher>,
    /// By node and file.
    users: BTreeMap<(Id, File), Users>,
    /// Files on a node that got their first user or lost their last one since the last look. If a
    /// task was replaced, both may have happened.
    news: BTreeSet<(Id, File)>,
}

/// The tasks on one node that need a file.
#[derive(Debug, Default)]
struct Users {
    tasks: usize,
    /// The node was sent the file in its present session.
    told: bool,
}

impl Files {
    /// Follows a change of a task.
    ///
    /// * `task` - as stored; `None` if it was removed.
    pub(super) fn task(&mut self, id: &Id, task: Option<&Task>) {
        let needs = task.filter(|task| is_assigned(task) && !task.state().is_terminal());
        let Some(task) = needs else {
            let Some((node, files)) = self.tasks.remove(id) else { return };
            for key in files.into_iter().map(|file| (node, file)) {
                let users = self.users.entry(key).or_default();
                users.tasks -= 1;
                if users.tasks == 0 {
                    self.news.insert(key);
                }
            }
            return;
        };
        let files = needed(task);
        if files.is_empty() || self.tasks.contains_key(id) {
            return;
        }
        let node = Id::of(&task.node_id);
        for key in files.iter().map(|file| (node, *file)) {
            let users = self.users.entry(key).or_default();
            users.tasks += 1;
            if users.tasks == 1 {
                self.news.insert(key);
            }
        }
        self.tasks.insert(*id, (node, files));
    }

    /// The changes that nodes must be told since the last look.
    ///
    /// * `is_served` - whether a node was sent its complete set.
    pub(super) fn changes(
        &mut self,
        store: &Store,
        is_served: impl Fn(&Id) -> bool,
    ) -> Vec<(Id, AssignmentChange)> {
        let mut changes = Vec::new();
        for key in std::mem::take(&mut self.news) {
            let (node, file) = key;
            let Some(users) = self.users.get_mut(&key) else { continue };
            let (needed, served) = (users.tasks > 0, is_served(&node));
            if served
                && needed
                && !users.told
                && let Some(change) = telling(store, file)
            {
                users.told = true;
                changes.push((node, change));
            }
            if served && !needed && users.told {
                changes.push((node, taking(file)));
            }
            if !needed {
                self.users.remove(&key);
            }
        }
        changes
    }

    /// All files that a node with a new session must hold.
    pub(super) fn all(&mut self, store: &Store, node: &Id) -> Changes {
        let mut changes = Changes::default();
        let first = (*node, (FileKind::Secret, Id::default()));
        let last = (*node, (FileKind::Config, Id::NONE));
        for ((_, file), users) in self.users.range_mut(first..=last) {
            let change = telling(store, *file);
            users.told = change.is_some();
            change.into_iter().for_each(|change| changes.push(change));
        }
        changes
    }
}

/// The files that a task refers to, each once.
fn needed(task: &Task) -> Vec<File> {
    // Its spec came from a node, and a leader of an older release stored it unfiltered.
    if task.attached_container().is_some() {
        return Vec::new();
    }
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let files = container.into_iter().flat_map(ContainerSpec::files);
    let mut files: Vec<File> = files.map(|(kind, it)| (kind, Id::of(&it.id))).collect();
    files.sort_unstable();
    files.dedup();
    files
}

/// `None` if the file was removed while tasks of an older spec still need it. The node then reports
/// that these tasks lack it.
fn telling(store: &Store, (kind, id): File) -> Option<AssignmentChange> {
    let item = match kind {
        FileKind::Secret => Item::Secret(Secret::clone(store.secret(&id)?)),
        FileKind::Config => Item::Config(Config::clone(store.config(&id)?)),
    };
    Some(AssignmentChange { remove: false, item: Some(item) })
}

fn taking((kind, id): File) -> AssignmentChange {
    let id = id.to_string();
    let item = match kind {
        FileKind::Secret => Item::Secret(Secret { id, ..Secret::default() }),
        FileKind::Config => Item::Config(Config { id, ..Config::default() }),
    };
    AssignmentChange { remove: true, item: Some(item) }
}

/// Whether the task has a node that must know of it.
pub(super) fn is_assigned(task: &Task) -> bool {
    task.state() >= TaskState::Assigned && !task.node_id.is_empty()
}
