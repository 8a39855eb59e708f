//! The daemon's listeners: the local unix socket and a manager's TCP port.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerPidfd;
use shoal_api::bulk::FRAME_BYTES;
use shoal_api::control_server::ControlServer;
use shoal_api::images_server::ImagesServer;
use shoal_api::local_server::LocalServer;
use shoal_api::logs_server::LogsServer;
use shoal_api::proxy_server::ProxyServer;
use shoal_api::runtime_server::RuntimeServer;
use shoal_audit::{Peer, record_calls, shares_our_pids};
use shoal_loops::{End, supervise};
use shoal_runtime::host::Runtimes;
use shoal_transport::Credentials;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::UdsConnectInfo;
use tracing::warn;

use super::images::Images;
use super::local::Local;
use super::manager_gateway::{Before, Gate};
use super::runtime_service::RuntimeService;

/// Bytes of a caller's stream that are held until they are read.
const STREAM_WINDOW: u32 = 4 * FRAME_BYTES;

/// Why a door does not open.
#[derive(Debug, thiserror::Error)]
pub enum DoorError {
    /// A daemon answers there.
    #[error("another daemon is listening at unix://{path}: stop it or set --socket")]
    SocketTaken {
        /// The socket.
        path: PathBuf,
    },
    /// Something else than a socket is there.
    #[error("{path} exists and is not a socket: remove it or set --socket")]
    NotASocket {
        /// The file.
        path: PathBuf,
    },
    /// The system refuses.
    #[error("cannot open the socket {path}: {source}")]
    Socket {
        /// The socket.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The port is taken.
    #[error("{addr} is in use by another process: stop it or set --listen-addr")]
    PortTaken {
        /// Where we wanted to listen.
        addr: SocketAddr,
    },
    /// The port cannot be had.
    #[error("cannot listen on {addr}: {source}")]
    Port {
        /// Where we wanted to listen.
        addr: SocketAddr,
        /// What the system said.
        source: std::io::Error,
    },
}

/// The local socket; removed when dropped.
pub struct LocalSocket {
    path: PathBuf,
    listener: std::os::unix::net::UnixListener,
    inode: u64,
}

impl LocalSocket {
    /// Opens the socket for root, in the place of one that a dead daemon left.
    ///
    /// # Errors
    /// A daemon answers there, or the system refuses.
    pub fn bind(path: &Path) -> Result<Self, DoorError> {
        let error = |source| DoorError::Socket { path: path.to_owned(), source };
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(error)?;
        }
        match std::fs::symlink_metadata(path) {
            Ok(there) if !std::os::unix::fs::FileTypeExt::is_socket(&there.file_type()) => {
                return Err(DoorError::NotASocket { path: path.to_owned() });
            }
            Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
                return Err(DoorError::SocketTaken { path: path.to_owned() });
            }
            Ok(_) => std::fs::remove_file(path).map_err(error)?,
            Err(missing) if missing.kind() == ErrorKind::NotFound => {}
            Err(other) => return Err(error(other)),
        }
        let listener = std::os::unix::net::UnixListener::bind(path).map_err(error)?;
        std::fs::set_permissions(path, Permissions::from_mode(0o660)).map_err(error)?;
        listener.set_nonblocking(true).map_err(error)?;
        let inode = std::fs::symlink_metadata(path).map_err(error)?.ino();
        Ok(Self { path: path.to_owned(), listener, inode })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Where callers come in.
    ///
    /// # Errors
    /// No file descriptor is free.
    pub fn listener(&self) -> std::io::Result<UnixListener> {
        self.listener.try_clone().and_then(UnixListener::from_std)
    }

    /// Answers until aborted.
    pub fn serve(&self, services: Routes) -> JoinHandle<()> {
        let listener = self.listener();
        let serving = async move {
            let served = match listener {
                Ok(listener) => {
                    let incoming = UnixListenerStream::new(listener).filter(is_from_the_host);
                    // One stream that nobody reads must leave room for the others' calls.
                    Server::builder()
                        .initial_stream_window_size(STREAM_WINDOW)
                        .initial_connection_window_size(i32::MAX.unsigned_abs())
                        .max_frame_size(FRAME_BYTES)
                        .add_routes(services)
                        .serve_with_incoming(incoming)
                        .await
                }
                Err(error) => return End::Failed(error.to_string()),
            };
            over(served)
        };
        tokio::spawn(supervise("local-socket", serving))
    }
}

/// What this host's daemon answers to those who may command it.
pub fn services(local: Local, images: Images, runtimes: Runtimes, gate: Gate) -> Routes {
    let services = Routes::new(LocalServer::new(local))
        .add_service(ImagesServer::new(images))
        .add_service(RuntimeServer::new(RuntimeService(runtimes)))
        .add_service(Before::<ControlServer<()>>::new(gate.clone()))
        .add_service(Before::<LogsServer<()>>::new(gate.clone()))
        .add_service(Before::<ProxyServer<()>>::new(gate));
    // The Engine API calls them without a connection.
    record_calls(services, |connection| {
        connection.get::<UdsConnectInfo>()?.peer_cred.map(Peer::Process)
    })
}

