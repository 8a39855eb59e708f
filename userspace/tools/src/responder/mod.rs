//! `shoal responder`: a small, fast server that says who answered whom.
//!
//! `GET /` gives `{"task":…,"node":…,"client":…}`, `GET /bytes/N` gives N bytes, and `POST /bytes`
//! takes what comes and says how many bytes it was. Over UDP every datagram is answered with the
//! JSON, and with spaces behind it up to the question's length. It is what demos, tests and
//! benchmarks publish, and runs as pid 1 of a task, so it must take SIGTERM itself. The answer of a
//! connection is written once, when it is accepted: a request then costs one shared pointer.
//!
//! Told to stop, it goes on as a server in a rolling update should: every connection gets one more
//! answer, with `Connection: close`, and the process ends with the last of them. Closing a
//! connection that is idle would race with the request that its client may be sending.

mod datagrams;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::json;
use shoal_docker_model::human::parse_duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

/// Flags of `shoal responder`.
#[derive(clap::Args)]
pub struct Args {
    /// Port to listen on.
    #[arg(long, default_value_t = 80)]
    port: u16,
    /// Address to listen on [default: all IPv4 and IPv6 addresses]
    #[arg(long)]
    address: Option<IpAddr>,
    /// Also respond to UDP datagrams.
    #[arg(long)]
    udp: bool,
    /// On shutdown, how long to wait for the next request on open connections. Set it longer than
    /// clients idle, and shorter than the service's stop grace period.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_duration)]
    linger: Duration,
    /// Exit after this time.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    exit_after: Option<Duration>,
}

/// Connections that may wait to be accepted: a benchmark opens thousands at once.
const BACKLOG: u32 = 4_096;

/// How long to wait for a descriptor when there is none left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// How often a stopping server looks whether it has connections left.
const LINGER_POLL: Duration = Duration::from_millis(20);

/// What `/bytes/N` is cut from.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Who answers.
#[derive(Clone)]
struct Identity {
    task: String,
    node: String,
}

/// Serves until SIGTERM or SIGINT.
///
/// # Errors
/// The port cannot be had.
pub fn main(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let address = SocketAddr::new(args.address.unwrap_or_else(everywhere), args.port);
        let identity = Identity::from_environment();
        let listener =
            listen(address).with_context(|| format!("cannot listen on {address}/tcp"))?;
        if args.udp {
            let identity = identity.clone();
            datagrams::serve(address, move |client| identity.answer(client))
                .with_context(|| format!("cannot listen on {address}/udp"))?;
        }
        let stop = async move { terminate.recv().await.unwrap_or_default() };
        tokio::select! {
            _ = tokio::spawn(serve_until(stop, listener, identity, args.linger)) => {}
            // Of a user at a terminal, who wants it to end now.
            _ = interrupt.recv() => {}
            () = tokio::time::sleep(args.exit_after.unwrap_or(Duration::MAX)) => {}
        }
        // At once: connections that are left would keep the runtime busy.
        process::exit(0)
    })
}

/// The open connections, each of which holds a clone, and whether they are to close.
#[derive(Clone, Default)]
struct Open(Arc<AtomicBool>);

impl Open {
    /// Lets every connection end with its next answer, and waits for that, `linger` at most.
    async fn closed(&self, listener: &TcpListener, linger: Duration) {
        self.0.store(true, Ordering::Relaxed);
        let told = tokio::time::Instant::now();
        let has_clients = || Arc::strong_count(&self.0) > 1 || has_backlog(listener);
        while has_clients() && told.elapsed() < linger {
            tokio::time::sleep(LINGER_POLL).await;
        }
    }

