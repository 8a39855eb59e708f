//! The end of a node's tasks without an agent: when the node leaves its cluster, and when its host
//! shuts down.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use shoal_api::{Task, TaskState, TaskStatus};
use shoal_dns::name_server;
use shoal_images::{Images, remove_tree};
use shoal_runtime::docker::attached;
use shoal_runtime::native;
use shoal_runtime::observations::now_ns;
use shoal_runtime::task_files::TaskFiles;
use shoal_runtime::{Controller, Executor, ExecutorError, KILL_TIMEOUT, RunState};
use shoal_runtime::{Mixed, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::error::StartError;
use crate::host::host_shutdown;
use crate::host::layout::{CALLS, LEDGER, MANAGERS, ROUTES, STARTING, TASKS};

/// Removes the tasks of a node whose agent does not run, and what the agent keeps on disk, as
/// [`Agent::remove_all`](crate::Agent::remove_all) does: each task is asked to stop and has its
/// grace period; one that cannot be killed is left. What a data plane holds of them goes with the
/// data plane.
///
/// * `state_dir`, `cgroup_root`, `images`, `docker_socket` - as in [`Config`](crate::Config).
///
/// # Errors
/// When the directory of the tasks cannot be read.
pub fn remove_tasks(
    state_dir: &Path,
    cgroup_root: Option<PathBuf>,
    images: Images,
    docker_socket: PathBuf,
) -> BoxFuture<'_, Result<(), StartError>> {
    Box::pin(async move {
        let remove = |mut controller: Box<dyn Controller>, task: Task, _| {
            let dir = state_dir.join(TASKS).join(&task.id);
            async move {
                let stopped = stop(&mut *controller, &task).await;
                // A container of `docker run` goes on without its networks.
                name_server::release(&dir).await;
                stopped?;
                controller.forget().await
            }
        };
        end_each(state_dir, cgroup_root, images, docker_socket, remove).await?;
        remove_files(state_dir);
        Ok(())
    })
}

/// Stops the tasks of a host that shuts down while no agent runs, each with its stop signal and
/// grace period. The next agent reports them. The arguments are those of [`remove_tasks`].
///
/// # Errors
/// When the directory of the tasks cannot be read.
pub fn stop_tasks(
    state_dir: &Path,
    cgroup_root: Option<PathBuf>,
    images: Images,
    docker_socket: PathBuf,
) -> BoxFuture<'_, Result<(), StartError>> {
    Box::pin(async move {
        let files = TaskFiles::at(state_dir.join(TASKS));
        let end =
            |controller, task, status| stop_for_shutdown(controller, task, status, files.clone());
        end_each(state_dir, cgroup_root, images, docker_socket, end).await
    })
}

/// Runs `end` for all tasks on disk at once, each for no longer than the task may take to stop.
async fn end_each<F: Future<Output = Result<(), ExecutorError>> + Send + 'static>(
    state_dir: &Path,
    cgroup_root: Option<PathBuf>,
    images: Images,
    docker_socket: PathBuf,
    end: impl Fn(Box<dyn Controller>, Task, TaskStatus) -> F,
) -> Result<(), StartError> {
    let tasks_dir = state_dir.join(TASKS);
    let error = |source| StartError { path: tasks_dir.clone(), source };
    if tasks_dir.is_dir() {
        let options = native::Options {
            tasks_dir: tasks_dir.clone(),
            state_dir: state_dir.to_owned(),
            shim_exe: PathBuf::new(),
            cgroup_root,
            images,
            node_id: String::new(),
            node_name: String::new(),
        };
        let executor = Mixed::new(options, Runtime::Native, docker_socket, String::new(), false);
        let mut stopping = JoinSet::new();
        let files = TaskFiles::open(tasks_dir.clone()).map_err(error)?;
        for (task, status) in files.load().map_err(error)? {
            let ending = end(executor.controller(&task), task.clone(), status);
            stopping.spawn(async move {
                let grace = task.spec.clone().unwrap_or_default().stop_grace_period();
                match timeout(grace + KILL_TIMEOUT, ending).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::warn!(task.id = %task.id, %error, "failed to clean up the task");
                    }
                    Err(_late) => {
                        tracing::warn!(task.id = %task.id, "the task did not stop, and is left running");
                    }
                }
            });
        }
        while stopping.join_next().await.is_some() {}
    }
    Ok(())
}

/// Removes what the agent keeps on disk.
pub(crate) fn remove_files(state_dir: &Path) {
    let tasks = remove_tree(&state_dir.join(TASKS));
    let attached = remove_tree(&state_dir.join(attached::DIR));
    let logs = remove_tree(&state_dir.join(native::CONTAINERS));
    let managers = fs::remove_file(state_dir.join(MANAGERS));
    let routes = fs::remove_file(state_dir.join(ROUTES));
    let starting = fs::remove_file(state_dir.join(STARTING));
    let ledger = fs::remove_file(state_dir.join(LEDGER));
    let calls = fs::remove_file(state_dir.join(CALLS));
    for removed in [tasks, attached, logs, managers, routes, starting, ledger, calls] {
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(dir = %state_dir.display(), %error, "failed to delete the agent's files");
            }
            _ => {}
        }
    }
}

async fn stop_for_shutdown(
    mut controller: Box<dyn Controller>,
    task: Task,
    status: TaskStatus,
    files: TaskFiles,
) -> Result<(), ExecutorError> {
    if task.attached_container().is_some()
        || matches!(controller.inspect().await?, RunState::Absent | RunState::Ended(_))
    {
        return Ok(());
    }
    tracing::info!(task.id = %task.id, task.name = %task.name(), "stopping the task");
    // Before the signal: if this process is killed, exit code 0 must not pass for a completion.
    if !status.state().is_terminal() {
        let status = TaskStatus {
            state: TaskState::Shutdown.into(),
            timestamp_ns: now_ns(),
            message: host_shutdown::MESSAGE.into(),
            err: String::new(),
            ..status
        };
        if let Err(error) = files.put_status(&task.id, &status) {
            tracing::warn!(task.id = %task.id, %error, "cannot write the task's status");
        }
    }
    stop(&mut *controller, &task).await
}

async fn stop(controller: &mut dyn Controller, task: &Task) -> Result<(), ExecutorError> {
    if let RunState::Running { .. } = controller.inspect().await? {
        controller.shutdown().await?;
        let grace = task.spec.clone().unwrap_or_default().stop_grace_period();
        if timeout(grace, controller.wait()).await.is_err() {
            // Removing a container that still runs would delete its logs.
            controller.terminate().await?;
            controller.wait().await?;
        }
    }
    controller.remove().await
}