/// Whether a caller is a process of the host: a task of `rootfs:/` sees the socket's file, too, and
/// must not command the cluster. Tasks have a pid namespace of their own, callers have ours.
///
/// A failed accept goes on to whoever reports it.
fn is_from_the_host(accepted: &std::io::Result<UnixStream>) -> bool {
    let Ok(stream) = accepted else { return true };
    let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
    // Kernels before Linux 6.5 do not say: there the number alone counts.
    let process = getsockopt(stream, PeerPidfd).ok();
    // The caller may have ended before it was looked at, and its number be another process's.
    let is_ours = pid.is_some_and(shares_our_pids);
    if process.is_some_and(|process| !lives(&process)) {
        return false;
    }
    if !is_ours {
        warn!(?pid, "refused a connection from a task to the local socket");
    }
    is_ours
}

/// Whether a process has not ended yet.
fn lives(process: &OwnedFd) -> bool {
    let mut ended = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
    poll(&mut ended, PollTimeout::ZERO) == Ok(0)
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        // Not another's, who took our place while we were ending.
        if std::fs::symlink_metadata(&self.path).is_ok_and(|there| there.ino() == self.inode) {
            // It is stale then, which the next daemon sees too.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Takes a manager's port.
///
/// # Errors
/// It is taken, or the address is not of this machine.
pub async fn listen(addr: SocketAddr) -> Result<TcpListener, DoorError> {
    TcpListener::bind(addr).await.map_err(|source| match source.kind() {
        ErrorKind::AddrInUse => DoorError::PortTaken { addr },
        _ => DoorError::Port { addr, source },
    })
}

/// Answers managers, agents and, for as long as one call takes, strangers, until aborted.
pub fn serve(listener: TcpListener, credentials: &Credentials, routes: Routes) -> JoinHandle<()> {
    let credentials = credentials.clone();
    let routes = record_calls(routes, |connection| {
        let peer = connection.get::<shoal_transport::Peer>()?;
        Some(Peer::Node(peer.identity.as_ref().map(|it| it.node_id.clone()), peer.addr))
    });
    let serving = async move { over(shoal_transport::serve(listener, &credentials, routes).await) };
    tokio::spawn(supervise("port", serving))
}

/// A door is open until it is aborted.
fn over(served: Result<(), tonic::transport::Error>) -> End {
    let reason = served.err().map(|error| error.to_string());
    End::Failed(reason.unwrap_or_else(|| "the listener has failed".into()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_stale_socket_is_replaced_and_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/shoal.sock");
        let first = LocalSocket::bind(&path).unwrap();
        let refused = LocalSocket::bind(&path).err().map(|error| error.to_string()).unwrap();
        assert!(refused.starts_with("another daemon is listening at unix://"), "{refused}");
        drop(first);
        assert!(!path.exists(), "an orderly end removes it");
        // What a killed daemon leaves: the file without a listener.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let next = LocalSocket::bind(&path).unwrap();
        assert!(std::os::unix::net::UnixStream::connect(next.path()).is_ok());
    }

    #[test]
    fn a_file_that_is_no_socket_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("precious");
        std::fs::write(&path, "text").unwrap();
        let refused = LocalSocket::bind(&path).err().map(|error| error.to_string()).unwrap();
        assert!(refused.contains("is not a socket"), "{refused}");
        assert!(path.exists());
    }

    #[test]
    fn a_process_with_pids_of_its_own_is_no_process_of_the_host() {
        assert!(shares_our_pids(std::process::id().try_into().unwrap()));
        if !nix::unistd::geteuid().is_root() {
            println!("SKIPPED: a pid namespace needs root");
            return;
        }
        // It forks, so that its child is the first of the new namespace, and waits for it.
        let mut unshare = std::process::Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "cat"])
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let children = format!("/proc/{0}/task/{0}/children", unshare.id());
        let deadline = std::time::Instant::now() + Duration::from_secs(10);
        let inside: i32 = loop {
            let listed = std::fs::read_to_string(&children).unwrap_or_default();
            if let Some(pid) = listed.split_whitespace().next() {
                break pid.parse().unwrap();
            }
            assert!(std::time::Instant::now() < deadline, "no child of unshare appears");
            std::thread::yield_now();
        };
        let allowed = shares_our_pids(inside);
        unshare.kill().unwrap();
        unshare.wait().unwrap();
        assert!(!allowed);
    }

    #[tokio::test]
    async fn a_caller_that_ended_before_it_was_looked_at_is_not_taken_for_another_process() {
        let dir = tempfile::tempdir().unwrap();
        let socket = LocalSocket::bind(&dir.path().join("socket")).unwrap();
        let listener = UnixListener::from_std(socket.listener.try_clone().unwrap()).unwrap();
        let mut caller = std::process::Command::new("curl")
            .args(["--silent", "--max-time", "60", "http://localhost/", "--unix-socket"])
            .arg(socket.path())
            .spawn()
            .unwrap();
        let accepted = listener.accept().await.map(|(stream, _)| stream);
        assert!(is_from_the_host(&accepted));
        let process = getsockopt(accepted.as_ref().unwrap(), PeerPidfd);
        caller.kill().unwrap();
        caller.wait().unwrap();
        assert!(!is_from_the_host(&accepted));
        match process {
            Ok(process) => assert!(!lives(&process)),
            Err(error) => println!("SKIPPED: this kernel names no caller's process: {error}"),
        }
    }

    #[tokio::test]
    async fn a_taken_port_says_so() {
        let taken = listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let addr = taken.local_addr().unwrap();
        let refused = listen(addr).await.unwrap_err().to_string();
        assert_eq!(
            refused,
            format!("{addr} is in use by another process: stop it or set --listen-addr")
        );
    }
}
