//! The socket at which clients of the Docker Engine API are answered, where somebody asked for one.
//!
//! Unlike the local socket it answers tasks, too, if they are given it: Portainer and the like run
//! as services. What they ask goes to the same services as what the command line asks.

mod remote;
mod task_sockets;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, bail, ensure};
use nix::unistd::{Gid, Group, chown};
use shoal_agent::TunnelHandler;
use shoal_config::Config;
use shoal_engine_api::{ForOthers, ForTls};
use shoal_loops::{End, supervise};
use shoal_runtime::api_socket::Socket;
use shoal_shim::exec::{Exec, Streams};
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tracing::info;

use self::remote::Remote;
use self::task_sockets::TaskSocket;
use super::sockets::{DoorError, LocalSocket};

/// The open socket.
pub struct EngineApi {
    socket: LocalSocket,
    /// The host's engine's.
    engine: PathBuf,
    /// For other machines.
    remote: Option<Remote>,
}

/// The same while it answers; it ends with this value.
pub struct Serving {
    _socket: LocalSocket,
    serving: Vec<JoinHandle<()>>,
}

impl EngineApi {
    /// Opens the socket for root and one group. `None` where nobody asked for one.
    ///
    /// # Errors
    /// Somebody answers there, there is no such group, or the system refuses.
    pub fn bind(config: &Config) -> anyhow::Result<Option<Self>> {
        let Some(path) = &config.api_socket else {
            ensure!(config.api_addr.is_none(), "--api-addr requires --api-socket");
            return Ok(None);
        };
        // Daemons look for an engine there, and would find themselves.
        ensure!(
            whole(path) != whole(&config.docker_socket),
            "--api-socket and --docker-socket are both {}: use different paths",
            path.display()
        );
        let group = config.api_group.as_deref().map(group).transpose()?;
        let socket = match LocalSocket::bind(path) {
            Err(DoorError::SocketTaken { path }) => {
                bail!(
                    "another process listens at unix://{}: set another --api-socket",
                    path.display()
                )
            }
            Err(DoorError::NotASocket { path }) => bail!(
                "{} exists and is not a socket: remove it or set another --api-socket",
                path.display()
            ),
            bound => bound?,
        };
        if let Some(group) = group {
            chown(path, None, Some(group)).with_context(|| shown("assign a group", path))?;
        }
        task_sockets::remount(path.clone());
        let engine = config.docker_socket.clone();
        let remote = config.api_addr.map(|addr| Remote::bind(addr, &config.api_tls));
        Ok(Some(Self { socket, engine, remote: remote.transpose()? }))
    }

    /// Answers clients.
    ///
    /// * `services` - the daemon's own.
    pub fn serve(self, services: Routes) -> Serving {
        let listener = self.socket.listener();
        let engine = self.engine;
        let api = || ForTls::new(services.clone(), engine.clone(), Arc::new(enter));
        let remote = self.remote.map(|remote| supervise("engine-api-remote", remote.serve(api())));
        info!(socket = %self.socket.path().display(), "serving the Docker Engine API");
        let serving = async move {
            match listener {
                Ok(listener) => {
                    match shoal_engine_api::serve(listener, services, Some(engine), Arc::new(enter))
                        .await {}
                }
                Err(error) => End::Failed(error.to_string()),
            }
        };
        let serving = std::iter::once(tokio::spawn(supervise("engine-api", serving)));
        let serving = serving.chain(remote.map(tokio::spawn)).collect();
        Serving { _socket: self.socket, serving }
    }
}

/// The sockets of tasks that mount `/var/run/docker.sock`.
pub struct ForTasks {
    sockets: [TaskSocket; 3],
    engine: PathBuf,
}

impl ForTasks {
    /// Opens them. Their group is `api_group`, or `docker`, which stack files give their tasks.
    ///
    /// # Errors
    /// The system refuses.
    pub fn bind(config: &Config) -> anyhow::Result<Self> {
        let group = group(config.api_group.as_deref().unwrap_or("docker")).ok();
        let bind = |socket| TaskSocket::bind(&config.state_dir, socket, group);
        let sockets = [bind(Socket::Full)?, bind(Socket::ReadOnly)?, bind(Socket::Implied)?];
        Ok(Self { sockets, engine: config.docker_socket.clone() })
    }

    /// Answers until aborted.
    pub fn serve(self, services: &Routes) -> [JoinHandle<()>; 3] {
        self.sockets.map(|it| it.serve(services.clone(), self.engine.clone(), Arc::new(enter)))
    }
}

