//! Detects a name server that hangs: its runtime sends a heartbeat on the channel to its daemon.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, send};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
/// Intervals without a heartbeat after which a server hangs. Clients wait for 5 s by default.
const MISSED_MAX: u32 = 4;
/// The same before the first heartbeat: the binary may have to be read from a slow disk.
const MISSED_AT_START_MAX: u32 = 60;

/// Sends heartbeats until the daemon has closed the channel.
pub(super) async fn beat(daemon: UnixStream) {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    // A daemon that is paused does not read.
    while matches!(send(daemon.as_raw_fd(), &[0], flags), Ok(_) | Err(Errno::EAGAIN)) {
        sleep(INTERVAL).await;
    }
}

/// Waits until the server hangs or has closed the channel.
///
/// It counts intervals and not time, so a pause of the daemon or the whole host counts only once.
pub(super) async fn failure(mut server: impl AsyncRead + Unpin) -> io::Error {
    let mut left = MISSED_AT_START_MAX;
    while left > 0 {
        match timeout(INTERVAL, server.read_u8()).await {
            Ok(Ok(_)) => left = MISSED_MAX,
            Ok(Err(_)) => return io::Error::other("its heartbeat connection was closed"),
            Err(_) => left -= 1,
        }
    }
    io::Error::new(io::ErrorKind::TimedOut, "it has stopped sending heartbeats")
}
