//! Hostile requests: every method, with every field set to the ids of others, to control characters
//! and to oversized values.

use futures::stream;
use prost::Message;
use prost::bytes::{Buf as _, BufMut as _};
use shoal_api::proxy_broker_client::ProxyBrokerClient;
use shoal_api::{
    ListRequest, ListTasksRequest, LogContext, LogMessage, ProxyPiece, PublishRequest,
    RenewRequest, TaskState, TaskStatus, TaskStatusUpdate, UpdateTaskStatusRequest,
};
use shoal_identity::csr;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status};

use super::entitlements::{self, Decision};
use super::scene::{Inbox, Scene, attach, has};
use super::schema::{Field, Value, leaves, methods, with};
use crate::harness::{data_path, eventually};

/// Only ignored fields ever have it.
const NOT_ENTITLED: &str = "not-entitled";
const ESCAPE: &str = "\u{1b}[2J";

/// Messages as they are encoded.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining()).into()))
    }
}

struct Attack {
    scene: Scene,
    token: String,
    /// A user's subscription to the attacker's logs.
    subscription_id: String,
    /// What users get of the attacker.
    shown: Inbox,
    /// A task of an attached container, once there is one.
    attached: String,
    sent: usize,
}

impl Attack {
    /// Sends a request that would be accepted, after an edit. Returns whether it was.
    async fn send(&mut self, method: &str, edit: impl Fn(Vec<u8>) -> Vec<u8>) -> bool {
        self.sent += 1;
        let mut user = None;
        let attacker = &self.scene.attacker;
        let (node_id, task_id) = (attacker.member.node_id.clone(), attacker.task.id.clone());
        let valid = match method {
            "Ca/Join" => attacker.member.request("127.0.0.1:1", &self.token).encode_to_vec(),
            "Ca/Renew" => RenewRequest { csr: csr::request(&attacker.member.key) }.encode_to_vec(),
            "Dispatcher/Session" => attacker.session_request().encode_to_vec(),
            "Dispatcher/Heartbeat" => attacker.heartbeat_request().encode_to_vec(),
            "Dispatcher/UpdateTaskStatus" => {
                // Another error makes it news.
                let (state, err) = (TaskState::Running.into(), self.sent.to_string());
                let status = Some(TaskStatus { state, err, ..TaskStatus::default() });
                let updates = vec![TaskStatusUpdate { task_id, status }];
                let session_id = attacker.session_id.clone();
                UpdateTaskStatusRequest { session_id, updates }.encode_to_vec()
            }
            "Dispatcher/Attach" => attach(&self.attached).encode_to_vec(),
            "Dispatcher/ReportUsage" => {
                let tasks = vec![shoal_api::TaskSample { task_id, usage: None }];
                shoal_api::NodeSample { tasks, ..<_>::default() }.encode_to_vec()
            }
            "Dispatcher/ReportTraffic" => {
                let tasks = vec![shoal_api::TaskLoad { task_id, ..<_>::default() }];
                shoal_api::TrafficReport { tasks, ..<_>::default() }.encode_to_vec()
            }
            "LogBroker/Listen" | "ProxyBroker/Listen" => Vec::new(),
            "LogBroker/Publish" => {
                let context = Some(LogContext { node_id, task_id, ..LogContext::default() });
                let messages = vec![LogMessage { context, ..LogMessage::default() }];
                let subscription_id = self.subscription_id.clone();
                PublishRequest { subscription_id, messages, ..<_>::default() }.encode_to_vec()
            }
            "ProxyBroker/Accept" => {
                let (connection_id, waiting) = self.scene.connect_to(attacker, "ls").await;
                user = Some(waiting);
                ProxyPiece { connection_id, ..ProxyPiece::default() }.encode_to_vec()
            }
            _ => panic!("write a valid request of {method}"),
        };
        let mut client = Grpc::new(attacker.channel.clone());
        client.ready().await.unwrap();
        let path = format!("/shoal.v1.{method}").parse().unwrap();
        let response = client.server_streaming(Request::new(edit(valid)), path, Raw).await;
        let mut is_accepted = response.is_ok();
        if let Ok(response) = response {
            // A session begins with its start, the managers, its standing and its assignments.
            let wanted = if method.ends_with("/Session") { 4 } else { 1 };
            let wanted = if method.ends_with("/Listen") { 0 } else { wanted };
            let mut messages = response.into_inner();
            for _ in 0..wanted {
                match messages.message().await {
                    Ok(Some(message)) => attacker.inbox.lock().extend(message),
                    _ => is_accepted = false,
                }
            }
        }
        match user {
            Some(user) if is_accepted => {
                let piece = ProxyPiece { data: <_>::default(), ..user.await.unwrap() };
                self.shown.lock().extend(piece.encode_to_vec());
            }
            Some(user) => user.abort(),
            None => {}
        }
        if is_accepted {
            self.look_at_store().await;
        }
        is_accepted
    }

