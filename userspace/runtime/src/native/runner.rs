//! Further commands in a running task, each by a process of the shim's binary
//! ([`shoal_shim::exec`]).

use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_shim::exec::Exec;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::options::{Options, failed};
use super::volumes::Store;
use crate::{ExecutorError, Ran, Runner};

/// Bytes of a command's output that are kept, as Docker keeps of a health check's.
const OUTPUT_MAX: u64 = 4_096;
/// How long a command's output may take to come after its end.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs commands in one task.
#[derive(Debug)]
pub(super) struct NativeRunner {
    task_id: String,
    /// The task's directory.
    dir: PathBuf,
    options: Arc<Options>,
}

impl NativeRunner {
    pub(super) fn new(task_id: String, dir: PathBuf, options: Arc<Options>) -> Self {
        Self { task_id, dir, options }
    }
}

#[async_trait]
impl Runner for NativeRunner {
    async fn writes_to(&self) -> Result<Vec<PathBuf>, ExecutorError> {
        Ok(vec![self.dir.clone()])
    }

    async fn anonymous_volumes(&self) -> Result<Vec<PathBuf>, ExecutorError> {
        Ok(Store::new(&self.options.state_dir).anonymous_dirs(&self.task_id))
    }

    async fn run(&self, command: &[String]) -> Result<Ran, ExecutorError> {
        let exec = Exec { argv: command.to_vec(), ..Exec::default() };
        let spawned = Command::from(exec.command(&self.options.shim_exe, &self.dir))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut guard = TerminateOnDrop(
            spawned.map_err(|error| failed("start a command in the task", &error))?,
        );
        let child = &mut guard.0;
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let streams = (child.stdout.take(), child.stderr.take());
        let ended = {
            let mut reading = pin!(async {
                join(head(streams.0, &mut stdout), head(streams.1, &mut stderr)).await
            });
            tokio::select! {
                ended = child.wait() => {
                    // Whom it left behind may hold the streams for ever.
                    let _ = timeout(DRAIN_TIMEOUT, &mut reading).await;
                    ended
                }
                _ = &mut reading => child.wait().await,
            }
        };
        let status = ended.map_err(|error| failed("wait for a command in the task", &error))?;
        let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        // Only a signal leaves no code, and then it was killed from outside.
        Ok(Ran { code: status.code().unwrap_or(128), output })
    }
}

/// Sends SIGTERM to a process that still runs, which then kills the command with its children.
struct TerminateOnDrop(Child);

impl Drop for TerminateOnDrop {
    fn drop(&mut self) {
        // A child has its id only until it is reaped.
        if let Some(pid) = self.0.id() {
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
        }
    }
}

/// Keeps the beginning of a stream; the rest is read and dropped, so that nobody waits for room.
async fn head(stream: Option<impl AsyncRead + Unpin>, head: &mut Vec<u8>) {
    if let Some(mut stream) = stream {
        // What was read before an error is there.
        let _ = (&mut stream).take(OUTPUT_MAX).read_to_end(head).await;
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
}
