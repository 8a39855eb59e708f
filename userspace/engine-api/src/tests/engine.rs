//! Beside a host's Docker Engine: what is the engine's reaches it whole, and what both have is
//! shown as one.

use std::path::PathBuf;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use shoal_api::{ConnectContainerResponse, FindResponse, Predefined, PrepareContainerResponse};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;
use tower::Service as _;

use super::cluster::{manager, network};
use super::containers::{filtered, own_tasks};
use super::fake::{Fake, enter};
use crate::body::ok;

/// An engine that speaks 1.41 and has containers, networks and a command that repeats what it
/// reads. Asked to make something, it answers with the request.
fn engine() -> Router {
    let read = |value: Value| get(move || async move { ok(&value) });
    let repeat = || post(|body: String| async { body });
    let network = |Path(name): Path<String>| async move {
        match name.as_str() {
            // The cluster has `back`, whose id is `net1`.
            "none" | "net" | "back" => ok(&json!({ "Id": "e2", "Name": name })),
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    };
    let attached = json!({ "Config": { "Labels": { "shoal.attached": "key" } } });
    Router::new()
        .route("/_ping", get(|| async { ([("api-version", "1.41")], "OK") }))
        .route("/v1.41/containers/json", read(json!([{ "Id": "c1" }])))
        .route("/v1.41/networks", read(json!([{ "Id": "b1", "Name": "bridge" }])))
        .route("/v1.41/networks/bridge", read(json!({ "Id": "b1", "Name": "bridge" })))
        .route("/v1.41/networks/create", repeat())
        .route("/v1.41/networks/{name}", get(network).delete(|| async { "the engine's" }))
        .route("/v1.41/networks/{name}/connect", repeat())
        .route("/v1.41/networks/{name}/disconnect", repeat())
        .route("/v1.41/containers/create", repeat())
        .route("/v1.41/containers/c1/json", read(json!({ "Id": "c1" })))
        .route("/v1.41/containers/attached/json", read(attached))
        .route("/v1.41/images/app/json", read(json!({ "Config": { "Cmd": ["serve"] } })))
        .route(
            "/v1.41/info",
            read(json!({ "ServerVersion": "20.10", "Swarm": {}, "Warnings": null })),
        )
        .route("/v1.41/events", read(json!({ "Type": "container" })))
        .route("/v1.41/exec/e1/start", post(echo))
}

async fn echo(mut request: Request) -> Response {
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgraded.await.unwrap()));
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        writer.write_all(b"end").await.unwrap();
        writer.shutdown().await.unwrap();
    });
    let headers = [("connection", "Upgrade"), ("upgrade", "tcp")];
    (StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty()).into_response()
}

/// Both, each at its socket in a directory.
async fn start(daemon: &Fake) -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("engine.sock")).unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service_fn(|request| engine().call(request));
            let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(serving.with_upgrades());
        }
    });
    let path = dir.path().join("api.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let (services, engine) = (daemon.services(), dir.path().join("engine.sock"));
    tokio::spawn(crate::serve(listener, services, Some(engine), enter()));
    (dir, path)
}

