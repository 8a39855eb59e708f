//! Who makes a call. The kernel or TLS identifies the caller, not the request.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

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
pub(crate) struct Caller {
    pub(crate) user: String,
    /// The program or the address that the call came from.
    pub(crate) client: Option<String>,
}

tokio::task_local!(static PEER: Peer);

impl Peer {
    /// Attributes all calls that a future makes within the daemon to this peer.
    pub async fn scope<F: Future>(self, future: F) -> F::Output {
        PEER.scope(self, future).await
    }

    /// The peer whose request this Tokio task is serving.
    #[must_use]
    pub fn current() -> Self {
        PEER.try_with(Clone::clone).unwrap_or_default()
    }

    pub(crate) async fn identify(self) -> Caller {
        let (user, client) = match self {
            Self::Process(process) => {
                let found = timeout(LOOKUP_TIMEOUT, spawn_blocking(move || examine(process))).await;
                found.ok().and_then(Result::ok).unwrap_or_else(|| (process.uid().to_string(), None))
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
        Caller { user, client }
    }
}

/// A process's user, and its program with its pid.
fn examine(process: UCred) -> (String, Option<String>) {
    let pid = process.pid().unwrap_or_default();
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default())
            .into_owned()
    };
    let (is_ours, program) = (shares_our_pids(pid), read("comm"));
    let client = Some(format!("{}[{pid}]", program.trim_end()));
    // Of a process that has ended, only the UID is known.
    if !is_ours && fs::exists(format!("/proc/{pid}/ns/pid")).is_ok_and(|it| it) {
        let environment = read("environ");
        let task = environment.split('\0').find_map(|it| it.strip_prefix("SHOAL_TASK_NAME="));
        return (task.map_or_else(|| "container".into(), |name| format!("task:{name}")), client);
    }
    // The login UID survives sudo. It is -1 outside of a login session.
    let login = read("loginuid").parse().ok().filter(|uid| *uid != u32::MAX);
    let uid = login.unwrap_or_else(|| process.uid());
    let user = nix::unistd::User::from_uid(uid.into()).ok().flatten();
    (user.map_or_else(|| uid.to_string(), |it| it.name), client)
}

/// Whether a process has this daemon's pid namespace; one that is gone has not.
#[must_use]
pub fn shares_our_pids(pid: i32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/pid")).ok();
    let ours = namespace("self");
    ours.is_some() && ours == namespace(&pid.to_string())
}
