//! The tasks of this node: one loop each, started by assignments or found on disk.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::{Assignments, AssignmentsType, Task, TaskState, TaskStatus};
use shoal_runtime::KILL_TIMEOUT;
use shoal_runtime::task_files::usable_id;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::task::{self, TaskContext};
use crate::task_state::desired_state::{DesiredState, DesiredTask};
use crate::traffic::Findings;

/// All tasks of the node. Dropping it ends their loops and leaves the tasks running.
pub(crate) struct Worker {
    pub(crate) context: Arc<TaskContext>,
    desired: HashMap<String, watch::Sender<DesiredTask>>,
    loops: JoinSet<()>,
}

impl Worker {
    pub(crate) fn new(context: TaskContext) -> Self {
        Self { context: Arc::new(context), desired: HashMap::new(), loops: JoinSet::new() }
    }

    /// Takes over what an earlier daemon left.
    pub(crate) fn adopt(&mut self) -> io::Result<()> {
        for (task, status) in self.context.files.load()? {
            tracing::info!(task.id = %task.id, state = status.state().word(), "task adopted");
            // What happened last may not have been heard.
            if status.state() >= TaskState::Accepted {
                self.context.reporter.report(&task.id, status.clone());
            }
            if matches!(status.state(), TaskState::Starting | TaskState::Running) {
                self.context.reporter.set_in_doubt(&task.id, task.has_identity());
                self.context.measured.expect(&task);
                // Other nodes may ask before the task's loop runs.
                self.context.conditions.set(&task.id, Findings::recall(&status).condition());
            }
            // An earlier release wrote down what this one does not.
            self.keep(&task);
            self.start(task, status);
        }
        Ok(())
    }

