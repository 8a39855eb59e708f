//! The process `shoal name-server`: it answers the tasks that its daemon hands to it.
//!
//! It serves a task until the task's first process exits, or until it is told to stop. It exits
//! when it serves none and its daemon has closed the channel, so nobody has to clean up after it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};

use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgid, setgroups, setsid, setuid};
use shoal_routing::Names;
use shoal_shim::priority;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::handover::{self, Sockets};
use super::{channel, watchdog};
use crate::resolver::serving::Serving;
use crate::resolver::{Forwarder, Resolver, TaskSockets, addresses};

/// The user and group `nobody`.
const NOBODY: u32 = 65_534;
/// A task's flood of datagrams keeps one thread busy.
const THREADS: usize = 4;

/// Runs the name server, whose standard input is the channel from its daemon. Must be called
/// before the process has a second thread or has opened a file.
///
/// # Errors
/// It cannot start, or cannot take a task. A daemon that still runs starts another.
pub fn main() -> io::Result<()> {
    // It outlives the daemon, and must not keep what that inherited open.
    shoal_shim::close_inherited()?;
    setsid()?;
    prctl::set_name(c"shoal-dns")?;
    // The inherited priority does not count for a new session.
    priority::give_up();
    priority::raise();
    if let Err(error) = drop_privileges() {
        tracing::warn!(%error, "failed to drop root privileges");
    }
    if File::open("/etc/resolv.conf").is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
    {
        tracing::warn!("external names do not resolve: make /etc/resolv.conf readable for all");
    }
    let daemon = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
    runtime.spawn(async {
        shoal_loops::failed().await;
        std::process::exit(1)
    });
    runtime.spawn(watchdog::beat(daemon.try_clone()?));
    let mut tasks = {
        let _inside = runtime.enter();
        follow(&daemon)?
    };
    runtime.block_on(async { while tasks.join_next().await.is_some() {} });
    Ok(())
}

/// It parses what tasks send, and gets every descriptor that would need a privilege.
fn drop_privileges() -> nix::Result<()> {
    prctl::set_no_new_privs()?;
    setgroups(&[])?;
    setgid(Gid::from_raw(NOBODY))?;
    setuid(Uid::from_raw(NOBODY))?;
    // Other processes of that user must not attach to this one.
    prctl::set_dumpable(false)
}

/// Does what the daemon says until it closes the channel. Returns the tasks that are served then.
fn follow(daemon: &UnixStream) -> io::Result<JoinSet<()>> {
    let names = watch::Sender::new(Names::default());
    let mut resolvers = BTreeMap::<u64, Weak<Resolver>>::new();
    let mut tasks = JoinSet::new();
    loop {
        let (update, mut descriptors) = match channel::receive(daemon) {
            Ok(received) => received,
            Err(error) if matches!(error.kind(), UnexpectedEof | ConnectionReset) => {
                return Ok(tasks);
            }
            Err(error) => return Err(error),
        };
        while tasks.try_join_next().is_some() {}
        // Queries use the old names meanwhile.
        let mut changed = names.borrow().clone();
        for change in &update.names {
            changed.change(change);
        }
        names.send_replace(changed);
        let Some(scope) = update.task else { continue };
        if descriptors.is_empty() {
            if let Some(resolver) = resolvers.get(&scope.key).and_then(Weak::upgrade) {
                resolver.set_networks(scope.networks);
            }
            continue;
        }
        let sockets = descriptors.split_off(descriptors.len() - scope.upstream_sockets as usize);
        let mut sockets = sockets.into_iter();
        let pairs = std::iter::from_fn(|| Some([sockets.next()?, sockets.next()?]));
        let sockets = pairs.map(TaskSockets::new).collect::<io::Result<_>>()?;
        let forwarder = Forwarder::new(&addresses(&scope.servers), sockets, scope.search);
        let mut resolver = Resolver::new(scope.networks, names.subscribe(), forwarder);
        resolver.is_routed = scope.is_routed;
        let resolver = Arc::new(resolver.in_stack(&scope.stack));
        resolvers.retain(|_, resolver| resolver.strong_count() > 0);
        resolvers.insert(scope.key, Arc::downgrade(&resolver));
        tasks.spawn(serve(resolver, descriptors, scope.has_process)?);
    }
}

/// Begins to answer a task. The future ends when that is over.
///
/// * `descriptors` - the sockets, the task's process if it has one, and its former server if any.
fn serve(
    resolver: Arc<Resolver>,
    descriptors: Vec<OwnedFd>,
    has_process: bool,
) -> io::Result<impl Future<Output = ()>> {
    let mut descriptors = descriptors.into_iter();
    let sockets = Sockets::of(&mut descriptors)?;
    let process = if has_process { descriptors.next() } else { None };
    #[expect(deprecated, reason = "it is sound for an `OwnedFd`, and its successor is unsafe")]
    let process = process.map(|it| AsyncFd::with_interest(it, Interest::READABLE)).transpose()?;
    // They stay open for as long as `serving` reads them.
    let shared = sockets.descriptors();
    sockets.handover.set_nonblocking(true)?;
    let listener = UnixListener::from_std(sockets.handover)?;
    let serving = Serving::start(resolver, sockets.udp, sockets.tcp)?;
    if let Some(predecessor) = descriptors.next() {
        handover::stop(&predecessor);
    }
    Ok(async move {
        tokio::select! {
            () = handover::share_until_stopped(listener, shared) => serving.finish().await,
            // The sockets would keep its network namespace.
            () = exited(process) => {}
        }
    })
}

async fn exited(process: Option<AsyncFd<OwnedFd>>) {
    match process {
        Some(process) => drop(process.readable().await),
        None => std::future::pending().await,
    }
}
