//! The Engine API sockets of tasks that mount `/var/run/docker.sock`.
//!
//! They need no setting, and lie in the state directory. Only a process that has the socket itself
//! mounted is served: a monitoring agent that mounts the host's `/` sees the file, too.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::unistd::{Gid, chown};
use shoal_engine_api::{Access, Enter, serve_tasks};
use shoal_loops::supervise;
use shoal_runtime::api_socket::Socket;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tracing::{info, warn};

/// One of them, open.
pub struct TaskSocket {
    path: PathBuf,
    listener: UnixListener,
    access: Access,
}

impl TaskSocket {
    /// Opens it in the place of the last daemon's.
    ///
    /// * `group` - may use it, besides root. Any user may use [`Socket::ReadOnly`].
    pub fn bind(state_dir: &Path, socket: Socket, group: Option<Gid>) -> anyhow::Result<Self> {
        let path = socket.path(&state_dir.canonicalize()?);
        let (access, mode) = match socket {
            Socket::Full => (Access::Full, 0o660),
            Socket::ReadOnly => (Access::ReadOnly, 0o666),
            Socket::Implied => (Access::ReadOnly, 0o660),
        };
        let bound = listen(&path).and_then(|listener| {
            std::fs::set_permissions(&path, Permissions::from_mode(mode))?;
            chown(&path, None, group)?;
            Ok(listener)
        });
        let listener =
            bound.with_context(|| format!("cannot open the socket {}", path.display()))?;
        remount(path.clone());
        Ok(Self { path, listener, access })
    }

    /// Answers until aborted.
    pub fn serve(self, services: Routes, engine: PathBuf, enter: Enter) -> JoinHandle<()> {
        let Self { path, listener, access } = self;
        let task_of = move |client: &UnixStream| {
            let pid = client.peer_cred().ok().and_then(|peer| peer.pid());
            let admitted = pid.is_some_and(|pid| shoal_shim::has_mounted(pid, &path));
            if !admitted {
                warn!(?pid, "refused an Engine API client that has not mounted docker.sock");
                return None;
            }
            // All processes of a task share its mount namespace.
            Some(std::fs::metadata(format!("/proc/{}/ns/mnt", pid?)).ok()?.ino())
        };
        let backend = (services, engine, enter);
        let serving = async move { match serve_tasks(listener, backend, access, task_of).await {} };
        tokio::spawn(supervise("engine-api-tasks", serving))
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // A socket's address holds 108 bytes, a path more: the directory goes in by descriptor.
    let dir = File::open(dir)?;
    UnixListener::bind(Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name))
}

/// Gives a new socket to the tasks that have the last daemon's, in the background.
pub fn remount(socket: PathBuf) {
    std::thread::spawn(move || {
        let outcomes = shoal_shim::remount_socket(&socket).unwrap_or_else(|it| vec![(0, Err(it))]);
        let socket = socket.display();
        for (pid, outcome) in outcomes {
            match outcome {
                Ok(()) => info!(pid, %socket, "remounted the API socket in a running task"),
                Err(error) => {
                    warn!(pid, %socket, %error, "a task has lost the API socket: restart the task");
                }
            }
        }
    });
}
