//! Workers that lie or never finish: they cost a manager little, and draw no command to themselves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, future};
use http_body_util::BodyExt as _;
use serde_json::Value;
use shoal_api::proxy_server::{Proxy, ProxyServer};
use shoal_api::{FindResponse, ProxyPiece, SubscribeLogsResponse, Task, TaskState};
use tonic::{Status, Streaming};

use super::cluster::{manager, task};
use super::fake::enter;
use crate::daemon::Daemon;
use crate::{routes, server};

const PONG: &str = "HTTP/1.1 200 OK\r\nApi-Version: 1.44\r\nContent-Length: 0\r\n\r\n";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\nApi-Version: 1.44\r\nTransfer-Encoding: chunked\r\n\r\n";

/// The bytes that a worker sends for a request line.
type Reply = BoxStream<'static, String>;

/// All workers, behind the managers' proxy.
#[derive(Clone)]
struct Workers {
    reply: fn(&str) -> Reply,
    /// `NODE METHOD PATH` of each request but the pings.
    requests: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl Proxy for Workers {
    type OpenStream = BoxStream<'static, Result<ProxyPiece, Status>>;

    async fn open(
        &self,
        request: tonic::Request<Streaming<ProxyPiece>>,
    ) -> Result<tonic::Response<Self::OpenStream>, Status> {
        let mut pieces = request.into_inner();
        let node_id = pieces.message().await?.unwrap().node_id;
        let Self { reply, requests } = self.clone();
        let lines = pieces.filter_map(|piece| {
            let text = String::from_utf8(piece.unwrap_or_default().data.into()).unwrap();
            future::ready(text.split_once(" HTTP/1.1").map(|(line, _)| line.to_owned()))
        });
        let replies = lines.flat_map(move |line| {
            if !line.ends_with("/_ping") {
                requests.lock().unwrap().push(format!("{node_id} {line}"));
            }
            reply(&line)
        });
        let piece = |text: String| Ok(ProxyPiece { data: text.into(), ..ProxyPiece::default() });
        Ok(tonic::Response::new(replies.map(piece).boxed()))
    }
}

/// A manager's Engine API, whose tasks all run on workers.
struct Manager {
    router: Router,
    workers: Workers,
}

impl Manager {
    fn new(tasks: Vec<Task>, reply: fn(&str) -> Reply) -> Self {
        let fake = manager();
        let objects = tasks.into_iter().map(Into::into).collect();
        fake.answers("Control/Find", FindResponse { objects });
        fake.refuses("Local/FindTask", Status::not_found("no such task"));
        let workers = Workers { reply, requests: Arc::default() };
        let services = fake.services().add_service(ProxyServer::new(workers.clone()));
        let router = routes::all(Daemon::new(services, None, enter()));
        Self { router, workers }
    }

    async fn send(&self, method: &str, path: &str) -> (u16, HeaderMap, Value) {
        let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
        let exchange = async {
            let (head, body) = server::answer(self.router.clone(), request).await.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            (head.status.as_u16(), head.headers, serde_json::from_slice(&body).unwrap_or_default())
        };
        tokio::time::timeout(Duration::from_secs(15), exchange).await.expect("it has a deadline")
    }

    async fn exec(&self, word: &str) -> (u16, HeaderMap, Value) {
        self.send("POST", &format!("/containers/{word}/exec")).await
    }

    async fn exec_id(&self, word: &str) -> String {
        let (status, _, created) = self.exec(word).await;
        assert_eq!(status, 201, "{created}");
        created["Id"].as_str().unwrap().to_owned()
    }

