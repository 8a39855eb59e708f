//! Tells the service manager that started the daemon when it serves, and when it ends.
//!
//! Source: `sd_notify(3)` of systemd: one datagram for each piece of news, to the socket that
//! `$NOTIFY_SOCKET` names.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;
use tokio::signal::unix::Signal;
use tracing::warn;

/// How long the service manager may take to tell its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);
/// How much more time the daemon asks for at once.
const EXTENSION: Duration = Duration::from_secs(60);

/// Who waits for news; nobody does where the daemon was started by hand.
pub struct ServiceManager(Option<PathBuf>);

impl ServiceManager {
    /// The one behind a socket.
    pub fn new(socket: Option<PathBuf>) -> Self {
        Self(socket)
    }

    /// The daemon serves: what was to start after it may start.
    pub fn ready(&self) {
        self.tell("READY=1");
    }

    /// The daemon begins to end.
    pub fn stopping(&self) {
        self.tell("STOPPING=1");
    }

    /// Whether the whole host is stopping: SIGTERM is the same as for a restart. Our unit says so
    /// with SIGPWR. Under another unit systemd is asked, which a busy host may answer too late.
    pub async fn shuts_down(&self, power: &mut Signal) -> bool {
        self.0.is_some()
            && tokio::select! {
                biased;
                Some(()) = power.recv() => true,
                answer = tokio::time::timeout(STATE_TIMEOUT, host_shuts_down()) => answer == Ok(true),
            }
    }

    /// Keeps the unit's stop timeout from expiring during work that has its own deadline.
    pub async fn extend_timeout_during(&self, work: impl Future<Output = ()>) {
        let mut work = std::pin::pin!(work);
        loop {
            self.tell(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
            if tokio::time::timeout(EXTENSION / 4, &mut work).await.is_ok() {
                return;
            }
        }
    }

    fn tell(&self, news: &str) {
        let Some(socket) = &self.0 else { return };
        if let Err(error) = send(socket, news) {
            warn!(socket = %socket.display(), news, %error, "failed to notify systemd");
        }
    }
}

/// Whether systemd is stopping the whole host.
pub async fn host_shuts_down() -> bool {
    let mut systemctl = Command::new("systemctl");
    let state = systemctl.arg("is-system-running").kill_on_drop(true).output().await;
    state.is_ok_and(|state| state.stdout.trim_ascii() == b"stopping")
}

fn send(socket: &Path, news: &str) -> io::Result<()> {
    // Behind an `@` is a name of Linux's abstract ones, which are in no file system.
    let address = match socket.as_os_str().as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(news.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn check(address: &SocketAddr, variable: PathBuf) {
        let systemd = UnixDatagram::bind_addr(address).unwrap();
        systemd.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let manager = ServiceManager::new(Some(variable));
        manager.ready();
        manager.stopping();
        for expected in ["READY=1", "STOPPING=1"] {
            let mut news = [0; 64];
            let length = systemd.recv(&mut news).unwrap();
            assert_eq!(str::from_utf8(&news[..length]), Ok(expected));
        }
    }

    #[test]
    fn a_service_manager_hears_that_the_daemon_serves_and_that_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        check(&SocketAddr::from_pathname(&path).unwrap(), path);
        let name = format!("shoal-notify-{}", std::process::id());
        check(&SocketAddr::from_abstract_name(&name).unwrap(), format!("@{name}").into());
    }

    #[test]
    fn a_service_manager_that_is_gone_stops_no_daemon() {
        ServiceManager::new(Some("/nonexistent/notify".into())).ready();
        ServiceManager::new(None).ready();
    }
}