/// Answers users who speak to this node through the managers.
pub struct Answers {
    engine: PathBuf,
    /// They come after the membership that needs the answers.
    begun: Arc<OnceLock<ForOthers>>,
}

impl Answers {
    /// Does not answer yet.
    pub fn new(config: &Config) -> Self {
        Self { engine: config.docker_socket.clone(), begun: Arc::default() }
    }

    /// For the agent.
    pub fn answer(&self) -> TunnelHandler {
        let begun = self.begun.clone();
        TunnelHandler::new(move |user| match begun.get() {
            Some(answers) => answers.clone().answer(user),
            None => Box::pin(async {}),
        })
    }

    /// Answers from now on.
    ///
    /// * `services` - the daemon's own.
    pub fn begin(self, services: Routes) {
        // Nobody else begins.
        let _ = self.begun.set(ForOthers::new(services, self.engine, Arc::new(enter)));
    }
}

/// The process that runs a client's command in a task.
fn enter(wish: &shoal_engine_api::Exec) -> Command {
    let stdin = wish.stdin;
    let exec = Exec {
        argv: wish.argv.clone(),
        env: wish.env.clone(),
        dir: wish.dir.clone(),
        user: wish.user.clone(),
        streams: if wish.terminal { Streams::Terminal { stdin } } else { Streams::Pipes { stdin } },
    };
    exec.command(Path::new("/proc/self/exe"), Path::new(&wish.task_dir))
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.serving.iter().for_each(JoinHandle::abort);
    }
}

fn shown(what: &str, path: &Path) -> String {
    format!("cannot {what} to the socket {}", path.display())
}

/// The path without links: `/var/run` is one to `/run`. The socket itself need not be there.
fn whole(path: &Path) -> PathBuf {
    let directory = path.parent().and_then(|directory| directory.canonicalize().ok());
    match (directory, path.file_name()) {
        (Some(directory), Some(name)) => directory.join(name),
        _ => path.to_owned(),
    }
}

/// A group by its name or number.
fn group(word: &str) -> anyhow::Result<Gid> {
    if let Ok(number) = word.parse() {
        return Ok(Gid::from_raw(number));
    }
    let found = Group::from_name(word).with_context(|| format!("cannot look up group {word}"))?;
    Ok(found.with_context(|| format!("there is no group {word:?}: set another --api-group"))?.gid)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;
    use shoal_config::{Environment, Flags, load};

    /// With an engine's socket in the directory, at `engine.sock`.
    fn bind(dir: &Path, name: Option<&str>, group: &str) -> anyhow::Result<Option<EngineApi>> {
        let flags = Flags {
            api_socket: name.map(|name| dir.join(name)),
            api_group: Some(group.to_owned()),
            docker_socket: Some(dir.join("engine.sock")),
            ..Flags::default()
        };
        // No file of this machine has a say.
        let file = tempfile::NamedTempFile::new()?;
        EngineApi::bind(&load(flags, None, Some(file.path()), &Environment(&|_| None))?)
    }

    #[test]
    fn root_and_one_group_may_open_it() {
        let dir = tempfile::tempdir().unwrap();
        let gid = nix::unistd::getegid().as_raw();
        let bound = bind(dir.path(), Some("api.sock"), &gid.to_string()).unwrap().unwrap();
        let there = std::fs::metadata(bound.socket.path()).unwrap();
        assert_eq!((there.permissions().mode() & 0o777, there.gid()), (0o660, gid));
        let refused =
            |group: &str| bind(dir.path(), Some("api.sock"), group).err().unwrap().to_string();
        assert!(refused("0").contains("set another --api-socket"), "{}", refused("0"));
        let unknown = "there is no group \"no such group\": set another --api-group";
        assert_eq!(refused("no such group"), unknown);
    }

    #[test]
    fn the_socket_of_the_hosts_engine_is_not_taken() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path(), dir.path().join("link")).unwrap();
        for name in ["engine.sock", "link/engine.sock"] {
            let refused = bind(dir.path(), Some(name), "0").err().unwrap().to_string();
            assert!(refused.contains("--api-socket and --docker-socket are both"), "{refused}");
        }
    }

    #[test]
    fn without_a_setting_there_is_none() {
        let dir = tempfile::tempdir().unwrap();
        assert!(bind(dir.path(), None, "0").unwrap().is_none());
    }
}
