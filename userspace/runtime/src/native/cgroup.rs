//! The cgroups of each task: one in a version 2 tree, and where its controllers are in trees of
//! version 1, one in each of those that limit the task.
//!
//! They hold a task's limits and make sure that nothing of it is left. Shims live in a sibling,
//! away from the daemon's own cgroup, so that stopping its unit leaves the tasks alone. Without a
//! version 2 tree tasks run all the same, but for those with limits: ending process 1 of a task
//! ends all of it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use shoal_dns::name_server::raise_weight;

use super::limits::{Limits, Setting, Version};
use crate::ExecutorError;

/// The cgroup of the shims and the name server; no task's id is that short.
pub const SHIMS: &str = "shims";
/// A killed process leaves its cgroup when it has been waited for.
const EMPTY_POLL: Duration = Duration::from_millis(10);
/// About five seconds; what is not gone by then hangs in the kernel.
const EMPTY_POLLS: u32 = 500;

/// The tasks' cgroups.
#[derive(Debug)]
pub(super) struct Cgroups {
    trees: Option<Trees>,
}

/// Where cgroups are made.
#[derive(Debug)]
struct Trees {
    /// In the version 2 tree.
    root: PathBuf,
    /// Where that tree is mounted.
    mount: PathBuf,
    /// The same place in trees of version 1, by controller.
    old: BTreeMap<String, PathBuf>,
}

impl Cgroups {
    /// Makes the root; says once in the log when there can be none.
    pub(super) fn open(root: Option<PathBuf>) -> Self {
        let Some(root) = root else {
            tracing::warn!("no cgroup root is set: tasks run without dedicated cgroups");
            return Self { trees: None };
        };
        match make_root(&root) {
            Ok(()) => {
                let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
                let (mount, old) = places(&table, &root);
                Self { trees: Some(Trees { root, mount, old }) }
            }
            Err(error) => {
                tracing::warn!(
                    root = %root.display(), %error,
                    "no cgroup v2 hierarchy: tasks run without dedicated cgroups"
                );
                Self { trees: None }
            }
        }
    }

    /// Where shims go.
    pub(super) fn shims(&self) -> Option<PathBuf> {
        self.trees.as_ref().map(|trees| trees.root.join(SHIMS))
    }

    /// Makes the task's cgroups, with its limits.
    pub(super) fn make(
        &self,
        task_id: &str,
        limits: &Limits,
    ) -> Result<Vec<PathBuf>, ExecutorError> {
        let controllers = limits.controllers();
        let Some(trees) = &self.trees else {
            return controllers
                .first()
                .map_or(Ok(Vec::new()), |controller| Err(missing(controller)));
        };
        let task = trees.root.join(task_id);
        fs::create_dir_all(&task).map_err(|error| failed("create", &task, &error))?;
        let mut made = vec![task.clone()];
        for controller in controllers {
            let (directory, version) = if trees.enable(controller) {
                (task.clone(), Version::Two)
            } else {
                let old = trees.old.get(controller).ok_or_else(|| missing(controller))?;
                (old.join(task_id), Version::One)
            };
            fs::create_dir_all(&directory).map_err(|error| failed("create", &directory, &error))?;
            for setting in limits.settings(controller, version)? {
                apply(&directory, &setting)?;
            }
            made.push(directory);
        }
        made.dedup();
        Ok(made)
    }

    /// Whether the kernel killed a process of the task for want of memory.
    pub(super) fn out_of_memory(&self, task_id: &str) -> bool {
        let Some(trees) = &self.trees else { return false };
        let old = trees.old.get("memory").map(|old| old.join(task_id).join("memory.oom_control"));
        let new = trees.root.join(task_id).join("memory.events");
        [Some(new), old].into_iter().flatten().any(|file| {
            let text = fs::read_to_string(file).unwrap_or_default();
            let killed = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
            killed.is_some_and(|killed| killed.trim() != "0")
        })
    }

    /// Kills what is left in the task's cgroups, and removes them.
    pub(super) async fn remove(&self, task_id: &str) -> Result<(), ExecutorError> {
        let Some(trees) = &self.trees else { return Ok(()) };
        let path = trees.root.join(task_id);
        if path.exists() {
            fs::write(path.join("cgroup.kill"), "1")
                .map_err(|error| failed("kill", &path, &error))?;
            remove_empty(&path).await?;
        }
        for old in trees.old.values() {
            let path = old.join(task_id);
            // Its processes were those of the one above.
            if path.exists() {
                remove_empty(&path).await?;
                // The last of this daemon's tasks; another one may be there.
                let _ = fs::remove_dir(old);
            }
        }
        Ok(())
    }
}

impl Trees {
    /// Gives the tasks a controller of the version 2 tree. `false` when that has none: it may be in
    /// a tree of version 1.
    fn enable(&self, controller: &str) -> bool {
        let lists = |directory: &Path, file: &str| {
            let text = fs::read_to_string(directory.join(file)).unwrap_or_default();
            text.split_whitespace().any(|listed| listed == controller)
        };
        if !lists(&self.mount, "cgroup.controllers") {
            return false;
        }
        let mut directories: Vec<&Path> =
            self.root.ancestors().take_while(|path| path.starts_with(&self.mount)).collect();
        // From the top: a directory has what its parent passes on.
        directories.reverse();
        for directory in directories {
            if !lists(directory, "cgroup.subtree_control") {
                let file = directory.join("cgroup.subtree_control");
                if let Err(error) = fs::write(&file, format!("+{controller}")) {
                    tracing::warn!(file = %file.display(), controller, %error, "cgroup controller unavailable");
                    return false;
                }
            }
        }
        if controller == "cpu" {
            raise_weight(&self.root.join(SHIMS));
        }
        true
    }
}

