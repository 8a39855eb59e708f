//! The threads on which Raft runs, apart from the rest of the daemon.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// How long the log's writer may take to end: one flush, unless the disk is full.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Raft's threads: one flows over to the other while it writes.
pub(crate) const THREADS: usize = 2;

/// Raft's own threads. A runtime must not be dropped where tasks run, so it is ended in the
/// background.
pub(crate) struct RaftRuntime(Mutex<Option<Runtime>>);

impl RaftRuntime {
    pub(crate) fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("raft")
            .enable_all()
            .build()?;
        Ok(Self(Mutex::new(Some(runtime))))
    }

    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let runtime = self.0.lock();
        runtime.as_ref().expect("tasks are spawned while the manager starts").spawn(task)
    }

    pub(crate) async fn shutdown(&self) {
        let runtime = self.0.lock().take();
        if let Some(runtime) = runtime {
            let end = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(CLOSE_TIMEOUT));
            drop(end.await);
        }
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}
