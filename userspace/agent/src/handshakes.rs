//! TCP handshakes that are under way when a task is to stop.
//!
//! A server closes its listening socket at the stop signal, however gracefully it shuts down. The
//! kernel then resets every connection whose last ACK is still on its way: those of one round trip.

use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

use crate::host::sock_diag::SockDiag;

/// How long a stop is delayed at most: a port scan never completes its handshakes.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Also the time that the server has to accept the last connection.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for those that have begun by now. Later ones, as to a host-mode port, may never end.
pub(crate) async fn completed(netns: OwnedFd) -> io::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    let wait = move || {
        let socket = SockDiag::open(&netns)?;
        let begun = socket.half_open()?;
        let mut is_waiting = !begun.is_empty();
        while is_waiting && Instant::now() < deadline {
            is_waiting = !socket.half_open()?.is_disjoint(&begun);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    };
    spawn_blocking(wait).await.map_err(io::Error::other)?
}