async fn talk(path: &PathBuf, request: &str) -> String {
    let mut stream = UnixStream::connect(path).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

async fn ask(path: &PathBuf, line: &str) -> String {
    talk(path, &format!("{line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
}

async fn tell(path: &PathBuf, to: &str, body: &str) -> String {
    let request = format!(
        "POST {to} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: \
         application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    talk(path, &request).await
}

#[tokio::test]
async fn containers_are_the_engines_and_services_are_the_clusters() {
    let (_dir, path) = start(&manager()).await;
    assert!(ask(&path, "HEAD /_ping").await.contains("api-version: 1.41"));
    assert!(ask(&path, "GET /v1.56/containers/json").await.contains(r#"[{"Id":"c1"}]"#));
    assert!(ask(&path, "GET /v1.41/services").await.contains(r#""Name":"web""#));
    let info = ask(&path, "GET /info").await;
    assert!(
        info.contains(r#""ServerVersion":"20.10""#) && info.contains(r#""NodeID":"node1""#),
        "{info}"
    );
    let networks = ask(&path, "GET /networks").await;
    assert!(networks.contains("bridge") && networks.contains("back"), "{networks}");
    assert!(ask(&path, "GET /networks/bridge").await.contains(r#""Id":"b1""#));
    assert!(ask(&path, "GET /events").await.contains(r#""Type":"container""#));
    let body = r#"{"Name":"x","Driver":"bridge","Other":1}"#;
    assert!(tell(&path, "/networks/create", body).await.ends_with(body));
}

#[tokio::test]
async fn an_engines_network_cannot_take_the_name_of_the_clusters() {
    let (_dir, path) = start(&manager()).await;
    let refusal = tell(&path, "/networks/create", r#"{"Name":"back"}"#).await;
    assert!(refusal.starts_with("HTTP/1.1 409"), "{refusal}");
    assert!(refusal.contains("network with name back already exists"), "{refusal}");
    // The beginning of an id is no name.
    let body = r#"{"Name":"net"}"#;
    assert!(tell(&path, "/networks/create", body).await.ends_with(body));
}

#[tokio::test]
async fn an_engines_container_of_a_task_has_the_clusters_networks_and_the_agents_health() {
    let daemon = manager();
    daemon.answers("Local/ListOwnTasks", own_tasks());
    let (_dir, path) = start(&daemon).await;
    for line in ["GET /containers/json", "GET /containers/c1/json"] {
        let answer = ask(&path, line).await;
        let parts = [r#""back":{"#, r#""IPAddress":"10.0.1.3""#, r#""Status":"healthy""#];
        assert!(parts.iter().all(|part| answer.contains(part)), "{line}: {answer}");
    }
    for (name, value, is_listed) in [
        ("network", "back", true),
        ("network", "other", false),
        ("health", "healthy", true),
        ("health", "none", false),
    ] {
        let answer =
            ask(&path, &filtered("GET /containers/json?", &json!({ name: [value] }))).await;
        assert_eq!(answer.contains(r#""Id":"c1""#), is_listed, "{name}={value}: {answer}");
    }
}

#[tokio::test]
async fn a_fixed_address_is_refused_on_networks_of_the_cluster_only() {
    let daemon = manager();
    let (_dir, path) = start(&daemon).await;
    let endpoint = |address: &str| json!({ "IPAMConfig": { "IPv4Address": address } });
    let create = |network: &str, address: &str| {
        let endpoints = json!({ "EndpointsConfig": { network: endpoint(address) } });
        json!({ "Image": "app", "NetworkingConfig": endpoints }).to_string()
    };
    daemon.refuses("Local/PrepareContainer", Status::not_found("network not found"));
    for body in [create("net", "172.20.0.9"), create("bridge", "172.17.0.9"), create("net", "")] {
        let answer = tell(&path, "/containers/create", &body).await;
        assert!(answer.ends_with(&body), "{answer}");
    }

    daemon.answers("Local/PrepareContainer", PrepareContainerResponse::default());
    daemon.answers("Local/ConnectContainer", ConnectContainerResponse {});
    for (address, expected) in [("10.0.1.9", "omit --ip"), ("", "HTTP/1.1 200")] {
        let answer = tell(&path, "/containers/create", &create("back", address)).await;
        assert!(answer.contains(expected), "{answer}");
        let connect = json!({ "Container": "attached", "EndpointConfig": endpoint(address) });
        let answer = tell(&path, "/networks/back/connect", &connect.to_string()).await;
        assert!(answer.contains(expected), "{answer}");
    }
}

#[tokio::test]
async fn a_network_of_the_engine_is_reached_by_its_name_whatever_the_cluster_has() {
    let daemon = manager();
    let objects = vec![network().into(), Predefined::None.network().into()];
    daemon.answers("Control/Find", FindResponse { objects });
    let (_dir, path) = start(&daemon).await;
    for (line, expected) in [
        ("GET /networks/net", r#""Id":"e2""#),
        ("DELETE /networks/net", "the engine's"),
        ("GET /networks/none", r#""Id":"e2""#),
        ("GET /networks/back?scope=local", r#""Id":"e2""#),
        ("GET /networks/net1?scope=local", "HTTP/1.1 404"),
        ("GET /networks/back", r#""Id":"net1""#),
        ("GET /networks/ne", r#""Id":"net1""#),
        ("GET /networks/none?scope=swarm", r#""Id":"none""#),
        ("GET /networks/bridge?scope=swarm", r#""Id":"bridge""#),
    ] {
        let answer = ask(&path, line).await;
        assert!(answer.contains(expected), "{line}: {answer}");
    }
    let body = r#"{"Container":"c1"}"#;
    for to in ["/networks/net/connect", "/networks/back/connect", "/networks/none/disconnect"] {
        let answer = tell(&path, to, body).await;
        assert!(answer.ends_with(body), "{to}: {answer}");
    }
    assert!(tell(&path, "/networks/net1/connect", body).await.contains("recreate it"));
}

#[tokio::test]
async fn a_command_in_a_container_is_heard_in_both_directions() {
    let (_dir, path) = start(&manager()).await;
    let request = "POST /v1.41/exec/e1/start HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n\
                   Upgrade: tcp\r\nContent-Length: 0\r\n\r\n";
    let mut stream = UnixStream::connect(&path).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
    stream.write_all(b"hello").await.unwrap();
    // The command's input ends, its output does not.
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "helloend");
}
