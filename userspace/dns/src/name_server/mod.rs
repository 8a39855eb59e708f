//! The daemon's side of the name server, a process that answers all tasks of the node and outlives
//! the daemon.
//!
//! The daemon opens each task's sockets and passes them on, with the names. It keeps a copy, so
//! that queries wait while it replaces a server that has crashed or hangs. Each daemon starts
//! its own server, which takes the tasks over from the former one (`handover.rs`) and so upgrades
//! it.

mod channel;
mod former;
mod handover;
mod process;
mod watchdog;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{fstat, stat};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_loops::{Backoff, End, supervise};
use shoal_routing::Names;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::WriteHalf;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{Level, debug, warn};

use self::channel::{Scope, Update};
pub use self::former::VERB;
use self::handover::Sockets;
pub use self::handover::release;
pub use self::process::main;
use crate::resolver::{TaskSockets, addresses};

/// First and longest delay before a server is started again. Clients wait for 5 s by default.
const RESTART: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(2));
/// Ten times a task's. Not the maximum, because a task that floods its log or the name server
/// spends this share too.
const SHIMS_WEIGHT: &str = "1000";

/// How the server is started.
#[derive(Debug, Default)]
pub struct Options {
    /// Binary that has the subcommand [`VERB`].
    pub program: PathBuf,
    /// Where the server runs, so that stopping the daemon's unit leaves it alone.
    pub cgroup: Option<PathBuf>,
}

/// A handle to the loop that keeps a server running while tasks need one.
#[derive(Clone, Debug)]
pub struct NameServer {
    tasks: watch::Sender<Tasks>,
    tasks_dir: PathBuf,
}

/// A task that this daemon keeps served. Dropping it does not stop the answers: [`release`] does.
#[derive(Debug)]
pub struct Registration {
    tasks: watch::Sender<Tasks>,
    key: u64,
}

/// By [`Scope::key`].
type Tasks = BTreeMap<u64, Arc<Entry>>;

#[derive(Clone, Debug)]
struct Entry {
    scope: Scope,
    sockets: Arc<Sockets>,
    process: Option<Arc<OwnedFd>>,
    /// A connection to the server that had the sockets before.
    predecessor: Option<Arc<OwnedFd>>,
    /// These are in the task's network namespace, for the servers of `--dns`.
    upstream: Arc<[OwnedFd]>,
}

impl NameServer {
    /// Starts the loop, which starts a server once a task is registered.
    #[must_use]
    pub fn start(options: Options, tasks_dir: PathBuf, names: watch::Receiver<Names>) -> Self {
        let (tasks, registered) = watch::channel(Tasks::new());
        let running = keep_running(options, tasks_dir.clone(), registered, names);
        tokio::spawn(supervise("name-server", running));
        Self { tasks, tasks_dir }
    }

    /// Has a task's queries answered.
    ///
    /// * `pid` - its first process, or 0 if that is not known.
    ///
    /// # Errors
    /// The task's sockets can neither be opened nor taken over from an earlier server.
    pub async fn register(
        &self,
        task: &shoal_api::Task,
        netns: &OwnedFd,
        pid: u32,
    ) -> io::Result<Registration> {
        static KEYS: AtomicU64 = AtomicU64::new(0);
        let ip = crate::resolver::address(task.engine_networks());
        let opened = Sockets::open(&self.tasks_dir.join(&task.id), netns, ip).await;
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            // That frees the port for the caller's next try.
            let tasks_dir = self.tasks_dir.clone();
            spawn_blocking(move || former::kill(&tasks_dir)).await??;
        }
        let (sockets, predecessor) = opened?;
        let process = process_in(netns, pid);
        let key = KEYS.fetch_add(1, Ordering::Relaxed);
        let dns = crate::resolver::settings(task).cloned().unwrap_or_default();
        let upstream = connect_inside(netns, &dns.nameservers)?;
        let scope = Scope {
            key,
            networks: crate::resolver::overlays(task),
            stack: task.stack().to_owned(),
            servers: dns.nameservers,
            search: dns.search,
            upstream_sockets: upstream.len().try_into().expect("a task has few servers"),
            has_process: process.is_some(),
            is_routed: task.engine_networks() == shoal_api::EngineNetworks::Routed,
        };
        let (process, predecessor) = (process.map(Arc::new), predecessor.map(Arc::new));
        let entry = Entry { scope, sockets: Arc::new(sockets), process, predecessor, upstream };
        self.tasks.send_modify(|tasks| drop(tasks.insert(key, Arc::new(entry))));
        Ok(Registration { tasks: self.tasks.clone(), key })
    }

    /// Stops the answers to a task that has ended, whichever daemon registered it.
    pub async fn release(&self, task_id: &str) {
        release(&self.tasks_dir.join(task_id)).await;
    }
}

impl Registration {
    /// Answers for the networks with these VNIs from now on.
    pub fn set_networks(&self, networks: Vec<u32>) {
        self.tasks.send_modify(|tasks| {
            if let Some(entry) = tasks.get_mut(&self.key) {
                Arc::make_mut(entry).scope.networks = networks;
            }
        });
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.tasks.send_modify(|tasks| drop(tasks.remove(&self.key)));
    }
}

/// Keeps busy tasks from starving the name server: its `nice` value counts only within its cgroup.
pub fn raise_weight(shims: &Path) {
    // It exists only while the `cpu` controller is enabled.
    let file = shims.join("cpu.weight");
    if file.exists()
        && let Err(error) = std::fs::write(&file, SHIMS_WEIGHT)
    {
        warn!(file = %file.display(), %error, "failed to raise the DNS server's CPU weight; busy tasks may delay DNS responses");
    }
}

