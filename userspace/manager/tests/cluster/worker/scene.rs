//! The scene: a manager, a victim with a task that has secrets, and a compromised worker.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use prost::Message as _;
use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::log_broker_client::LogBrokerClient;
use shoal_api::logs_client::LogsClient;
use shoal_api::proxy_broker_client::ProxyBrokerClient;
use shoal_api::proxy_client::ProxyClient;
use shoal_api::session_message::Message;
use shoal_api::{
    AttachRequest, ClusterSpec, CreateConfigRequest, CreateNetworkRequest, CreateSecretRequest,
    CreateServiceRequest, FileReference, FileSpec, HeartbeatRequest, ListTasksRequest,
    ListenRequest, ListenToUsersRequest, LogOptions, LogSelector, NetworkAttachmentConfig,
    NetworkSpec, Placement, ProxyPiece, PullOptions, SessionRequest, SubscribeLogsRequest, Task,
    TaskSpec, TaskState,
};
use shoal_manager::{Manager, NewCluster, Timings};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::harness::{Cluster, Host, Member, data_path, description, eventually, spec};

/// Encoded messages that somebody has got.
pub type Inbox = Arc<Mutex<Vec<u8>>>;

pub struct Scene {
    pub cluster: Cluster,
    pub victim: Worker,
    pub attacker: Worker,
}

/// A worker with one task.
pub struct Worker {
    pub member: Member,
    pub channel: Channel,
    pub task: Task,
    pub session_id: String,
    /// What its sessions have brought.
    pub inbox: Inbox,
}

