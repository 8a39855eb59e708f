//! A task's DNS sockets, and how they pass from one name server to the next.
//!
//! Whoever serves a task also listens on [`SOCKET`] in its directory. **Releases speak this
//! protocol to each other**, so its two requests must keep their meaning: [`SHARE`] and [`STOP`].
//! The sockets are never closed in between, so a query waits in them and is not refused.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use shoal_routing::NAME_SERVER_PORT;
use shoal_shim::read_with_descriptors;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{self, UnixStream};
use tokio::time::{sleep, timeout};

use super::channel::send_descriptors;

/// In the task's directory, which only root can enter.
const SOCKET: &str = "dns.sock";
/// Asks for the [`Sockets`]. They come in the order of their fields, with one byte.
const SHARE: u8 = b'?';
/// Tells the server to finish the queries that it has read, and to close the sockets.
const STOP: u8 = b'.';
/// How long a server may take to share.
const SHARE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two tries to accept: the reason, such as too many open files, lasts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a task's name server listens on.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) handover: UnixListener,
}

impl Sockets {
    /// The sockets of the server that answers the task, with a connection to it for [`stop`]; or
    /// new ones.
    ///
    /// # Errors
    /// That server does not respond, or the task listens on [`NAME_SERVER_PORT`] of all its
    /// addresses, which no protocol has.
    pub(super) async fn open(
        dir: &Path,
        netns: &OwnedFd,
        ip: Ipv4Addr,
    ) -> io::Result<(Self, Option<OwnedFd>)> {
        use io::ErrorKind::{ConnectionRefused, NotFound};
        let mut server = match connect(dir).await {
            Ok(server) => server,
            Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => {
                return Ok((Self::bind(dir, netns, ip)?, None));
            }
            Err(error) => return Err(error),
        };
        server.write_u8(SHARE).await?;
        let receive = || Ok(read_with_descriptors(server.as_fd(), &mut [0])?.1);
        let shared = timeout(SHARE_TIMEOUT, server.async_io(Interest::READABLE, receive)).await??;
        Ok((Self::of(&mut shared.into_iter())?, Some(server.into_std()?.into())))
    }

    /// The inverse of [`descriptors`](Self::descriptors).
    pub(super) fn of(descriptors: &mut impl Iterator<Item = OwnedFd>) -> io::Result<Self> {
        let mut next = || descriptors.next().ok_or_else(|| io::Error::other("a socket is missing"));
        Ok(Self { udp: next()?.into(), tcp: next()?.into(), handover: next()?.into() })
    }

    pub(super) fn descriptors(&self) -> [RawFd; 3] {
        [self.udp.as_raw_fd(), self.tcp.as_raw_fd(), self.handover.as_raw_fd()]
    }

    /// The task's loopback must be up and lead questions here: port 53 stays free for the task.
    fn bind(dir: &Path, netns: &OwnedFd, ip: Ipv4Addr) -> io::Result<Self> {
        let address = (ip, NAME_SERVER_PORT);
        let (udp, tcp) = shoal_shim::netns::inside(netns, || {
            Ok((UdpSocket::bind(address)?, TcpListener::bind(address)?))
        })?;
        // There is one only after a crash.
        let _ = fs::remove_file(dir.join(SOCKET));
        let handover = UnixListener::bind(short_path(&File::open(dir)?))?;
        Ok(Self { udp, tcp, handover })
    }
}

/// Shares the sockets with whoever asks, until it is told to stop. It serves one connection at a
/// time, so that it takes no request that is meant for its successor.
pub(super) async fn share_until_stopped(listener: net::UnixListener, descriptors: [RawFd; 3]) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        loop {
            match stream.read_u8().await {
                Ok(SHARE) if send_descriptors(&stream, &[SHARE], &descriptors).await.is_ok() => {}
                Ok(STOP) => return,
                // A daemon that ends before its own server runs leaves the task to this one.
                _ => break,
            }
        }
    }
}

/// Stops the server at the other end, for the task of this connection.
pub(super) fn stop(server: &OwnedFd) {
    // It may have stopped already.
    let _ = nix::unistd::write(server, &[STOP]);
}

/// Stops whichever server answers the task with this directory.
pub async fn release(dir: &Path) {
    if let Ok(mut server) = connect(dir).await {
        // It may have seen the task's end itself.
        let _ = server.write_u8(STOP).await;
    }
}

async fn connect(dir: &Path) -> io::Result<UnixStream> {
    let dir = File::open(dir)?;
    UnixStream::connect(short_path(&dir)).await
}

/// A socket's path may have only 107 bytes.
fn short_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())
}