/// Opens the sockets for each server that the task has a route to.
fn connect_inside(netns: &OwnedFd, servers: &[String]) -> io::Result<Arc<[OwnedFd]>> {
    if servers.is_empty() {
        return Ok(Arc::default());
    }
    let open = |server| TaskSockets::open(server).ok();
    let open_all = || Ok(addresses(servers).into_iter().filter_map(open).flatten().collect());
    shoal_shim::netns::inside(netns, open_all)
}

/// A pidfd, unless the number has passed to a process outside the task: its exit would end the
/// task's answers.
fn process_in(netns: &OwnedFd, pid: u32) -> Option<OwnedFd> {
    let process = pidfd(pid).ok()?;
    let found = stat(format!("/proc/{pid}/ns/net")).ok()?;
    (found.st_ino == fstat(netns).ok()?.st_ino).then_some(process)
}

fn pidfd(pid: u32) -> io::Result<OwnedFd> {
    let pid = pid.try_into().ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

async fn keep_running(
    options: Options,
    tasks_dir: PathBuf,
    mut tasks: watch::Receiver<Tasks>,
    mut names: watch::Receiver<Names>,
) -> End {
    let mut backoff = Backoff::new(RESTART.0, RESTART.1);
    while tasks.wait_for(|tasks| !tasks.is_empty()).await.is_ok() {
        let begun = Instant::now();
        if let Err(error) = run(&options, &tasks_dir, &mut tasks, &mut names).await {
            warn!(%error, "the DNS server has failed; restarting it");
            if begun.elapsed() > RESTART.1 {
                backoff.reset();
            }
            sleep(backoff.next_delay()).await;
        }
    }
    End::Told
}

/// Runs one server, until it fails or no task is registered.
async fn run(
    options: &Options,
    tasks_dir: &Path,
    tasks: &mut watch::Receiver<Tasks>,
    names: &mut watch::Receiver<Names>,
) -> io::Result<()> {
    let (mut channel, process) = spawn(options, tasks_dir).await?;
    let (heartbeats, updates) = channel.split();
    let served = tokio::select! {
        fed = feed(updates, tasks, names) => fed,
        error = watchdog::failure(heartbeats) => Err(error),
    };
    if served.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        // If it woke up, it would answer with old records.
        pidfd_send_signal(process, Signal::KILL)?;
    }
    served
}

/// Starts a server, and returns the channel to it and its pidfd.
async fn spawn(options: &Options, tasks_dir: &Path) -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    let is_verbose = tracing::enabled!(target: "shoal_dns::resolver", Level::DEBUG);
    let mut command = Command::new(&options.program);
    command.arg0("shoal").args([VERB, if is_verbose { "warn,shoal_dns=debug" } else { "warn" }]);
    // A later daemon finds the server by it, if the server hangs.
    command.arg(tasks_dir);
    command.env_clear().current_dir("/");
    command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::piped());
    let server = command.spawn()?;
    let pid = server.id().unwrap_or_default();
    // Opened before the child can be reaped, so that the pid is still its own.
    let process = pidfd(pid);
    tokio::spawn(relay_log(server));
    if let Some(cgroup) = options.cgroup.as_ref().filter(|cgroup| cgroup.exists())
        && let Err(error) = tokio::fs::write(cgroup.join("cgroup.procs"), pid.to_string()).await
    {
        warn!(%error, "the DNS server stays in the daemon's cgroup");
    }
    if let Some(cgroup) = &options.cgroup {
        raise_weight(cgroup);
    }
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, process?))
}

/// The server has no log of its own: it must not hold the daemon's output open.
async fn relay_log(mut server: Child) {
    if let Some(log) = server.stderr.take() {
        let mut lines = BufReader::new(log).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match line.strip_prefix("DEBUG ") {
                Some(line) => debug!(target: "shoal_dns::resolver", "DNS server: {line}"),
                None => warn!("DNS server: {}", line.trim()),
            }
        }
    }
    if let Ok(status) = server.wait().await
        && !status.success()
    {
        warn!(%status, "the DNS server has exited");
    }
}

/// Keeps a new server up to date, until no task is registered.
async fn feed(
    mut server: WriteHalf<'_>,
    tasks: &mut watch::Receiver<Tasks>,
    names: &mut watch::Receiver<Names>,
) -> io::Result<()> {
    let (mut told, mut served) = (Names::default(), Tasks::new());
    loop {
        // In this order, the names are at least as new as the tasks.
        let registered = tasks.borrow_and_update().clone();
        let known = names.borrow_and_update().clone();
        if registered.is_empty() {
            return Ok(());
        }
        let changes = known.changes_since(&told);
        if !changes.is_empty() {
            channel::send(&mut server, &Update { names: changes, task: None }, &[]).await?;
        }
        told = known;
        served.retain(|key, _| registered.contains_key(key));
        for (key, entry) in registered {
            let descriptors = match served.get(&key) {
                Some(old) if old.scope.networks == entry.scope.networks => continue,
                Some(_) => Vec::new(),
                // Until a manager is reached, the former server may know more than this daemon.
                None if entry.predecessor.is_some() && !told.covers(&entry.scope.networks) => {
                    continue;
                }
                None => {
                    let more = entry
                        .process
                        .iter()
                        .chain(&entry.predecessor)
                        .map(|it| &**it)
                        .chain(&*entry.upstream);
                    let sockets = entry.sockets.descriptors().into_iter();
                    sockets.chain(more.map(AsRawFd::as_raw_fd)).collect()
                }
            };
            let update = Update { names: Vec::new(), task: Some(entry.scope.clone()) };
            channel::send(&mut server, &update, &descriptors).await?;
            served.insert(key, entry);
        }
        tokio::select! {
            changed = tasks.changed() => if changed.is_err() {
                return Ok(());
            },
            Ok(()) = names.changed() => {}
        }
    }
}