    fn is_closing(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Identity {
    fn from_environment() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let host = || nix::unistd::gethostname().ok()?.into_string().ok();
        Self {
            task: variable("SHOAL_TASK_NAME").or_else(host).unwrap_or_default(),
            node: variable("SHOAL_NODE_NAME").unwrap_or_default(),
        }
    }

    /// The answer to `client`.
    fn answer(&self, client: SocketAddr) -> Bytes {
        let client = SocketAddr::new(client.ip().to_canonical(), client.port()).to_string();
        let answer = json!({ "task": self.task, "node": self.node, "client": client });
        Bytes::from(format!("{answer}\n"))
    }
}

/// All addresses: those of IPv4 alone where the kernel has no IPv6.
fn everywhere() -> IpAddr {
    match TcpSocket::new_v6().and_then(|socket| socket.bind((Ipv6Addr::UNSPECIFIED, 0).into())) {
        Ok(()) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Whether connections wait to be accepted. Their clients take them for open, so they count.
fn has_backlog(listener: &TcpListener) -> bool {
    poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
}

/// Serves until the connections have ended after `stop`.
async fn serve_until(
    stop: impl Future<Output = ()>,
    listener: TcpListener,
    identity: Identity,
    linger: Duration,
) {
    let open = Open::default();
    let stopped = async {
        stop.await;
        open.closed(&listener, linger).await;
    };
    // In one task, so that a connection is always either in the backlog or counted.
    tokio::select! {
        () = accept(&listener, identity, &open) => {}
        () = stopped => {}
    }
}

async fn accept(listener: &TcpListener, identity: Identity, open: &Open) {
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                tokio::spawn(serve(stream, identity.answer(client), open.clone()));
            }
            // Out of descriptors: those that are open go on, and their end makes room.
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Serves one connection; its end, also an early one, is the client's affair.
async fn serve(stream: TcpStream, answer: Bytes, open: Open) {
    // A small answer must not wait for the acknowledgement of the one before it.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request: Request<Incoming>| {
        let (answer, open) = (answer.clone(), open.clone());
        async move {
            let mut response =
                if request.method() == Method::POST && request.uri().path() == "/bytes" {
                    respond_with(
                        StatusCode::OK,
                        Payload::Once(count(request.into_body()).await),
                        "text/plain",
                    )
                } else {
                    respond(&request, &answer)
                };
            if open.is_closing() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });
    // Not with `pipeline_flush`, with which hyper buffers a whole body of any size.
    let connection =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    let _ = connection.await;
}

/// Reads a body to its end, and says how long it was.
async fn count(mut body: Incoming) -> Bytes {
    let mut bytes = 0;
    while let Some(Ok(frame)) = body.frame().await {
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
    Bytes::from(format!("{bytes}\n"))
}

fn respond(request: &Request<Incoming>, answer: &Bytes) -> Response<Payload> {
    let path = request.uri().path();
    let bytes = path.strip_prefix("/bytes/").and_then(|count| count.parse().ok());
    let (status, payload, kind) = match (request.method(), path, bytes) {
        (&(Method::GET | Method::HEAD), "/", _) => {
            (StatusCode::OK, Payload::Once(answer.clone()), "application/json")
        }
        (&(Method::GET | Method::HEAD), _, Some(count)) => {
            (StatusCode::OK, Payload::Zeros(count), "application/octet-stream")
        }
        (&(Method::GET | Method::HEAD), ..) => {
            (StatusCode::NOT_FOUND, Payload::Once(Bytes::from_static(b"not found\n")), "text/plain")
        }
        _ => {
            let text = Bytes::from_static(b"method not allowed\n");
            (StatusCode::METHOD_NOT_ALLOWED, Payload::Once(text), "text/plain")
        }
    };
    respond_with(status, payload, kind)
}

fn respond_with(status: StatusCode, payload: Payload, kind: &'static str) -> Response<Payload> {
    let mut response = Response::new(payload);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// A body that allocates nothing.
enum Payload {
    /// A shared text.
    Once(Bytes),
    /// So many zeros.
    Zeros(u64),
}

impl Body for Payload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let data = match &mut *self {
            Self::Once(text) => std::mem::take(text),
            Self::Zeros(left) => {
                let chunk = usize::try_from(*left).unwrap_or(usize::MAX).min(ZEROS.len());
                *left -= chunk as u64;
                Bytes::from_static(&ZEROS[..chunk])
            }
        };
        Poll::Ready((!data.is_empty()).then(|| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(match self {
            Self::Once(text) => text.len() as u64,
            Self::Zeros(left) => *left,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn identity() -> Identity {
        Identity { task: "web.1".into(), node: "n1".into() }
    }

    #[test]
    fn the_answer_names_task_node_and_client() {
        let client = "[::ffff:10.88.0.100]:4321".parse().unwrap();
        assert_eq!(
            identity().answer(client),
            "{\"client\":\"10.88.0.100:4321\",\"node\":\"n1\",\"task\":\"web.1\"}\n"
        );
    }

    #[tokio::test]
    async fn zeros_are_as_many_as_asked_for() {
        for count in [0, 1, 65_536, 200_001] {
            let body = Payload::Zeros(count).collect().await.unwrap().to_bytes();
            assert_eq!(body.len() as u64, count);
        }
    }

    #[tokio::test]
    async fn a_connection_is_kept_until_the_client_says_close() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve_until(std::future::pending(), listener, identity(), Duration::MAX));
        let mut stream = TcpStream::connect(address).await.unwrap();
        let requests = "GET / HTTP/1.1\r\nHost: x\r\n\r\n\
                        GET /bytes/3 HTTP/1.1\r\nHost: x\r\n\r\n\
                        POST /bytes HTTP/1.1\r\nHost: x\r\nContent-Length: 7\r\n\r\nseventy\
                        GET /nope HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        stream.write_all(requests.as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        let answers = text.split("HTTP/1.1 ").skip(1);
        let codes: Vec<_> = answers.filter_map(|answer| answer.lines().next()).collect();
        assert_eq!(codes, ["200 OK", "200 OK", "200 OK", "404 Not Found"]);
        assert!(text.contains("\r\n\r\n7\n"), "{text}");
        assert!(text.contains(&format!("\"client\":\"{}\"", stream.local_addr().unwrap())));
    }

    #[tokio::test]
    async fn a_stopping_server_answers_each_connection_once_more_and_closes_it() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let (tell, told) = tokio::sync::oneshot::channel();
        let stop = async { told.await.unwrap() };
        let closed = tokio::spawn(serve_until(stop, listener, identity(), Duration::MAX));
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut buffer = [0; 1_024];
        let length = stream.read(&mut buffer).await.unwrap();
        assert!(!String::from_utf8_lossy(&buffer[..length]).contains("connection: close"));
        tell.send(()).unwrap();
        stream.write_all(request).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        assert!(text.contains("200 OK") && text.contains("connection: close"), "{text}");
        closed.await.unwrap();
    }

    #[tokio::test]
    async fn a_stopping_server_answers_connections_that_it_has_not_accepted_yet() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        serve_until(async {}, listener, identity(), Duration::MAX).await;
        let mut buffer = [0; 1_024];
        let length = stream.try_read(&mut buffer).unwrap();
        assert!(buffer[..length].starts_with(b"HTTP/1.1 200 OK"));
    }
}
