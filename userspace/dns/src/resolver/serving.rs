//! The sockets of a task's name server: what comes by them, and how much of it at once.
//!
//! A task can send whatever it likes, so everything that it could pile up has a limit: the
//! questions that wait for others, the connections, and how long each may take. What needs nobody
//! else is answered before the next question is read: a flood keeps one thread busy and no other
//! task waiting.
//!
//! The listeners of `hickory-server` (0.26) are not used, because they have none of these limits:
//! they start a task for every datagram and every connection, however many there are. They also
//! answer the questions of a connection one after the other.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hickory_server::net::xfer::Protocol;
use shoal_loops::{End, supervise};
use tokio::io::AsyncWriteExt as _;
use tokio::net;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::state::Resolver;
use super::wire::QUERY_MAX;
use super::wire::{read, write};

/// Bytes that are kept of a question: enough to tell that it is too long.
const KEPT_MAX: usize = QUERY_MAX + 1;
/// TCP connections at once. More wait in the kernel until one of these ends.
pub(super) const CONNECTIONS_MAX: usize = 64;
/// Questions of one connection that wait for their answers; more are read later.
const AT_ONCE: usize = 32;
/// A connection whose next question or answer takes longer is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries where the kernel gives nothing: its reason, such as too many open files,
/// lasts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// One task's datagrams are answered for this long before those of others get the thread.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// How long a server that finishes goes on with its connections and forwarded questions. A search
/// through several domains can take that long.
const FINISH_TIMEOUT: Duration = Duration::from_secs(15);

/// A name server that answers until it is dropped.
pub(crate) struct Serving {
    loops: JoinSet<()>,
    /// The loops read their sockets until this is dropped.
    reading: watch::Sender<()>,
}

impl Serving {
    pub(crate) fn start(
        resolver: Arc<Resolver>,
        udp: UdpSocket,
        tcp: TcpListener,
    ) -> io::Result<Self> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let (udp, tcp) = (net::UdpSocket::from_std(udp)?, net::TcpListener::from_std(tcp)?);
        let reading = watch::Sender::new(());
        let (udp_end, tcp_end) = (reading.subscribe(), reading.subscribe());
        let mut loops = JoinSet::new();
        loops.spawn(supervise("names-by-udp", datagrams(udp, Arc::clone(&resolver), udp_end)));
        loops.spawn(supervise("names-by-tcp", connections(tcp, resolver, tcp_end)));
        Ok(Self { loops, reading })
    }

    /// Answers what it has begun. New questions stay in the sockets, for whoever else has them.
    pub(crate) async fn finish(self) {
        drop(self.reading);
        let _late = timeout(FINISH_TIMEOUT, self.loops.join_all()).await;
    }
}

async fn datagrams(
    socket: net::UdpSocket,
    resolver: Arc<Resolver>,
    mut end: watch::Receiver<()>,
) -> End {
    let socket = Arc::new(socket);
    let mut waiting = JoinSet::new();
    let mut buffer = vec![0; KEPT_MAX];
    let (mut end, mut busy) = (pin!(end.changed()), Duration::ZERO);
    loop {
        while waiting.try_join_next().is_some() {}
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            _ = &mut end => break,
        };
        let (length, client) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "failed to receive a task's DNS query");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        let began = Instant::now();
        let (resolver, question) = (Arc::clone(&resolver), buffer[..length].to_vec());
        let mut answer = Box::pin(async move { resolver.respond(&question, Protocol::Udp).await });
        // A question at which this panics is a task's own trouble.
        let at_once = catch_unwind(AssertUnwindSafe(|| answer.as_mut().now_or_never()));
        let Ok(at_once) = at_once else { continue };
        if let Some(answer) = at_once {
            send(&socket, client, answer).await;
        } else {
            let socket = Arc::clone(&socket);
            waiting.spawn(async move { send(&socket, client, answer.await).await });
        }
        // A flood never lets this task wait, and others are on its thread. Each yield wakes another
        // thread, which costs more than a query does.
        busy += began.elapsed();
        if busy >= TIME_SLICE {
            busy = Duration::ZERO;
            yield_now().await;
        }
    }
    while waiting.join_next().await.is_some() {}
    End::Told
}

async fn send(socket: &net::UdpSocket, client: SocketAddr, answer: Option<Vec<u8>>) {
    if let Some(answer) = answer
        && let Err(error) = socket.send_to(&answer, client).await
    {
        tracing::debug!(%error, "failed to send a DNS response to a task");
    }
}

async fn connections(
    listener: net::TcpListener,
    resolver: Arc<Resolver>,
    mut end: watch::Receiver<()>,
) -> End {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= CONNECTIONS_MAX {
            open.join_next().await;
        }
        let accepted = tokio::select! {
            biased;
            _ = end.changed() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let (resolver, stop) = (Arc::clone(&resolver), end.clone());
                open.spawn(async move {
                    if let Err(error) = converse(stream, &resolver, stop).await {
                        tracing::debug!(%error, "a task's DNS connection closed");
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "failed to accept a task's DNS connection");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
    drop(listener);
    while open.join_next().await.is_some() {}
    End::Told
}

/// Answers until the client goes or takes too long, or the server stops. An answer waits for no
/// other: one slow name holds up nobody (RFC 7766, section 6.2.1.1).
async fn converse(
    stream: net::TcpStream,
    resolver: &Resolver,
    mut stop: watch::Receiver<()>,
) -> io::Result<()> {
    let (from, mut to) = stream.into_split();
    let mut reading = Box::pin(next(from));
    let (mut answers, mut end) = (FuturesUnordered::new(), None);
    let (mut has_asked, mut is_reading) = (false, true);
    while is_reading || !answers.is_empty() {
        tokio::select! {
            // A client may not retry if a new connection closes without any response.
            _ = stop.changed(), if is_reading && has_asked => is_reading = false,
            (from, question) = &mut reading, if is_reading && answers.len() < AT_ONCE => {
                (has_asked, is_reading) = (true, question.is_ok());
                match question {
                    Ok(question) => {
                        let answer = async move { resolver.respond(&question, Protocol::Tcp).await };
                        answers.push(answer);
                        reading.set(next(from));
                    }
                    Err(error) => end = Some(error),
                }
            }
            Some(answer) = answers.next() => match answer {
                Some(answer) => timeout(IDLE_TIMEOUT, write(&mut to, &answer)).await??,
                None => return Ok(()),
            },
        }
    }
    if let Some(error) = end {
        return Err(error);
    }
    // Closing with unread queries would reset the connection and discard unsent responses.
    to.shutdown().await?;
    loop {
        let (from, question) = (&mut reading).await;
        question?;
        reading.set(next(from));
    }
}

/// The next question, and what it was read from.
async fn next(mut from: OwnedReadHalf) -> (OwnedReadHalf, io::Result<Vec<u8>>) {
    let question = timeout(IDLE_TIMEOUT, read(&mut from, KEPT_MAX)).await;
    (from, question.unwrap_or_else(|late| Err(late.into())))
}
