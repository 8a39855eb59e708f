//! Who makes a call. The kernel or TLS identifies the caller, not the request.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join};
use shoal_api::escape;
use tokio::net::unix::UCred;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The user database may be on the network.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const NAME_BYTES_MAX: usize = 128;

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub enum Peer {
    /// A process on a Unix socket.
    Process(UCred),
    /// A client of the Engine API over TLS, with its certificate's subject.
    Certificate(String, SocketAddr),
    /// A client of the managers' port, with its node's id if it has a certificate.
    Node(Option<String>, SocketAddr),
    /// A user of a manager, as that manager has named it.
    Relayed(String),
    /// The connection does not say.
    #[default]
    Unknown,
}

/// A peer in words.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) user: String,
    /// The program or the address that the call came from.
    pub(crate) client: Option<String>,
    /// Whether it has come to the managers' port, as anybody can.
    pub(crate) is_at_port: bool,
}

/// The connection of the Engine API that a request has come by. Its peer is identified once.
#[derive(Clone)]
pub struct Origin {
    pub(crate) caller: Shared<BoxFuture<'static, Caller>>,
    /// Whether it is a tunnel from a manager.
    pub is_relayed: bool,
}

tokio::task_local!(static ORIGIN: Origin);

impl Origin {
    fn of(peer: Peer) -> Self {
        let is_relayed = matches!(peer, Peer::Relayed(_));
        Self { caller: peer.identify().boxed().shared(), is_relayed }
    }

    /// That of the request which this Tokio task is serving.
    #[must_use]
    pub fn current() -> Self {
        ORIGIN.try_with(Clone::clone).unwrap_or_else(|_| Self::of(Peer::Unknown))
    }

    /// Attributes all calls that a future makes within the daemon to it.
    pub async fn scope<F: Future>(self, future: F) -> F::Output {
        ORIGIN.scope(self, future).await
    }
}

impl Peer {
    /// Serves this peer's connection, and attributes all its calls to it. No request waits for the
    /// lookup: the server would drop one whose client has finished sending meanwhile.
    pub async fn scope<F: Future>(self, connection: F) -> F::Output {
        let origin = Origin::of(self);
        join(origin.caller.clone(), origin.scope(connection)).await.1
    }

    pub(crate) async fn identify(self) -> Caller {
        let is_at_port = matches!(self, Self::Node(..));
        let (user, client) = match self {
            Self::Process(process) => {
                let found = timeout(LOOKUP_TIMEOUT, spawn_blocking(move || examine(process))).await;
                found.ok().and_then(Result::ok).unwrap_or_else(|| (only_uid(process), None))
            }
            Self::Certificate(subject, address) => (subject, Some(address.to_string())),
            Self::Node(Some(id), address) => (format!("node:{id}"), Some(address.to_string())),
            Self::Node(None, address) => {
                (format!("host:{}", address.ip().to_canonical()), Some(address.to_string()))
            }
            Self::Relayed(user) if !user.is_empty() => (user, None),
            Self::Relayed(_) | Self::Unknown => ("unknown".to_owned(), None),
        };
        let user = escape::truncated(&escape::terminal(&user), NAME_BYTES_MAX).to_owned();
        Caller { user, client, is_at_port }
    }
}

/// The name of a process of which nothing else is known. It may be the host's or a task's.
fn only_uid(process: UCred) -> String {
    format!("uid:{}", process.uid())
}

/// A process's user, and its program with its pid.
fn examine(process: UCred) -> (String, Option<String>) {
    let pid = process.pid().unwrap_or_default();
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default())
            .into_owned()
    };
    let user = if shares_our_pids(pid) {
        // The login UID survives sudo. It is -1 outside of a login session.
        let login = read("loginuid").parse().ok().filter(|uid| *uid != u32::MAX);
        let uid = login.unwrap_or_else(|| process.uid());
        let user = nix::unistd::User::from_uid(uid.into()).ok().flatten();
        user.map_or_else(|| uid.to_string(), |it| it.name)
    } else {
        let environment = read("environ");
        let task = environment.split('\0').find_map(|it| it.strip_prefix("SHOAL_TASK_NAME="));
        task.map_or_else(|| "container".into(), |name| format!("task:{name}"))
    };
    let client = format!("{}[{pid}]", read("comm").trim_end());
    let has_ended = fs::read_link(format!("/proc/{pid}/ns/pid")).is_err();
    if has_ended { (only_uid(process), None) } else { (user, Some(client)) }
}

/// Whether a process has this daemon's pid namespace; one that is gone has not.
#[must_use]
pub fn shares_our_pids(pid: i32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/pid")).ok();
    let ours = namespace("self");
    ours.is_some() && ours == namespace(&pid.to_string())
}
