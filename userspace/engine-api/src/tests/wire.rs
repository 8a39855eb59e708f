//! Clients that send what is no good, half of it, or read nothing: they hear why, and others notice
//! nothing.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use shoal_api::{LogMessage, SubscribeLogsResponse};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

use super::cluster::manager;
use super::fake::{Fake, enter};
use crate::body::BODY_MAX;
use crate::server;

/// A server on a socket; it ends with this value.
struct Server {
    dir: TempDir,
    serving: JoinHandle<()>,
}

impl Server {
    async fn start() -> Self {
        Self::of(manager()).await
    }

    async fn of(fake: Fake) -> Self {
        Self::for_clients(4_096, fake).await
    }

    async fn for_clients(clients_max: usize, fake: Fake) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("socket")).unwrap();
        let services = fake.services();
        let serving = tokio::spawn(async move {
            let _: std::convert::Infallible =
                server::serve_at_most(clients_max, listener, services, None, enter()).await;
        });
        Self { dir, serving }
    }

    async fn connect(&self) -> UnixStream {
        UnixStream::connect(self.dir.path().join("socket")).await.unwrap()
    }

    /// Sends bytes and gives all that comes until the server closes.
    async fn talk(&self, request: &[u8]) -> String {
        let mut stream = self.connect().await;
        // The server may have answered and closed before it has read all.
        let _ = stream.write_all(request).await;
        let mut answer = Vec::new();
        let _ =
            tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut answer)).await;
        String::from_utf8_lossy(&answer).into_owned()
    }

    async fn must_answer(&self) {
        let answer =
            self.talk(b"GET /services HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
        assert!(
            answer.starts_with("HTTP/1.1 200") && answer.contains("\"Name\":\"web\""),
            "{answer}"
        );
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn post(body: &str, kind: &str, length: usize) -> Vec<u8> {
    format!(
        "POST /services/create HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: {kind}\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

#[tokio::test]
async fn what_is_no_good_is_refused_with_a_reason() {
    let server = Server::start().await;
    let check = async |request: Vec<u8>, status: &str, part: &str| {
        let answer = server.talk(&request).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(part),
            "{answer}"
        );
    };
    let json = "application/json";
    check(post("{\"Name\":", json, 8), "400", "invalid JSON: EOF").await;
    check(post("[]", json, 2), "400", "expected an object").await;
    check(post("{} {}", json, 5), "400", "unexpected content after JSON").await;
    check(post("{}", "text/plain", 2), "400", "unsupported Content-Type header (text/plain)").await;
    let large = " ".repeat(BODY_MAX + 1);
    check(post(&large, json, large.len()), "413", "request body too large").await;
    let deep = "[".repeat(100_000);
    check(post(&deep, json, deep.len()), "400", "recursion limit").await;
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 20, " ".repeat(1 << 20));
    let mut chunked =
        b"POST /services/create HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
            .to_vec();
    (0..5).for_each(|_| chunked.extend_from_slice(chunk.as_bytes()));
    chunked.extend_from_slice(b"0\r\n\r\n");
    check(chunked, "413", "request body too large").await;
    check(b"nonsense\r\n\r\n".to_vec(), "400", "").await;
    server.must_answer().await;
}

#[tokio::test]
async fn a_client_that_sends_the_body_later_hears_the_refusal_and_asks_on() {
    let server = Server::start().await;
    let mut stream = server.connect().await;
    for _ in 0..3 {
        let head = b"POST /nowhere HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n";
        stream.write_all(head).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"{\"message\":\"page not found\"}\n") {
            assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "it is closed");
        }
        stream.write_all(&[b'x'; 100_000]).await.unwrap();
    }
}

#[tokio::test]
async fn idle_and_half_sent_requests_hold_up_nobody() {
    let server = Server::start().await;
    let mut held = Vec::new();
    for number in 0..300 {
        let mut stream = server.connect().await;
        let begun: &[u8] = match number % 3 {
            0 => b"",
            1 => b"GET /services HT",
            _ => b"POST /services/create HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{",
        };
        stream.write_all(begun).await.unwrap();
        held.push(stream);
    }
    // Asks for much and reads nothing of it.
    let deaf = server.connect().await;
    for _ in 0..1_000 {
        let asked = deaf.try_write(b"GET /services HTTP/1.1\r\nHost: x\r\n\r\n");
        if asked.is_err() {
            break;
        }
    }
    server.must_answer().await;
}

#[tokio::test]
async fn where_all_places_are_taken_idle_clients_make_room() {
    let server = Server::for_clients(8, manager()).await;
    let mut idle = Vec::new();
    for _ in 0..20 {
        let mut stream = server.connect().await;
        stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let answer = tokio::time::timeout(Duration::from_secs(10), stream.read_u8()).await;
        assert_eq!(answer.unwrap().unwrap(), b'H');
        idle.push(stream);
        // Those that never ask hold nobody up, either.
        idle.push(server.connect().await);
    }
}

#[tokio::test]
async fn clients_that_stop_in_the_middle_of_large_bodies_hold_up_others_for_a_while_only() {
    let server = Server::start().await;
    let half = "x".repeat(70_000);
    let mut held = Vec::new();
    for _ in 0..16 {
        let mut stream = server.connect().await;
        let head = "POST /containers/x/exec HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n";
        stream.write_all(format!("{head}{half}").as_bytes()).await.unwrap();
        held.push(stream);
    }
    let large = format!("{{\"Name\":{half:?}}}");
    let answer = server.talk(&post(&large, "application/json", large.len())).await;
    assert!(answer.starts_with("HTTP/1.1 ") && !answer.contains("timed out"), "{answer}");
}

#[tokio::test]
async fn who_follows_output_and_does_not_read_it_leaves_room_for_others() {
    let line = LogMessage { data: vec![b'x'; 100_000], ..LogMessage::default() };
    let piece = SubscribeLogsResponse { messages: vec![line], warning: String::new() };
    let fake = manager();
    fake.streams("Logs/Subscribe", &vec![piece; 50]);
    let server = Server::of(fake).await;
    let mut deaf = Vec::new();
    for _ in 0..10 {
        let mut stream = server.connect().await;
        let asked = b"GET /services/web/logs?stdout=1&follow=1 HTTP/1.1\r\nHost: x\r\n\r\n";
        stream.write_all(asked).await.unwrap();
        stream.read_u8().await.unwrap();
        deaf.push(stream);
        server.must_answer().await;
    }
}

#[tokio::test]
async fn a_fault_of_the_daemon_is_an_answer_and_no_end() {
    let faulty = Router::new().fallback(async || -> String { panic!("on purpose") });
    let response = server::answer(faulty, Request::new(Body::empty())).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    let said = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(said, "{\"message\":\"the Shoal daemon failed; see its log\"}\n");
}
