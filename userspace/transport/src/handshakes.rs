//! The TLS handshakes of a port, bounded in number and time, and counted per source address.
//!
//! Each is a task of its own, so a slow or silent client holds up nobody, and the oldest makes room
//! for a new one. Who is let in, and what becomes of a connection, is the caller's to decide.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, io};

use nix::sys::socket::{setsockopt, sockopt};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::handshake_limit::{Full, Limiter, Limits, Slot};

/// A handshake takes two round trips: who needs longer than this is not trying.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Handshakes under way: what they hold in memory stays under some tens of megabytes, and a
/// cluster's nodes that all come back at once get through in a few rounds.
const HANDSHAKES: Limits = Limits {
    slots: 256,
    per_source: 128,
    // Two round trips over a long way.
    silent: Duration::from_millis(250),
    // All places' handshakes on a slow CPU.
    heard: Duration::from_secs(2),
};
/// Connections taken in a row, before those have a turn to say their first words: whoever does not
/// then is silent.
const ROW: usize = 16;
/// After an error of `accept`, such as too many open files: time for something to be closed.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A peer that has vanished is noticed after this long in seconds, and three probes more.
const KEEPALIVE_S: u32 = 15;

/// A client's address, and how its handshake ended.
pub type Handshake = (SocketAddr, Result<TlsStream<TcpStream>, HandshakeError>);

/// Gives the configuration that holds now.
type Configure = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// Why a handshake came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The client was refused, or went away.
    #[error(transparent)]
    Failed(#[from] io::Error),
    /// It took too long.
    #[error("the handshake timed out")]
    Timeout,
    /// It was the oldest when room was short.
    #[error("the handshake was dropped: too many pending handshakes")]
    Displaced,
}

/// A port, as an endless stream of finished handshakes. Dropping it closes the port.
pub struct Handshakes {
    listener: TcpListener,
    configure: Configure,
    running: JoinSet<Handshake>,
    limiter: Arc<Limiter>,
    /// Accepted, and waiting for a place.
    next: Option<(TcpStream, SocketAddr)>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Handshakes {
    /// * `configure` - is asked for each handshake, so certificates may change.
    pub fn new(
        listener: TcpListener,
        configure: impl Fn() -> Arc<ServerConfig> + Send + Sync + 'static,
    ) -> Self {
        let (configure, limiter) = (Arc::new(configure), Limiter::new(HANDSHAKES));
        Self { listener, configure, running: JoinSet::new(), limiter, next: None, pause: None }
    }

    /// The port that is served.
    ///
    /// # Errors
    /// What the system says.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Takes connections as long as there are some and there is room.
    fn poll_door(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        for _ in 0..ROW {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let (tcp, addr) = match self.next.take() {
                Some(next) => next,
                None => match ready!(self.listener.poll_accept(cx)) {
                    Ok(next) => next,
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection");
                        self.pause = Some(Box::pin(sleep(ACCEPT_RETRY_INTERVAL)));
                        continue;
                    }
                },
            };
            match self.limiter.enter(addr.ip(), Instant::now()) {
                Ok(slot) => {
                    let handshake = handshake(tcp, Arc::clone(&self.configure), slot);
                    self.running.spawn(async move { (addr, handshake.await) });
                }
                Err(Full::Source) => {
                    tracing::debug!(%addr, "too many pending handshakes");
                }
                Err(Full::Total(wait)) => {
                    self.next = Some((tcp, addr));
                    self.pause = Some(Box::pin(sleep(wait)));
                }
            }
        }
        // There may be more.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl fmt::Debug for Handshakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handshakes").field(&self.listener).finish()
    }
}

impl futures::Stream for Handshakes {
    type Item = Handshake;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Handshake>> {
        loop {
            // Not over as long as there is a port.
            let _ = self.poll_door(cx);
            let Poll::Ready(Some(done)) = self.running.poll_join_next(cx) else {
                return Poll::Pending;
            };
            if self.next.is_some() {
                // A place is free.
                self.pause = None;
            }
            if let Ok(done) = done {
                return Poll::Ready(Some(done));
            }
        }
    }
}

async fn handshake(
    tcp: TcpStream,
    configure: Configure,
    slot: Slot,
) -> Result<TlsStream<TcpStream>, HandshakeError> {
    tune(&tcp)?;
    let Slot { permit, out } = slot;
    let handshake = timeout(HANDSHAKE_TIMEOUT, async {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        permit.heard();
        // The others' first words come before this one's mathematics.
        tokio::task::yield_now().await;
        hello.into_stream(configure()).await
    });
    tokio::select! {
        done = handshake => Ok(done.map_err(|_| HandshakeError::Timeout)??),
        _ = out => Err(HandshakeError::Displaced),
    }
}

/// Small messages go at once, and a peer that has vanished is noticed.
fn tune(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    setsockopt(tcp, sockopt::KeepAlive, &true)?;
    setsockopt(tcp, sockopt::TcpKeepIdle, &KEEPALIVE_S)?;
    setsockopt(tcp, sockopt::TcpKeepInterval, &KEEPALIVE_S)?;
    setsockopt(tcp, sockopt::TcpKeepCount, &3)?;
    Ok(())
}