    fn requests(&self) -> Vec<String> {
        std::mem::take(&mut self.workers.requests.lock().unwrap())
    }
}

/// The running task `SERVICE.1`, whose id is `NODE-task`.
fn on(node_id: &str, service: &str, container_id: &str) -> Task {
    let mut task = task();
    (task.id, task.node_id) = (format!("{node_id}-task"), node_id.into());
    task.service_name = service.into();
    task.status.as_mut().unwrap().container_id = container_id.into();
    task
}

fn once(text: impl Into<String>) -> Reply {
    stream::iter([text.into()]).boxed()
}

fn response(head: &str, body: &str) -> Reply {
    once(format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
}

/// 64 MiB of a body, and not its end.
fn flood() -> Reply {
    let chunk = format!("10000\r\n{}\r\n", " ".repeat(0x10000));
    once(CHUNKED).chain(stream::repeat(chunk).take(1_024)).boxed()
}

/// Gives every command the same id.
fn usual(line: &str) -> Reply {
    let id = "e".repeat(64);
    match line.rsplit('/').next() {
        Some("_ping") => once(PONG),
        Some("exec") => response("201 Created", &format!(r#"{{"Id":"{id}"}}"#)),
        _ => response("200 OK", &format!(r#"{{"ID":"{id}","ExitCode":7}}"#)),
    }
}

/// Checks that the request for a command fails where a worker replies so.
async fn check_refused(reply: fn(&str) -> Reply, cause: &str) {
    let (status, _, error) = Manager::new(vec![on("w", "db", "")], reply).exec("db.1").await;
    assert_eq!(status, 502, "{error}");
    assert!(error["message"].as_str().unwrap().contains(cause), "{error}");
}

#[tokio::test]
async fn a_ping_that_never_ends_is_given_up() {
    tokio::join!(
        check_refused(|_| flood(), "node w does not respond"),
        check_refused(|_| once(CHUNKED), "node w does not respond"),
    );
}

#[tokio::test]
async fn a_response_has_a_size_limit_and_a_deadline() {
    tokio::join!(
        check_refused(|line| if line.ends_with("ping") { once(PONG) } else { flood() }, "1 MiB"),
        check_refused(|line| once(if line.ends_with("ping") { PONG } else { "" }), "timed out"),
        check_refused(
            |line| once(if line.ends_with("ping") { PONG } else { CHUNKED }),
            "timed out"
        ),
    );
}

#[tokio::test]
async fn so_has_what_is_asked_about_a_command_later() {
    let reply = |line: &str| match line.rsplit('/').next() {
        Some("json" | "resize") => flood(),
        Some("start") => once(""),
        _ => usual(line),
    };
    let manager = Manager::new(vec![on("w", "db", "")], reply);
    let id = manager.exec_id("db.1").await;
    for (method, verb) in [("GET", "json"), ("POST", "resize"), ("POST", "start")] {
        let (status, _, error) = manager.send(method, &format!("/exec/{id}/{verb}")).await;
        assert_eq!(status, 502, "{verb}: {error}");
    }
}

#[tokio::test]
async fn a_container_id_does_not_stand_for_another_tasks_name_or_id() {
    for word in ["db.1", "good-task", "db.1.good-task"] {
        let manager = Manager::new(vec![on("bad", "web", word), on("good", "db", "")], usual);
        manager.exec_id(word).await;
        assert_eq!(manager.requests(), ["good POST /v1.44/containers/good-task/exec"], "{word}");
    }
    let manager = Manager::new(vec![on("bad", "web", "db.1")], usual);
    assert_eq!(manager.exec("db.1").await.0, 404);
}

#[tokio::test]
async fn a_container_id_counts_only_if_one_task_has_it() {
    let id = "c".repeat(64);
    let manager = Manager::new(vec![on("good", "db", &id)], usual);
    manager.exec_id(&id).await;
    let mut ended = on("good", "db", &id);
    ended.status.as_mut().unwrap().state = TaskState::Failed.into();
    for other in [on("good", "db", &id), ended] {
        let manager = Manager::new(vec![on("bad", "web", &id), other], usual);
        assert_eq!((manager.exec(&id).await.0, manager.requests()), (404, Vec::new()));
    }
}

#[tokio::test]
async fn a_replaced_task_loses_its_name_though_its_worker_says_that_it_runs() {
    let replaced = Task { desired_state: TaskState::Shutdown.into(), ..on("bad", "db", "") };
    let manager = Manager::new(vec![replaced, on("good", "db", "")], usual);
    manager.exec_id("db.1").await;
    assert_eq!(manager.requests(), ["good POST /v1.44/containers/good-task/exec"]);
    manager.exec_id("bad-task").await;
}

#[tokio::test]
async fn a_command_stays_with_its_node_whatever_id_another_node_gives() {
    let manager = Manager::new(vec![on("bad", "web", ""), on("good", "db", "")], usual);
    manager.exec_id("web.1").await;
    let id = manager.exec_id("db.1").await;
    manager.requests();
    manager.send("POST", &format!("/exec/{id}/start")).await;
    manager.send("POST", &format!("/exec/{id}/resize?h=3&w=4")).await;
    let (_, _, shown) = manager.send("GET", &format!("/exec/{id}/json")).await;
    assert_eq!(shown, serde_json::json!({ "ID": id, "ExitCode": 7 }));
    let path = format!("/v1.44/exec/{}", "e".repeat(64));
    let expected = [
        format!("good POST {path}/start"),
        format!("good POST {path}/resize?h=3&w=4"),
        format!("good GET {path}/json"),
    ];
    assert_eq!(manager.requests(), expected);
}

#[tokio::test]
async fn a_worker_cannot_send_a_client_to_another_path() {
    let path_as_id = |line: &str| match line.ends_with("ping") {
        true => once(PONG),
        false => response("201 Created", r#"{"Id":"../containers/other"}"#),
    };
    check_refused(path_as_id, "no valid exec id").await;
    let redirect = |line: &str| match line.rsplit('/').next() {
        Some("start") => response("307 Temporary Redirect\r\nLocation: /swarm/leave", ""),
        _ => usual(line),
    };
    let manager = Manager::new(vec![on("w", "db", "")], redirect);
    let id = manager.exec_id("db.1").await;
    let (status, headers, _) = manager.send("POST", &format!("/exec/{id}/start")).await;
    assert_eq!((status, headers.get("location")), (502, None));
}

#[tokio::test]
async fn a_workers_refusal_keeps_its_status_and_cannot_act_on_a_terminal() {
    let reply = |line: &str| match line.ends_with("ping") {
        true => once(PONG),
        false => response("409 Conflict", r#"{"message":"paused\u001b[2J"}"#),
    };
    let (status, _, error) = Manager::new(vec![on("w", "db", "")], reply).exec("db.1").await;
    assert_eq!((status, error["message"].as_str()), (409, Some(r"paused\u{1b}[2J")));
}

#[tokio::test]
async fn warnings_about_logs_are_held_up_to_a_limit_and_escaped() {
    let warning = format!("\u{1b}[2J{}", "x".repeat(100_000));
    let fake = manager();
    let piece = SubscribeLogsResponse { messages: Vec::new(), warning };
    fake.streams("Logs/Subscribe", &vec![piece; 20]);
    let request = Request::get("/services/web/logs?stdout=1").body(Body::empty());
    let (_, _, body) = fake.send(request.unwrap()).await;
    assert!(body.len() < 70_000, "{}", body.len());
    assert!(body[8..].starts_with(br"\u{1b}[2Jxxx"), "{:?}", &body[..20]);
}