    /// Makes the tasks those that are assigned.
    pub(crate) fn assign(&mut self, assignments: &Assignments) {
        while self.loops.try_join_next().is_some() {}
        self.desired.retain(|_, desired| !desired.is_closed());
        self.context.secrets.assign(assignments);
        let mut named = HashSet::new();
        for change in &assignments.changes {
            let Some(Item::Task(task)) = &change.item else { continue };
            if change.remove {
                self.remove(&task.id);
            } else {
                named.insert(task.id.as_str());
                self.put(task);
            }
        }
        if assignments.r#type() == AssignmentsType::Complete {
            let gone: Vec<String> =
                self.desired.keys().filter(|id| !named.contains(id.as_str())).cloned().collect();
            for id in gone {
                self.remove(&id);
            }
        }
    }

    /// Stops all tasks, each in its grace period, and removes all that is of them. What cannot be
    /// killed, as a process that waits for a dead disk, stays.
    pub(crate) async fn remove_all(&mut self) {
        self.remove_within(KILL_TIMEOUT).await;
    }

    async fn remove_within(&mut self, kill: Duration) {
        let tasks = self.context.files.load().unwrap_or_default();
        let grace =
            tasks.iter().filter_map(|(task, _)| Some(task.spec.as_ref()?.stop_grace_period()));
        let limit = grace.max().unwrap_or_default() + kill;
        for desired in self.desired.values() {
            desired.send_modify(|known| known.state = DesiredState::Remove);
        }
        let all = async { while self.loops.join_next().await.is_some() {} };
        if timeout(limit, all).await.is_err() {
            let tasks = self.loops.len();
            tracing::warn!(tasks, "tasks did not stop; their resources were not released");
            self.loops.shutdown().await;
        }
        self.desired.clear();
    }

    fn put(&mut self, task: &Task) {
        if let Some(desired) = self.desired.get(&task.id) {
            if desired.send_if_modified(|known| known.follow(DesiredTask::of(task))) {
                self.keep(task);
            }
            return;
        }
        let status = task.status.clone().unwrap_or_default();
        // Ended, and nothing of it is here: history that the managers keep.
        if status.state().is_terminal() {
            return;
        }
        // The managers move it when the node is down, or assign it again after the boot.
        if self.context.shutdown.has_begun() {
            return;
        }
        if !usable_id(&task.id) {
            tracing::error!(task.id = %task.id, "ignoring a task with an invalid ID");
            return;
        }
        self.keep(task);
        // A task that the managers saw start, and of which nothing is here, is not started again:
        // its loop finds nothing and says so.
        self.start(task.clone(), status);
    }

    fn remove(&mut self, task_id: &str) {
        if let Some(desired) = self.desired.get(task_id) {
            desired.send_modify(|known| known.state = DesiredState::Remove);
        }
    }

    /// Writes the assignment down, so that a restarted daemon knows it without a manager.
    fn keep(&self, task: &Task) {
        if let Err(error) = self.context.files.put_task(task) {
            tracing::warn!(task.id = %task.id, %error, "failed to save the task's state");
        }
    }

    fn start(&mut self, task: Task, status: TaskStatus) {
        let desired = watch::channel(DesiredTask::of(&task));
        self.desired.insert(task.id.clone(), desired.0.clone());
        self.loops.spawn(task::supervise(Arc::clone(&self.context), task, status, desired));
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::sync::atomic::{AtomicU32, Ordering};

    use async_trait::async_trait;
    use shoal_api::LogOptions;
    use shoal_dns::name_server::NameServer;
    use shoal_runtime::host::Runtimes;
    use shoal_runtime::task_files::TaskFiles;
    use shoal_runtime::{Controller, Executor, ExecutorError, Exit, Logs, MemoryFile, RunState};
    use tokio::time::sleep;

    use super::*;
    use crate::dataplane::tests::Recorder;
    use crate::dataplane::{DataplaneClient, Setup};
    use crate::host::eviction::DiskMonitor;
    use crate::host::obstacle::Obstacles;
    use crate::task_state::secrets::Secrets;

    /// Its tasks run and cannot be killed.
    #[derive(Clone, Default)]
    struct Undying {
        /// Looks at a task that panic before one succeeds.
        faults: Arc<AtomicU32>,
    }

    impl Executor for Undying {
        fn controller(&self, _: &Task) -> Box<dyn Controller> {
            Box::new(self.clone())
        }

        fn logs(&self, _: &str, _: &LogOptions) -> Logs {
            Box::pin(futures::stream::empty())
        }
    }

    #[async_trait]
    impl Controller for Undying {
        async fn inspect(&mut self) -> Result<RunState, ExecutorError> {
            let fails = |left: u32| left.checked_sub(1);
            let failed = self.faults.try_update(Ordering::Relaxed, Ordering::Relaxed, fails);
            assert!(failed.is_err(), "a fault");
            Ok(RunState::Running { pid: 1 })
        }
        async fn prepare(&mut self, _: &[MemoryFile]) -> Result<(), ExecutorError> {
            Ok(())
        }
        async fn netns(&mut self) -> Result<OwnedFd, ExecutorError> {
            Err(ExecutorError("none".into()))
        }
        async fn start(&mut self) -> Result<u32, ExecutorError> {
            Ok(1)
        }
        async fn wait(&mut self) -> Result<Exit, ExecutorError> {
            std::future::pending().await
        }
        async fn shutdown(&mut self) -> Result<(), ExecutorError> {
            Ok(())
        }
        async fn terminate(&mut self) -> Result<(), ExecutorError> {
            Ok(())
        }
        async fn remove(&mut self) -> Result<(), ExecutorError> {
            Ok(())
        }
    }

    fn worker(dir: &std::path::Path, executor: Undying) -> Worker {
        let dataplane = DataplaneClient::start(Box::new(Recorder::default()), Setup::new("n", dir));
        Worker::new(TaskContext {
            local_view: watch::channel(<_>::default()).1,
            server_ports: crate::traffic::ServerPorts::new(watch::channel(<_>::default()).1),
            node: <_>::default(),
            executor: Arc::new(executor),
            runtimes: Runtimes::open(dir, <_>::default(), <_>::default(), None),
            name_server: NameServer::start(<_>::default(), dir.to_owned(), dataplane.names.clone()),
            dataplane,
            steer: None,
            accept_cookies: None,
            peers: None,
            files: TaskFiles::open(dir.to_owned()).unwrap(),
            reporter: <_>::default(),
            conditions: <_>::default(),
            observations: <_>::default(),
            measured: <_>::default(),
            secrets: Secrets::new(<_>::default()),
            volumes: <_>::default(),
            eviction: DiskMonitor::watch(dir.to_owned()),
            obstacles: Arc::new(Obstacles::watch(dir.to_owned(), None, false)),
            shutdown: <_>::default(),
        })
    }

    #[tokio::test]
    async fn a_task_whose_loop_fails_is_taken_over_anew() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::new(AtomicU32::new(1));
        let mut worker = worker(dir.path(), Undying { faults: Arc::clone(&faults) });
        worker.put(&Task { id: "t".into(), ..Task::default() });
        let runs = async {
            let files = worker.context.files.clone();
            while files.status("t").unwrap().state() != TaskState::Running {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(20), runs).await.expect("it runs in the end");
        assert_eq!(faults.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_task_that_cannot_be_killed_does_not_keep_its_node_from_leaving() {
        let dir = tempfile::tempdir().unwrap();
        let mut worker = worker(dir.path(), Undying::default());
        let mut task = Task { id: "t".into(), ..Task::default() };
        let spec = shoal_api::TaskSpec {
            container: Some(shoal_api::ContainerSpec {
                stop_grace_period_ns: Some(300_000_000),
                ..shoal_api::ContainerSpec::default()
            }),
            ..shoal_api::TaskSpec::default()
        };
        task.spec = Some(spec.into());
        worker.put(&task);
        let begun = std::time::Instant::now();
        let removing = worker.remove_within(Duration::from_millis(100));
        timeout(Duration::from_secs(20), removing).await.expect("a node can leave");
        assert!(begun.elapsed() >= Duration::from_millis(400), "the task has its grace period");
    }
}
