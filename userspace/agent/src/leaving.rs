//! Removal of a node's tasks when it leaves its cluster.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use shoal_api::Task;
use shoal_images::{Images, remove_tree};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::StartError;
use crate::disk::TaskFiles;
use crate::executor::docker::{self, Docker, attached};
use crate::executor::mixed::{Mixed, Runtime};
use crate::executor::native::{self, Native};
use crate::executor::{Controller, Executor, ExecutorError, RunState};
use crate::layout::{LEDGER, MANAGERS, ROUTES, STARTING, TASKS};
use crate::worker::KILL_TIMEOUT;

/// Removes the tasks of a node whose agent does not run, and what the agent keeps on disk, as
/// [`Agent::remove_all`](crate::Agent::remove_all) does: each task is asked to stop and has its
/// grace period; one that cannot be killed is left. What a data plane holds of them goes with the
/// data plane.
///
/// * `state_dir`, `cgroup_root`, `images`, `docker_socket` - as in [`Config`](crate::Config).
///
/// # Errors
/// When the directory of the tasks cannot be read.
pub async fn remove_tasks(
    state_dir: &Path,
    cgroup_root: Option<PathBuf>,
    images: Images,
    docker_socket: PathBuf,
) -> Result<(), StartError> {
    let tasks_dir = state_dir.join(TASKS);
    let error = |source| StartError { path: tasks_dir.clone(), source };
    if tasks_dir.is_dir() {
        let native = Native::new(native::Options {
            tasks_dir: tasks_dir.clone(),
            state_dir: state_dir.to_owned(),
            shim_exe: PathBuf::new(),
            cgroup_root,
            images,
            node_id: String::new(),
            node_name: String::new(),
        });
        let docker = Docker::new(docker::Options {
            socket: docker_socket,
            tasks_dir: tasks_dir.clone(),
            state_dir: state_dir.to_owned(),
            shim_exe: PathBuf::new(),
            cluster_id: String::new(),
            node_id: String::new(),
            node_name: String::new(),
            prefer_local: false,
        });
        let executor =
            Mixed { native, docker, tasks_dir: tasks_dir.clone(), runtime: Runtime::Native };
        let mut stopping = JoinSet::new();
        let files = TaskFiles::open(tasks_dir.clone()).map_err(error)?;
        for (task, _) in files.load().map_err(error)? {
            let controller = executor.controller(&task);
            stopping.spawn(async move {
                let grace = task.spec.clone().unwrap_or_default().stop_grace_period();
                match timeout(grace + KILL_TIMEOUT, remove(controller, &task)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::warn!(task.id = %task.id, %error, "the task is not cleaned up");
                    }
                    Err(_late) => {
                        tracing::warn!(task.id = %task.id, "the task does not end and stays");
                    }
                }
            });
        }
        while stopping.join_next().await.is_some() {}
    }
    remove_files(state_dir);
    Ok(())
}

/// Removes what the agent keeps on disk.
pub(crate) fn remove_files(state_dir: &Path) {
    let tasks = remove_tree(&state_dir.join(TASKS));
    let attached = remove_tree(&state_dir.join(attached::DIR));
    let logs = remove_tree(&state_dir.join(native::log_config::CONTAINERS));
    let managers = fs::remove_file(state_dir.join(MANAGERS));
    let routes = fs::remove_file(state_dir.join(ROUTES));
    let starting = fs::remove_file(state_dir.join(STARTING));
    let ledger = fs::remove_file(state_dir.join(LEDGER));
    for removed in [tasks, attached, logs, managers, routes, starting, ledger] {
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(dir = %state_dir.display(), %error, "files of the agent are left");
            }
            _ => {}
        }
    }
}

async fn remove(mut controller: Box<dyn Controller>, task: &Task) -> Result<(), ExecutorError> {
    if let RunState::Running { .. } = controller.inspect().await? {
        controller.shutdown().await?;
        let grace = task.spec.clone().unwrap_or_default().stop_grace_period();
        // Whoever is left after it is killed below.
        let _ = timeout(grace, controller.wait()).await;
    }
    controller.remove().await?;
    controller.forget().await
}
