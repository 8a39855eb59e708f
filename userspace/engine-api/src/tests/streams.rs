//! Answers that go on: output and events.

use axum::body::Body;
use axum::http::Request;
use serde_json::json;
use shoal_api::{
    Event, EventAction, LogContext, LogMessage, LogStream, Network, SubscribeLogsRequest,
    SubscribeLogsResponse, WatchResponse,
};

use super::cluster::{manager, network, service};

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

#[tokio::test]
async fn output_comes_in_frames_and_warnings_at_the_end() {
    let fake = manager();
    let line = |stream: LogStream, text: &str| LogMessage {
        context: Some(LogContext { task_id: "task1".into(), ..LogContext::default() }),
        stream: stream.into(),
        data: text.as_bytes().to_vec(),
        ..LogMessage::default()
    };
    let first = SubscribeLogsResponse {
        messages: vec![line(LogStream::Stdout, "one\n")],
        warning: "n2 is down".into(),
    };
    let second = SubscribeLogsResponse {
        messages: vec![line(LogStream::Stderr, "two\n")],
        warning: String::new(),
    };
    fake.streams("Logs/Subscribe", &[first, second]);
    let (status, headers, body) = fake.send(get("/services/web/logs?stdout=1&stderr=1")).await;
    assert_eq!(status, 200);
    assert_eq!(headers["content-type"], "application/vnd.docker.multiplexed-stream");
    let expected =
        b"\x01\0\0\0\0\0\0\x04one\n\x02\0\0\0\0\0\0\x04two\n\x03\0\0\0\0\0\0\x0an2 is down";
    assert_eq!(&body[..], expected);
    let asked = fake.asked::<SubscribeLogsRequest>("Logs/Subscribe").selector.unwrap();
    assert_eq!(asked.service_ids, ["svc1"]);
    let (_, headers, _) = fake.send(get("/v1.41/tasks/task1/logs?stdout=1&tail=5")).await;
    assert_eq!(headers["content-type"], "application/vnd.docker.raw-stream");
    let asked = fake.asked::<SubscribeLogsRequest>("Logs/Subscribe");
    assert_eq!(asked.selector.unwrap().task_ids, ["task1"]);
    assert_eq!(asked.options.unwrap().tail, Some(5));
}

#[tokio::test]
async fn events_come_one_a_line_in_dockers_form() {
    let fake = manager();
    let mut before = service();
    before.spec.as_mut().unwrap().replicas = 1;
    let event = |action: EventAction, object: shoal_api::Object, old| Event {
        user: String::new(),
        action: action.into(),
        object: Some(object),
        old,
    };
    // The next address to give is no news.
    let moved = Network { last_address: 9, ..network() };
    let batch = WatchResponse {
        index: 7,
        events: vec![
            event(EventAction::Update, service().into(), Some(before.into())),
            event(EventAction::Update, moved.into(), Some(network().into())),
            event(EventAction::Remove, network().into(), None),
        ],
    };
    fake.streams("Control/Watch", &[batch]);
    let (status, _, body) = fake.send(get("/events?since=0&until=9")).await;
    let lines: Vec<serde_json::Value> = std::str::from_utf8(&body)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let first = json!({
        "Type": "service", "Action": "update", "scope": "swarm",
        "Actor": {
            "ID": "svc1",
            "Attributes": { "name": "web", "replicas.old": "1", "replicas.new": "2" },
        },
        "time": 2, "timeNano": 2_000_000_000u64,
    });
    let (own, lines): (Vec<_>, Vec<_>) = lines.into_iter().partition(|it| it["scope"] == "local");
    assert_eq!((own.len(), &own[0]["Type"]), (1, &json!("container")));
    assert_eq!(own[0]["Action"], "start");
    assert_eq!((status, lines.len(), &lines[0]), (200, 2, &first));
    assert_eq!((&lines[1]["Type"], &lines[1]["Action"]), (&json!("network"), &json!("remove")));
    let wanted = async |filters: &str| {
        let encoded: String = form_urlencoded::byte_serialize(filters.as_bytes()).collect();
        let (_, _, body) = fake.send(get(&format!("/events?filters={encoded}&until=9"))).await;
        String::from_utf8(body.to_vec()).unwrap().lines().count()
    };
    assert_eq!(wanted("{}").await, 2);
    assert_eq!(wanted(r#"{"type":["service"]}"#).await, 1);
    assert_eq!(wanted(r#"{"service":["web"],"event":["update"]}"#).await, 1);
    assert_eq!(wanted(r#"{"scope":["local"]}"#).await, 0);
    assert_eq!(wanted(r#"{"container":["web"]}"#).await, 0);
}
