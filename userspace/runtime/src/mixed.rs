//! Both ways of running tasks on one node: each task goes on with the one that it began with.
//!
//! A daemon may be started with another runtime than the last time, or find its Docker Engine for
//! the first time, while tasks run. What a task's directory holds tells whose it is; only new tasks
//! are the new runtime's.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use shoal_api::{ExpectedCopy, LogOptions, Task};
use shoal_shim::protocol::CONFIG;

use crate::docker::{self, Docker};
use crate::native::volumes::Store;
use crate::native::{self, Native, is_directory};
use crate::task_files::TASKS;
use crate::{Controller, Executor, Logs};

/// Between checks whether a task whose output is followed has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How new tasks run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// By the daemon's own means.
    #[default]
    Native,
    /// As containers of the host's Docker Engine.
    Docker,
}

/// The executor of a node's daemon.
#[derive(Debug)]
pub struct Mixed {
    native: Native,
    /// Attached containers need it whatever the node's runtime is.
    pub docker: Docker,
    tasks_dir: PathBuf,
    state_dir: PathBuf,
    runtime: Runtime,
}

impl Mixed {
    /// Runs new tasks with `runtime`. The last three arguments are those of [`docker::Options`].
    #[must_use]
    pub fn new(
        options: native::Options,
        runtime: Runtime,
        socket: PathBuf,
        cluster_id: String,
        prefer_local: bool,
    ) -> Self {
        let native::Options { tasks_dir, state_dir, shim_exe, node_id, node_name, .. } =
            options.clone();
        let mut docker = Docker::new(docker::Options {
            socket,
            tasks_dir: tasks_dir.clone(),
            state_dir: state_dir.clone(),
            shim_exe,
            cluster_id,
            node_id,
            node_name,
            prefer_local,
        });
        if runtime == Runtime::Docker {
            docker.sweep();
        }
        Self { native: Native::new(options), docker, tasks_dir, state_dir, runtime }
    }

    /// * `runtime` - what runs it if it did not begin yet.
    fn executor_of(&self, task_id: &str, runtime: Runtime) -> &dyn Executor {
        match runtime_of(&self.tasks_dir.join(task_id)).unwrap_or(runtime) {
            Runtime::Native => &self.native,
            Runtime::Docker => &self.docker,
        }
    }
}

impl Executor for Mixed {
    fn controller(&self, task: &Task) -> Box<dyn Controller> {
        // No other runtime has containers of users.
        if task.attached_container().is_some() {
            return self.docker.controller(task);
        }
        // It runs nothing, and must not depend on a Docker Engine.
        if task.is_forwarder() {
            return self.native.controller(task);
        }
        self.executor_of(&task.id, runtime_of_task(task, &self.state_dir, self.runtime))
            .controller(task)
    }

    fn logs(&self, task_id: &str, options: &LogOptions) -> Logs {
        if !options.follow {
            return self.executor_of(task_id, self.runtime).logs(task_id, options);
        }
        // A subscription may arrive before its task. Neither stream does anything until polled.
        let (native, docker) =
            (self.native.logs(task_id, options), self.docker.logs(task_id, options));
        let task_dir = self.tasks_dir.join(task_id);
        let chosen = async move {
            match begun(&task_dir).await {
                Some(Runtime::Native) => native,
                Some(Runtime::Docker) => docker,
                None => Box::pin(futures::stream::empty()),
            }
        };
        Box::pin(futures::stream::once(chosen).flatten())
    }
}

/// What runs a task. One that has not begun follows its data to the native runtime, which every
/// node has. A Docker Engine is used only if it is the node's runtime.
pub(crate) fn runtime_of_task(task: &Task, state_dir: &Path, runtime: Runtime) -> Runtime {
    let is_native = |expected: &ExpectedCopy| {
        let volume = Store::new(state_dir).describe(&expected.name);
        let stamps = expected.stamp.as_ref().zip(volume.and_then(|it| it.stamp));
        stamps.is_some_and(|(expected, on_disk)| expected.is_written_as(&on_disk))
    };
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let image = container.map_or("", |container| &container.image);
    match runtime_of(&state_dir.join(TASKS).join(&task.id)) {
        Some(begun) => begun,
        None if task.expected_copies.iter().any(is_native) => Runtime::Native,
        None => runtime_for(image, runtime),
    }
}

/// What a new task begins with: no engine has images that are directories of this host.
pub(crate) fn runtime_for(image: &str, runtime: Runtime) -> Runtime {
    if is_directory(image) { Runtime::Native } else { runtime }
}

/// What a task began with; `None` where it did not begin.
pub(crate) fn runtime_of(task_dir: &Path) -> Option<Runtime> {
    if Docker::has_begun(task_dir) {
        Some(Runtime::Docker)
    } else {
        task_dir.join(CONFIG).exists().then_some(Runtime::Native)
    }
}

/// Waits until a task has begun; `None` when it is removed before that.
async fn begun(task_dir: &Path) -> Option<Runtime> {
    let mut seen = false;
    loop {
        let (runtime, exists) = (runtime_of(task_dir), task_dir.exists());
        if runtime.is_some() || (seen && !exists) {
            return runtime;
        }
        seen |= exists;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_for_the_daemon_itself() {
        assert_eq!(runtime_for("rootfs:/srv", Runtime::Docker), Runtime::Native);
        assert_eq!(runtime_for("nginx:1.27", Runtime::Docker), Runtime::Docker);
    }

    #[test]
    fn a_task_stays_with_the_runtime_that_it_began_with() {
        let check = |file: Option<&str>, expected| {
            let dir = tempfile::tempdir().unwrap();
            file.iter().for_each(|name| std::fs::write(dir.path().join(name), "{}").unwrap());
            assert_eq!(runtime_of(dir.path()), expected, "{file:?}");
        };
        check(None, None);
        check(Some("config.json"), Some(Runtime::Native));
        check(Some("container.json"), Some(Runtime::Docker));
    }

    #[tokio::test]
    async fn output_that_is_followed_before_its_task_arrives_waits_for_the_task() {
        for (file, expected) in [(Some("container.json"), Some(Runtime::Docker)), (None, None)] {
            let tasks = tempfile::tempdir().unwrap();
            let dir = tasks.path().join("task");
            let mut waiting = std::pin::pin!(begun(&dir));
            assert!(tokio::time::timeout(POLL_INTERVAL * 2, &mut waiting).await.is_err());
            std::fs::create_dir(&dir).unwrap();
            assert!(tokio::time::timeout(POLL_INTERVAL * 2, &mut waiting).await.is_err());
            match file {
                Some(name) => std::fs::write(dir.join(name), "{}").unwrap(),
                None => std::fs::remove_dir(&dir).unwrap(),
            }
            assert_eq!(waiting.await, expected);
        }
    }
}