fn apply(directory: &Path, setting: &Setting) -> Result<(), ExecutorError> {
    let file = directory.join(setting.file);
    if !setting.needed && !file.exists() {
        return Ok(());
    }
    fs::write(&file, &setting.value).map_err(|error| {
        ExecutorError(format!("set {} to {}: {error}", file.display(), setting.value))
    })
}

/// Removes a cgroup once nothing is in it any more.
async fn remove_empty(path: &Path) -> Result<(), ExecutorError> {
    let mut polls = 0;
    loop {
        match remove_tree(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if polls == EMPTY_POLLS => return Err(failed("remove", path, &error)),
            Err(_) => polls += 1,
        }
        tokio::time::sleep(EMPTY_POLL).await;
    }
}

/// A task that may mount cgroups can have made some below its own.
fn remove_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    fs::remove_dir(path)
}

fn make_root(root: &Path) -> io::Result<()> {
    let existing = root.ancestors().find(|path| path.exists()).unwrap_or_else(|| Path::new("/"));
    if statfs(existing)?.filesystem_type() != CGROUP2_SUPER_MAGIC {
        let text = format!("{} is not in a cgroup2 file system", root.display());
        return Err(io::Error::other(text));
    }
    fs::create_dir_all(root.join(SHIMS))
}

/// Where the version 2 tree of `root` is mounted, and where its place is in trees of version 1, by
/// controller; from a `mountinfo` table.
fn places(table: &str, root: &Path) -> (PathBuf, BTreeMap<String, PathBuf>) {
    let mounts = || {
        table.lines().filter_map(|line| {
            let (mount, file_system) = line.split_once(" - ")?;
            let mut fields = file_system.split(' ');
            let (kind, options) = (fields.next()?, fields.nth(1)?);
            Some((Path::new(mount.split(' ').nth(4)?), kind, options))
        })
    };
    let mount = mounts()
        .filter(|(path, kind, _)| *kind == "cgroup2" && root.starts_with(path))
        .map(|(path, ..)| path)
        .next_back()
        .unwrap_or(root);
    let inside = root.strip_prefix(mount).expect("it is the root or above it");
    let mut old = BTreeMap::new();
    for (path, kind, options) in mounts() {
        if kind == "cgroup" {
            for controller in options.split(',') {
                old.insert(controller.to_owned(), path.join(inside));
            }
        }
    }
    (mount.to_owned(), old)
}

fn missing(controller: &str) -> ExecutorError {
    // Raspberry Pi OS disables this controller by default.
    let remedy = if controller == "memory" { ": boot it with cgroup_enable=memory" } else { "" };
    ExecutorError(format!(
        "native executor: this host has no cgroups with the controller {controller:?}, which the \
         task's limits need{remedy}"
    ))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> ExecutorError {
    ExecutorError(format!("{what} cgroup {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::{ResourceLimits, ResourceRequirements};

    #[tokio::test]
    async fn without_a_version_2_tree_there_are_no_cgroups_and_no_errors_but_for_limits() {
        let elsewhere = tempfile::tempdir().unwrap();
        for root in [None, Some(elsewhere.path().join("shoal"))] {
            let cgroups = Cgroups::open(root);
            assert_eq!(cgroups.make("task", &Limits::default()), Ok(Vec::new()));
            assert_eq!(cgroups.shims(), None);
            assert_eq!(cgroups.remove("task").await, Ok(()));
            let limits = Some(ResourceLimits { pids: 5, ..ResourceLimits::default() });
            let resources = ResourceRequirements { limits, ..ResourceRequirements::default() };
            let error = cgroups.make("task", &Limits::of(Some(&resources)).unwrap()).unwrap_err();
            assert!(error.0.contains("no cgroups with the controller \"pids\""), "{error}");
        }
        assert_eq!(elsewhere.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn cgroups_that_a_task_made_below_its_own_go_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let task = dir.path().join("task");
        fs::create_dir_all(task.join("a/b")).unwrap();
        fs::create_dir(task.join("c")).unwrap();
        assert_eq!(remove_empty(&task).await, Ok(()));
        assert!(!task.exists());
        assert_eq!(remove_empty(&task).await, Ok(()));
    }

    #[test]
    fn the_name_server_outweighs_a_task_once_the_cpu_controller_is_enabled() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_owned();
        let weight = root.join(SHIMS).join("cpu.weight");
        fs::create_dir(root.join(SHIMS)).unwrap();
        fs::write(root.join("cgroup.controllers"), "cpu").unwrap();
        fs::write(&weight, "100").unwrap();
        assert!(Trees { mount: root.clone(), root, old: BTreeMap::new() }.enable("cpu"));
        assert_eq!(fs::read_to_string(weight).unwrap(), "1000");
    }

    #[test]
    fn the_place_in_version_1_trees_is_the_one_of_version_2() {
        let table = "25 24 0:21 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
            26 24 0:22 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        let (mount, old) = places(table, Path::new("/sys/fs/cgroup/unified/a/shoal"));
        assert_eq!(mount, Path::new("/sys/fs/cgroup/unified"));
        for controller in ["cpu", "cpuacct"] {
            assert_eq!(old[controller], Path::new("/sys/fs/cgroup/cpu/a/shoal"));
        }
    }
}