    async fn look_at_store(&self) {
        let mut control = self.scene.host().control();
        let nodes = control.list_nodes(ListRequest {}).await.unwrap().into_inner().nodes;
        let tasks = control.list_tasks(ListTasksRequest::default()).await.unwrap().into_inner();
        let nodes = nodes.iter().map(Message::encode_to_vec);
        for object in nodes.chain(tasks.tasks.iter().map(Message::encode_to_vec)) {
            assert!(object.len() < 17 << 10, "an object has {} bytes", object.len());
            assert!(!has(&object, ESCAPE) && !has(&object, NOT_ENTITLED));
        }
        let tasks = Some(shoal_api::Page { limit: 9, ..<_>::default() });
        let request = shoal_api::OverviewRequest { tasks, ..<_>::default() };
        let overview = control.overview(request).await.unwrap().into_inner();
        let victims = overview.tasks.iter().find(|it| it.id == self.scene.victim.task.id);
        assert_eq!(victims.unwrap().usage, None);
        assert_eq!(overview.usage, overview.usage.map(shoal_api::Usage::sanitized));
        assert!(overview.encoded_len() < 17 << 10 && !has(&overview.encode_to_vec(), ESCAPE));
    }

    /// Sets one field after the other to each value; of an ignored message, all fields at once.
    async fn try_all(&mut self, method: &str, request: &'static str, values: &[Value]) {
        let (leaves, marker) = (leaves(request), Value::Text(NOT_ENTITLED.into()));
        let decider = |path: &[Field]| entitlements::of(path).0;
        for paths in leaves.chunk_by(|one, other| decider(one) == decider(other)) {
            let is_ignored = entitlements::of(&paths[0]).1 == Decision::Ignored;
            for value in values.iter().chain(is_ignored.then_some(&marker)) {
                let paths = || paths.iter().filter(|path| path.last().unwrap().takes(value));
                let is_long = matches!(value, Value::Text(text) if text.len() > 100);
                let edit = |valid: Vec<u8>| paths().fold(valid, |it, path| with(&it, path, value));
                if paths().count() > 0 {
                    let is_accepted = self.send(method, edit).await;
                    assert!(is_accepted || !is_ignored || is_long, "{:?}", paths().next());
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compromised_worker_gets_and_changes_nothing_that_is_not_its_own() {
    let scene = Scene::start().await;
    let (victims_subscription, victims_logs) = scene.follow_logs(&scene.victim).await;
    let (subscription_id, shown) = scene.follow_logs(&scene.attacker).await;
    let (victim, token) = (&scene.victim, scene.host().tokens().await.worker);
    let container = victim.task.spec.as_ref().unwrap().container.clone().unwrap();
    let texts = [
        victim.member.node_id.clone(),
        victim.session_id.clone(),
        victim.task.id.clone(),
        victim.task.service_id.clone(),
        container.secrets[0].id.clone(),
        container.configs[0].id.clone(),
        data_path(&victim.member.node_id),
        victims_subscription,
        "closed".into(),
        format!("{ESCAPE}:1"),
        format!("host:{}1", "0".repeat(30 << 10)),
        "x".repeat(7 << 10),
        "x".repeat(600 << 10),
    ];
    let mut values = Vec::from(texts.map(Value::Text));
    values.extend([1, u64::MAX].map(Value::Number));
    let victims_node = scene.host().node(&victim.member.node_id).await;

    let attached = String::new();
    let mut attack = Attack { scene, token, subscription_id, shown, attached, sent: 0 };
    for (method, request) in methods() {
        attack.scene.attacker.open_session().await;
        assert!(attack.send(&method, |valid| valid).await, "{method}");
        attack.try_all(&method, request, &values).await;
    }

    // The same for a container that has its task already.
    let mut dispatcher = attack.scene.attacker.member.dispatcher(attack.scene.host());
    attack.attached = dispatcher.attach(attach("")).await.unwrap().into_inner().task_id;
    attack.try_all("Dispatcher/Attach", "AttachRequest", &values).await;

    let (connection_id, user) =
        attack.scene.connect_to(&attack.scene.victim, "victim-private").await;
    let piece = ProxyPiece { connection_id, ..ProxyPiece::default() };
    assert!(!attack.send("ProxyBroker/Accept", |_| piece.encode_to_vec()).await);
    let mut broker = ProxyBrokerClient::new(attack.scene.victim.channel.clone());
    broker.accept(stream::iter([ProxyPiece { data: "mine".into(), ..piece }])).await.unwrap();
    assert_eq!(user.await.unwrap().data, "mine");

    let Attack { mut scene, shown, .. } = attack;
    scene.victim.heartbeat(scene.host()).await;
    assert_eq!(scene.host().node(&scene.victim.member.node_id).await, victims_node);
    let node_ids = vec![scene.victim.member.node_id.clone()];
    let request = ListTasksRequest { node_ids, ..ListTasksRequest::default() };
    let tasks = scene.host().control().list_tasks(request).await.unwrap().into_inner().tasks;
    assert_eq!(tasks, [scene.victim.task.clone()]);
    assert_eq!(*victims_logs.lock(), b"");

    scene.attacker.open_session().await;
    scene.victim.open_session().await;
    let [got, victim_got] = [&scene.attacker, &scene.victim].map(|it| it.inbox.lock().clone());
    assert!(has(&got, "attacker-private") && has(&victim_got, "victim-private"));
    assert!(!has(&got, "victim-private"));
    // No list shows the tasks of containers, but their node gets them whole.
    assert!(!has(&got, NOT_ENTITLED) && !has(&got, ESCAPE));
    eventually("the user has the logs", || async {
        has(&shown.lock(), &scene.attacker.task.id).then_some(())
    })
    .await;
    for told in [victim_got, shown.lock().clone()] {
        assert!(!has(&told, ESCAPE) && !has(&told, NOT_ENTITLED));
        assert!(!has(&told, &"x".repeat(2 << 10)));
    }
}
