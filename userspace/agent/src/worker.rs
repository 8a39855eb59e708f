//! The tasks of this node: one loop each, started by assignments or found on disk.

use std::collections::{HashMap, HashSet};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use shoal_api::assignment_change::Item;
use shoal_api::template::{self, NodeFacts, TemplateError};
use shoal_api::{Assignments, AssignmentsType, Task, TaskState, TaskStatus};
use shoal_loops::Backoff;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::dataplane::DataplaneClient;
use crate::executor::host::Runtimes;
use crate::executor::{Executor, KILL_TIMEOUT, api_socket};
use crate::host::eviction::DiskMonitor;
use crate::host::host_shutdown::ShutdownSignal;
use crate::host::obstacle::Obstacles;
use crate::name_server::NameServer;
use crate::peers::Peers;
use crate::task::{Sinks, TaskLoop};
use crate::task_state::desired_state::{DesiredState, DesiredTask};
use crate::task_state::disk::usable_id;
use crate::task_state::secrets::Secrets;
use crate::task_state::volumes::Volumes;
use crate::traffic::Findings;

/// First and longest delay before a task is taken over again whose loop has failed.
const AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// All tasks of the node. Dropping it ends their loops and leaves the tasks running.
pub(crate) struct Worker {
    /// For the tasks' placeholders.
    node: NodeFacts,
    executor: Arc<dyn Executor>,
    dataplane: DataplaneClient,
    name_server: NameServer,
    sinks: Sinks,
    eviction: Arc<DiskMonitor>,
    obstacles: Arc<Obstacles>,
    volumes: Volumes,
    runtimes: Runtimes,
    secrets: Secrets,
    desired: HashMap<String, watch::Sender<DesiredTask>>,
    loops: JoinSet<()>,
    pub(crate) shutdown: ShutdownSignal,
    /// Without them, no task is ejected.
    pub(crate) peers: Option<Peers>,
}

impl Worker {
    pub(crate) fn new(
        node: NodeFacts,
        executor: Arc<dyn Executor>,
        dataplane: DataplaneClient,
        name_server: NameServer,
        sinks: Sinks,
        (eviction, runtimes): (DiskMonitor, Runtimes),
        obstacles: Arc<Obstacles>,
    ) -> Self {
        let (eviction, secrets) = (Arc::new(eviction), Secrets::new(node.clone()));
        let (volumes, desired, loops) = (Volumes::default(), HashMap::new(), JoinSet::new());
        Self {
            node,
            executor,
            dataplane,
            name_server,
            sinks,
            eviction,
            obstacles,
            volumes,
            runtimes,
            secrets,
            desired,
            loops,
            shutdown: ShutdownSignal::default(),
            peers: None,
        }
    }

