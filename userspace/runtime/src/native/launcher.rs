//! Starts shims by the one process that forks them ([`shoal_shim::launcher`]).

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, sendmsg, socketpair,
};
use nix::unistd::pipe2;
use parking_lot::Mutex;
use shoal_shim::launcher::READY;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::MemoryFile;

/// Before the launcher is asked again that has too much to do.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// How long a launch keeps its turn. One that takes longer waits for a disk or a server.
const TURN_MAX: Duration = Duration::from_millis(250);

const ENDED: &str = "the task launcher exited; see the daemon's log";

/// The process, from the first task on.
#[derive(Debug)]
pub(super) struct Launcher {
    /// Binary whose `shim` subcommand is [`shoal_shim::main`].
    shim_exe: PathBuf,
    /// The running one's; it ends when this is closed.
    socket: Mutex<Option<Arc<OwnedFd>>>,
    /// One permit for each CPU.
    turns: Semaphore,
}

impl Launcher {
    pub(super) fn new(shim_exe: PathBuf) -> Self {
        let turns = Semaphore::new(available_parallelism().map_or(1, usize::from));
        Self { shim_exe, socket: Mutex::default(), turns }
    }

    /// Runs a launch when a CPU is free for it. Hundreds of shims that start at once are no faster,
    /// and starve the host's other processes, such as the command that bans a client.
    pub(super) async fn in_turn<T>(&self, launch: impl Future<Output = T>) -> T {
        let mut launch = pin!(launch);
        let turn = self.turns.acquire().await;
        let early = timeout(TURN_MAX, &mut launch).await;
        drop(turn);
        match early {
            Ok(launched) => launched,
            Err(_) => launch.await,
        }
    }

    /// Starts a task's shim; returns when the task waits for its start, or why it cannot.
    ///
    /// * `files` - what no disk may hold.
    pub(super) async fn launch(
        &self,
        dir: &Path,
        files: &[MemoryFile],
    ) -> io::Result<Result<(), String>> {
        let (data, write) = pipe2(OFlag::O_CLOEXEC)?;
        let (read, answer) = pipe2(OFlag::O_CLOEXEC)?;
        let mut write = pipe::Sender::from_owned_fd(nonblocking(write)?)?;
        let mut read = pipe::Receiver::from_owned_fd(nonblocking(read)?)?;
        self.ask(dir, [data, answer]).await?;
        let writing = async {
            for file in files {
                write.write_all(&(file.data.len() as u64).to_le_bytes()).await?;
                write.write_all(&file.data).await?;
            }
            drop(write);
            io::Result::Ok(())
        };
        let mut said = String::new();
        // One that ends early says why itself, and better than the broken pipe.
        let (_, heard) = tokio::join!(writing, read.read_to_string(&mut said));
        heard?;
        Ok(match said.trim() {
            READY => Ok(()),
            "" => Err(ENDED.to_owned()),
            reason => Err(reason.to_owned()),
        })
    }

    async fn ask(&self, dir: &Path, descriptors: [OwnedFd; 2]) -> io::Result<()> {
        let words = [IoSlice::new(dir.as_os_str().as_bytes())];
        let numbers = descriptors.each_ref().map(AsRawFd::as_raw_fd);
        let mut is_new = false;
        loop {
            let socket = self.running(&mut is_new)?;
            match send(&socket, &words, &numbers) {
                Err(Errno::EAGAIN) => sleep(RETRY_INTERVAL).await,
                Err(Errno::EPIPE | Errno::ECONNRESET) => {
                    self.forget(&socket);
                    if is_new {
                        return Err(io::Error::other(ENDED));
                    }
                }
                sent => return Ok(sent?),
            }
        }
    }

    /// The socket of the one that runs, or of one that is started now.
    fn running(&self, is_new: &mut bool) -> io::Result<Arc<OwnedFd>> {
        let mut running = self.socket.lock();
        if let Some(socket) = &*running {
            return Ok(Arc::clone(socket));
        }
        *is_new = true;
        Ok(Arc::clone(running.insert(Arc::new(self.start()?))))
    }

    /// It has ended, unless another task has found that already.
    fn forget(&self, ended: &Arc<OwnedFd>) {
        self.socket.lock().take_if(|socket| Arc::ptr_eq(socket, ended));
    }

    fn start(&self) -> io::Result<OwnedFd> {
        let kind = (AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC);
        let (socket, theirs) = socketpair(kind.0, kind.1, None, kind.2)?;
        let mut process = Command::new(&self.shim_exe);
        process.args(["shim", "--launcher"]).env_clear();
        process.stdin(Stdio::from(theirs)).stdout(Stdio::null()).stderr(Stdio::piped());
        let process = process.spawn()?;
        tokio::spawn(async move {
            match process.wait_with_output().await {
                Ok(Output { status, .. }) if status.success() => {}
                Ok(Output { status, stderr, .. }) => {
                    let said = String::from_utf8_lossy(&stderr);
                    warn!(%status, said = said.trim(), "the task launcher exited");
                }
                Err(error) => warn!(%error, "failed to read from the task launcher"),
            }
        });
        Ok(socket)
    }
}

/// One message: a task's directory, and its streams.
fn send(socket: &OwnedFd, words: &[IoSlice<'_>], descriptors: &[RawFd]) -> nix::Result<()> {
    let message = [ControlMessage::ScmRights(descriptors)];
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    sendmsg::<()>(socket.as_raw_fd(), words, &message, flags, None).map(drop)
}

/// Of this end only: each end of a pipe has flags of its own.
fn nonblocking(end: OwnedFd) -> io::Result<OwnedFd> {
    fcntl(&end, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok(end)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_launch_waits_for_its_turn_but_not_for_launches_that_hang() {
        let launcher = Launcher::new(PathBuf::new());
        let hang = |_| Box::pin(launcher.in_turn(pending::<()>()));
        let mut hanging: Vec<_> = (0..launcher.turns.available_permits()).map(hang).collect();
        assert!(hanging.iter_mut().all(|launch| launch.now_or_never().is_none()));
        let mut next = pin!(launcher.in_turn(ready(())));
        assert!((&mut next).now_or_never().is_none());
        tokio::select! {
            _ = futures::future::join_all(hanging) => panic!("they never end"),
            launched = timeout(Duration::from_secs(30), next) => launched.unwrap(),
        }
    }
}
