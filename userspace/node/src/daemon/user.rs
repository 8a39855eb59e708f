//! Names the user of a write, for events. The kernel or TLS identifies it, not the request.

use std::fs;
use std::time::Duration;

use shoal_api::escape;
use shoal_api::events::User;
use shoal_engine_api::Peer;
use tokio::net::unix::UCred;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::server::UdsConnectInfo;

/// The user database may be on the network.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const NAME_BYTES_MAX: usize = 128;

/// Adds the [`User`] to a request that writes.
pub async fn identify(request: &mut Request<Body>) {
    let is_write =
        ["/Create", "/Update", "/Remove"].iter().any(|it| request.uri().path().contains(it));
    let local = request.extensions().get::<UdsConnectInfo>().and_then(|it| it.peer_cred);
    let name = match local.map(Peer::Process).or_else(Peer::current).filter(|_| is_write) {
        None => return,
        Some(Peer::Certificate(subject)) => subject,
        Some(Peer::Process(process)) => {
            let name = timeout(LOOKUP_TIMEOUT, spawn_blocking(move || name_of(process))).await;
            name.ok().and_then(Result::ok).unwrap_or_else(|| process.uid().to_string())
        }
    };
    let name = escape::terminal(&name);
    request.extensions_mut().insert(User(escape::truncated(&name, NAME_BYTES_MAX).to_owned()));
}

fn name_of(process: UCred) -> String {
    let pid = process.pid().unwrap_or_default();
    let read = |file: &str| {
        String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default())
            .into_owned()
    };
    if !shares_our_pids(pid) {
        let environment = read("environ");
        let task = environment.split('\0').find_map(|it| it.strip_prefix("SHOAL_TASK_NAME="));
        return task.map_or_else(|| "container".into(), |name| format!("task:{name}"));
    }
    // The login UID survives sudo. It is -1 outside of a login session.
    let login = read("loginuid").parse().ok().filter(|uid| *uid != u32::MAX);
    let uid = login.unwrap_or_else(|| process.uid());
    nix::unistd::User::from_uid(uid.into())
        .ok()
        .flatten()
        .map_or_else(|| uid.to_string(), |it| it.name)
}

/// Whether a process has this daemon's pid namespace; one that is gone has not.
pub fn shares_our_pids(pid: i32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/pid")).ok();
    let ours = namespace("self");
    ours.is_some() && ours == namespace(&pid.to_string())
}