    /// Takes over what an earlier daemon left.
    pub(crate) fn adopt(&mut self) -> io::Result<()> {
        for (task, status) in self.sinks.files.load()? {
            tracing::info!(task.id = %task.id, state = status.state().word(), "task adopted");
            // What happened last may not have been heard.
            if status.state() >= TaskState::Accepted {
                self.sinks.reporter.report(&task.id, status.clone());
            }
            if matches!(status.state(), TaskState::Starting | TaskState::Running) {
                self.sinks.reporter.set_in_doubt(&task.id, task.has_identity());
                self.sinks.measured.expect(&task);
                // Other nodes may ask before the task's loop runs.
                self.sinks.conditions.set(&task.id, Findings::recall(&status).condition());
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
        self.secrets.assign(assignments);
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
        let tasks = self.sinks.files.load().unwrap_or_default();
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
        if self.shutdown.has_begun() {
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
        if let Err(error) = self.sinks.files.put_task(task) {
            tracing::warn!(task.id = %task.id, %error, "failed to save the task's state");
        }
    }

    /// Fills in the placeholders: whoever runs the task sees none. What is on disk keeps them.
    fn fill_in(&self, task: &mut Task) -> Result<(), TemplateError> {
        let container = task.spec.as_mut().and_then(|spec| spec.container.take());
        let Some(mut container) = container else { return Ok(()) };
        let filled = template::expand(&mut container, task, &self.node);
        container.api_read_only = api_socket::is_read_only(task, &container);
        if let Some(spec) = &mut task.spec {
            spec.container = Some(container);
        }
        filled
    }

    fn start(&mut self, mut task: Task, status: TaskStatus) {
        let (desired, wanted) = watch::channel(DesiredTask::of(&task));
        self.desired.insert(task.id.clone(), desired.clone());
        let refusal = self.fill_in(&mut task).err();
        let (executor, dataplane) = (Arc::clone(&self.executor), self.dataplane.clone());
        let (sinks, secrets) = (self.sinks.clone(), self.secrets.clone());
        let (eviction, obstacles) = (Arc::clone(&self.eviction), Arc::clone(&self.obstacles));
        let (volumes, shutdown) = (self.volumes.clone(), self.shutdown.clone());
        let (name_server, peers) = (self.name_server.clone(), self.peers.clone());
        let runtimes = self.runtimes.clone();
        let take_over = move |status: TaskStatus| TaskLoop {
            task: task.clone(),
            refusal: refusal.clone(),
            had_ended: status.state().is_terminal(),
            status,
            desired: wanted.clone(),
            executor: Arc::clone(&executor),
            controller: executor.controller(&task),
            dataplane: dataplane.clone(),
            paths: dataplane.task_paths(),
            name_server: name_server.clone(),
            peers: peers.clone(),
            registration: None,
            sinks: sinks.clone(),
            secrets: secrets.clone(),
            eviction: Arc::clone(&eviction),
            obstacles: Arc::clone(&obstacles),
            volumes: volumes.clone(),
            runtimes: runtimes.clone(),
            volume_guard: None,
            shutdown: shutdown.clone(),
            set_desired: desired.clone(),
        };
        self.loops.spawn(attend(take_over, status));
    }
}

/// Runs a task's loop to its end. One that panics costs neither the daemon nor another task
/// anything: the task is taken over anew, as by a daemon that was restarted.
async fn attend(take_over: impl Fn(TaskStatus) -> TaskLoop, mut status: TaskStatus) {
    let mut backoff = Backoff::new(AGAIN.0, AGAIN.1);
    loop {
        let task_loop = take_over(status.clone());
        let (id, files) = (task_loop.task.id.clone(), task_loop.sinks.files.clone());
        if AssertUnwindSafe(task_loop.run()).catch_unwind().await.is_ok() {
            return;
        }
        tracing::error!(task.id = %id, "a task's supervisor failed; restarting it");
        sleep(backoff.next_delay()).await;
        status = files.status(&id).unwrap_or(status);
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::sync::atomic::{AtomicU32, Ordering};

    use async_trait::async_trait;
    use shoal_api::LogOptions;

    use super::*;
    use crate::dataplane::Setup;
    use crate::dataplane::tests::Recorder;
    use crate::executor::{Controller, ExecutorError, Exit, Logs, MemoryFile, RunState};
    use crate::task_state::disk::TaskFiles;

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
        let files = TaskFiles::open(dir.to_owned()).unwrap();
        let (reporter, conditions, observations, measured) = Default::default();
        let sinks = Sinks { files, reporter, conditions, observations, measured };
        let dataplane = DataplaneClient::start(Box::new(Recorder::default()), Setup::new("n", dir));
        let eviction = DiskMonitor::watch(dir.to_owned());
        let obstacles = Arc::new(Obstacles::watch(dir.to_owned(), None));
        let names = NameServer::start(<_>::default(), dir.to_owned(), dataplane.names());
        let node = NodeFacts::default();
        let disk = (eviction, Runtimes::open(dir, <_>::default(), <_>::default(), None));
        Worker::new(node, Arc::new(executor), dataplane, names, sinks, disk, obstacles)
    }

    #[tokio::test]
    async fn a_task_whose_loop_fails_is_taken_over_anew() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::new(AtomicU32::new(1));
        let mut worker = worker(dir.path(), Undying { faults: Arc::clone(&faults) });
        worker.put(&Task { id: "t".into(), ..Task::default() });
        let runs = async {
            let files = worker.sinks.files.clone();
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
