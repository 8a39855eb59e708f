//! Without a Docker Engine, the node's own tasks and images are there.

use std::path::PathBuf;

use serde_json::{Value, json};
use shoal_api::{
    FindTaskRequest, FindTaskResponse, Image, LayerProgress, LayerStage, ListImagesResponse,
    PullImageRequest, PullProgress,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::cluster::manager;
use super::fake::{Fake, enter};

#[tokio::test]
async fn tasks_are_containers() {
    let fake = manager();
    let listed = fake.get("/v1.41/containers/json").await;
    let first = &listed[0];
    assert_eq!((&first["Id"], &first["Image"]), (&json!("task1"), &json!("nginx:1")));
    assert_eq!(first["Names"], json!(["/web.1.task1"]));
    assert_eq!(first["State"], "running");
    assert_eq!(first["Labels"]["com.docker.swarm.service.name"], "web");
    for name in ["task1", "web.1", "web.1.task1"] {
        let shown = fake.get(&format!("/containers/{name}/json")).await;
        assert_eq!((&shown["Id"], &shown["State"]["Pid"]), (&json!("task1"), &json!(42)));
    }
    let missing = fake.ask("GET /containers/none/json", None).await;
    assert_eq!(missing, (404, json!({ "message": "No such container: none" })));
    let stats = fake.get("/containers/task1/stats?stream=0&one-shot=1").await;
    assert_eq!(stats["name"], "/web.1.task1");
    assert!(stats["cpu_stats"]["system_cpu_usage"].as_u64() > Some(0), "{stats}");
}

#[tokio::test]
async fn images_are_listed_and_pulled() {
    let fake = manager();
    let image = Image {
        id: "sha256:aa".into(),
        names: vec!["docker.io/library/nginx:1.27".into()],
        bytes: 7,
        ..Image::default()
    };
    fake.answers("Images/List", ListImagesResponse { images: vec![image] });
    let listed = fake.get("/images/json").await;
    assert_eq!(listed[0]["RepoTags"], json!(["nginx:1.27"]));
    let filter = |name: &str| format!("/images/json?filters=%7B%22reference%22:[%22{name}%22]%7D");
    assert_eq!(fake.get(&filter("nginx")).await.as_array().unwrap().len(), 1);
    assert_eq!(fake.get(&filter("redis")).await, json!([]));
    let layer = LayerProgress {
        digest: "sha256:0123456789abcdef".into(),
        stage: LayerStage::Done.into(),
        ..LayerProgress::default()
    };
    let progress = PullProgress {
        layers: vec![layer],
        id: "sha256:aa".into(),
        digest: "sha256:bb".into(),
        newer: true,
    };
    fake.answers("Images/Pull", progress);
    let request = axum::http::Request::post("/images/create?fromImage=nginx&tag=1.27");
    let (status, _, body) = fake.send(request.body(axum::body::Body::empty()).unwrap()).await;
    let text = String::from_utf8(body.to_vec()).unwrap();
    assert!(status == 200 && text.contains("Pull complete"), "{status} {text}");
    assert!(text.contains("Status: Downloaded newer image for nginx:1.27"), "{text}");
    assert_eq!(fake.asked::<PullImageRequest>("Images/Pull").image, "nginx:1.27");
}

/// A client's connections to a socket.
struct Client(PathBuf);

const CLOSE: &str = "Connection: close\r\n";
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: tcp\r\n";

fn post(path: &str, body: &str, more: &str) -> String {
    let (kind, length) = ("Content-Type: application/json", body.len());
    format!(
        "POST {path} HTTP/1.1\r\nHost: d\r\n{kind}\r\n{more}Content-Length: {length}\r\n\r\n{body}"
    )
}

impl Client {
    /// Sends a request and what follows it; gives all that comes back.
    async fn talk(&self, request: String, input: &str) -> String {
        let mut stream = UnixStream::connect(&self.0).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.write_all(input.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        String::from_utf8(answer).unwrap()
    }

    /// Makes a command in `web.1`; gives its id.
    async fn make(&self, wish: &Value) -> String {
        let made = self.talk(post("/containers/web.1/exec", &wish.to_string(), CLOSE), "").await;
        made.split("\"Id\":\"").nth(1).unwrap().split('"').next().unwrap().to_owned()
    }
}

/// A daemon whose tasks are this host's processes, and who asks it.
async fn with_a_task() -> (Fake, TempDir, Client) {
    let fake = manager();
    fake.answers("Local/FindTask", FindTaskResponse { dir: "/x".into(), ..Default::default() });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    tokio::spawn(crate::serve(listener, fake.services(), None, enter()));
    (fake, dir, Client(path))
}

#[tokio::test]
async fn the_terminal_of_a_command_follows_the_clients_size() {
    let (_fake, _dir, client) = with_a_task().await;
    let size = "until stty size | grep -v ^0; do :; done";
    let id =
        client.make(&json!({ "AttachStdin": true, "Tty": true, "Cmd": ["sh", "-c", size] })).await;
    let resize = async {
        // It has no terminal before it runs.
        loop {
            let path = format!("/exec/{id}/resize?h=33&w=77");
            assert!(client.talk(post(&path, "", CLOSE), "").await.contains(" 200 "));
        }
    };
    let said = client.talk(post(&format!("/exec/{id}/start"), "{}", UPGRADE), "");
    let said = tokio::select! {
        said = said => said,
        () = resize => unreachable!("it goes on for ever"),
    };
    assert!(said.ends_with("33 77\n"), "{said:?}");
}

#[tokio::test]
async fn a_size_that_comes_with_a_command_is_set_before_it_runs() {
    let wish =
        json!({ "AttachStdin": true, "Tty": true, "ConsoleSize": [5, 9], "Cmd": ["stty", "size"] });
    for (start, expected) in [("{}", "5 9\n"), (r#"{"ConsoleSize":[6,8]}"#, "6 8\n")] {
        let (_fake, _dir, client) = with_a_task().await;
        let id = client.make(&wish).await;
        let said = client.talk(post(&format!("/exec/{id}/start"), start, UPGRADE), "").await;
        assert!(said.ends_with(expected), "{said:?}");
    }
}

#[tokio::test]
async fn a_command_in_a_task_hears_and_speaks_and_its_code_is_kept() {
    let (fake, _dir, client) = with_a_task().await;
    let wish = json!({ "AttachStdin": true, "Cmd": ["sh", "-c", "cat; echo no >&2; exit 7"] });
    let id = client.make(&wish).await;
    assert_eq!(fake.asked::<FindTaskRequest>("Local/FindTask").task, "web.1");
    let said = client.talk(post(&format!("/exec/{id}/start"), "{}", UPGRADE), "hello").await;
    assert!(said.starts_with("HTTP/1.1 101 ") && said.contains("multiplexed-stream"), "{said}");
    assert!(said.contains("\u{1}\0\0\0\0\0\0\u{5}hello"), "{said:?}");
    // Either stream may come first.
    assert!(said.contains("\u{2}\0\0\0\0\0\0\u{3}no\n"), "{said:?}");
    let asked = format!("GET /exec/{id}/json HTTP/1.1\r\nHost: d\r\n{CLOSE}\r\n");
    let shown = client.talk(asked, "").await;
    assert!(shown.contains("\"ExitCode\":7"), "{shown}");
}

#[tokio::test]
async fn a_detached_stream_is_discarded_and_input_without_an_upgrade_is_refused() {
    let (_fake, _dir, client) = with_a_task().await;
    let script = "cat; echo diagnostics >&2";
    let wish = json!({ "AttachStdin": true, "AttachStderr": false, "Cmd": ["sh", "-c", script] });
    let start = format!("/exec/{}/start", client.make(&wish).await);
    let refusal = client.talk(post(&start, "{}", CLOSE), "").await;
    assert!(refusal.starts_with("HTTP/1.1 400 ") && refusal.contains("Upgrade: tcp"), "{refusal}");
    let said = client.talk(post(&start, "{}", UPGRADE), "dump").await;
    assert!(said.ends_with("\r\n\r\n\u{1}\0\0\0\0\0\0\u{4}dump"), "{said:?}");
}

#[tokio::test]
async fn a_command_runs_once_and_needs_no_upgrade() {
    let (_fake, dir, client) = with_a_task().await;
    // It says that it runs, and ends when this file is there.
    let end = dir.path().join("end");
    let script = format!("echo runs; until [ -e {} ]; do sleep 0.01; done; exit 3", end.display());
    let id = client.make(&json!({ "Cmd": ["sh", "-c", script] })).await;
    let (start, inspect) = (format!("/exec/{id}/start"), format!("/exec/{id}/json"));
    let check = async |running: bool, refusal: &str| {
        let asked = format!("GET {inspect} HTTP/1.1\r\nHost: d\r\n{CLOSE}\r\n");
        let shown = client.talk(asked, "").await;
        assert!(shown.contains(&format!("\"Running\":{running}")), "{shown}");
        if !refusal.is_empty() {
            let again = client.talk(post(&start, "{}", CLOSE), "").await;
            assert!(again.starts_with("HTTP/1.1 409 ") && again.contains(refusal), "{again}");
        }
    };
    check(false, "").await;
    let mut stream = UnixStream::connect(&client.0).await.unwrap();
    stream.write_all(post(&start, "{}", CLOSE).as_bytes()).await.unwrap();
    let mut said = Vec::new();
    while !said.ends_with(b"\x01\0\0\0\0\0\0\x05runs\n") {
        said.push(stream.read_u8().await.unwrap());
    }
    assert!(said.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&said));
    check(true, "is already running").await;
    std::fs::write(end, "").unwrap();
    stream.read_to_end(&mut said).await.unwrap();
    check(false, "has already run").await;
}