pub fn has(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// Puts a container on the network `open`.
pub fn attach(task_id: &str) -> AttachRequest {
    let networks = vec![NetworkAttachmentConfig { target: "open".into(), ..Default::default() }];
    let spec = TaskSpec { networks, attached_container: "c0ffee".into(), ..TaskSpec::default() };
    AttachRequest { name: "a".into(), spec: Some(spec.into()), task_id: task_id.into() }
}

impl Scene {
    /// The networks are `open`, which is attachable, and `closed`.
    pub async fn start() -> Self {
        let (mut host, listener) = Host::new(1, &Timings::default()).await;
        // Nobody sends heartbeats by the clock.
        let dispatcher_heartbeat_ns = Some(3_600_000_000_000);
        let spec =
            ClusterSpec { name: "default".into(), dispatcher_heartbeat_ns, ..<_>::default() };
        let founding = host.founding(NewCluster { spec, ..NewCluster::default() });
        host.run(Manager::init(host.config(), founding), listener).await;
        for (name, subnet) in [("open", "10.8.0.0/16"), ("closed", "10.9.0.0/16")] {
            let (attachable, name, subnet) = (name == "open", name.into(), subnet.into());
            let spec = Some(NetworkSpec { name, subnet, attachable, ..NetworkSpec::default() });
            host.control().create_network(CreateNetworkRequest { spec }).await.unwrap();
        }
        let cluster = Cluster { hosts: vec![host] };
        let victim = Worker::start(&cluster, 2, "victim").await;
        let attacker = Worker::start(&cluster, 3, "attacker").await;
        Self { cluster, victim, attacker }
    }

    pub fn host(&self) -> &Host {
        &self.cluster.hosts[0]
    }

    /// A user follows a worker's logs. Gives the subscription's id and what the user gets, without
    /// the task's own output.
    pub async fn follow_logs(&self, of: &Worker) -> (String, Inbox) {
        let mut broker = LogBrokerClient::new(of.channel.clone());
        let mut wanted = broker.listen(ListenRequest::default()).await.unwrap().into_inner();
        let request = SubscribeLogsRequest {
            selector: Some(LogSelector { task_ids: vec![of.task.id.clone()], ..<_>::default() }),
            options: Some(LogOptions { follow: true, ..LogOptions::default() }),
        };
        let lines = LogsClient::new(self.host().channel()).subscribe(request).await;
        let (mut lines, inbox) = (lines.unwrap().into_inner(), Inbox::default());
        let id = wanted.message().await.unwrap().unwrap().id;
        let got = inbox.clone();
        tokio::spawn(async move {
            let _listening = wanted;
            while let Ok(Some(mut piece)) = lines.message().await {
                piece.messages.iter_mut().for_each(|line| line.data.clear());
                got.lock().extend(piece.encode_to_vec());
            }
        });
        (id, inbox)
    }

    /// A user sends a worker a command through the proxy. Gives the connection's id, and the
    /// worker's first piece once it has come.
    pub async fn connect_to(&self, to: &Worker, command: &str) -> (String, JoinHandle<ProxyPiece>) {
        let mut broker = ProxyBrokerClient::new(to.channel.clone());
        let mut wanted = broker.listen(ListenToUsersRequest {}).await.unwrap().into_inner();
        let (node_id, data) = (to.member.node_id.clone(), command.to_owned().into());
        let first = ProxyPiece { node_id, data, ..ProxyPiece::default() };
        let mut proxy = ProxyClient::new(self.host().channel());
        let user = tokio::spawn(async move {
            let opened = proxy.open(stream::iter([first]).chain(stream::pending())).await;
            opened.unwrap().into_inner().message().await.unwrap().unwrap()
        });
        (wanted.message().await.unwrap().unwrap().id, user)
    }
}

impl Worker {
    /// Its task has a secret, a config, a variable and a login, each with the text `NAME-private`.
    async fn start(cluster: &Cluster, number: usize, name: &str) -> Self {
        let (host, member) = (&cluster.hosts[0], cluster.worker(number).await);
        let (mut control, private) = (host.control(), format!("{name}-private"));
        let data = private.clone().into();
        let file = Some(FileSpec { name: name.into(), data, ..FileSpec::default() });
        let secret = control.create_secret(CreateSecretRequest { spec: file.clone() }).await;
        let config = control.create_config(CreateConfigRequest { spec: file }).await;
        let refer = |id, target: &str| {
            vec![FileReference { id, name: name.into(), target: target.into(), ..<_>::default() }]
        };
        let mut spec = spec(name, 1);
        let task = spec.task.as_mut().unwrap();
        let constraints = vec![format!("node.id=={}", member.node_id)];
        task.placement = Some(Placement { constraints, ..Placement::default() });
        let container = task.container.as_mut().unwrap();
        container.secrets = refer(secret.unwrap().into_inner().secret.unwrap().id, "/secret");
        container.configs = refer(config.unwrap().into_inner().config.unwrap().id, "/config");
        container.env = vec![format!("KEY={private}")];
        container.pull_options = Some(PullOptions { registry_auth: private });
        let created = control.create_service(CreateServiceRequest { spec: Some(spec) }).await;
        let service_ids = vec![created.unwrap().into_inner().service.unwrap().id];
        let (channel, inbox) = (member.channel(host), Inbox::default());
        let mut worker =
            Self { member, channel, task: Task::default(), session_id: String::new(), inbox };
        worker.open_session().await;
        worker.task = eventually("the task is assigned", || async {
            let request = ListTasksRequest { service_ids: service_ids.clone(), ..<_>::default() };
            let task = host.control().list_tasks(request).await.ok()?.into_inner().tasks.pop()?;
            (task.state() == TaskState::Assigned).then_some(task)
        })
        .await;
        worker
    }

    pub fn session_request(&self) -> SessionRequest {
        SessionRequest {
            node_id: self.member.node_id.clone(),
            description: Some(description(&self.member.hostname)),
            data_path_addr: data_path(&self.member.node_id),
            ..SessionRequest::default()
        }
    }

    /// Returns when the complete assignments are in the inbox.
    pub async fn open_session(&mut self) {
        let mut client = DispatcherClient::new(self.channel.clone());
        let mut messages = client.session(self.session_request()).await.unwrap().into_inner();
        loop {
            let message = messages.message().await.unwrap().unwrap();
            self.inbox.lock().extend(message.encode_to_vec());
            match message.message {
                Some(Message::Start(start)) => self.session_id = start.session_id,
                Some(Message::Assignments(assignments)) if !assignments.more => break,
                _ => {}
            }
        }
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            while let Ok(Some(message)) = messages.message().await {
                inbox.lock().extend(message.encode_to_vec());
            }
        });
    }

    pub fn heartbeat_request(&self) -> HeartbeatRequest {
        HeartbeatRequest { session_id: self.session_id.clone(), ..HeartbeatRequest::default() }
    }

    /// Fails if its session has ended.
    pub async fn heartbeat(&self, host: &Host) {
        self.member.dispatcher(host).heartbeat(self.heartbeat_request()).await.unwrap();
    }
}
