//! A manager with one node, over real gRPC.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use shoal_api::assignment_change::Item;
use shoal_api::dispatcher_server::{Dispatcher, DispatcherServer};
use shoal_api::log_broker_server::{LogBroker, LogBrokerServer};
use shoal_api::session_message::Message;
use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, AttachRequest, AttachResponse,
    HeartbeatRequest, HeartbeatResponse, KernelReport, ListenRequest, Managers, NodeRole,
    PublishRequest, PublishResponse, REMOVED_NODE, RouteNode, SessionMessage, SessionRequest,
    SessionStart, Standing, Subscription, Task, TaskState, TaskStatus, UpdateTaskStatusRequest,
    UpdateTaskStatusResponse,
};
use shoal_transport::{Credentials, Peer};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{eventually, pki};

type Sender = mpsc::UnboundedSender<Result<SessionMessage, Status>>;

#[derive(Default)]
pub struct State {
    pub index: u64,
    pub tasks: BTreeMap<String, Task>,
    /// The secrets and configs that they refer to.
    pub files: Vec<Item>,
    /// Named as the leader: this manager is a follower.
    pub leader: Option<String>,
    /// How often it was named.
    pub redirects: usize,
    pub managers: Vec<String>,
    pub requests: Vec<SessionRequest>,
    /// Who asked, by its certificate.
    pub callers: Vec<String>,
    /// Sent at the start of each session.
    pub standing: Option<Standing>,
    /// Why the node is refused.
    pub refusal: Option<String>,
    /// Whether it is because the node was removed.
    pub removed: bool,
    /// How often it was.
    pub refusals: usize,
    session: Option<(String, Sender)>,
    /// Session and index of each heartbeat.
    pub heartbeats: Vec<(String, u64)>,
    /// The certificates' roots that they named.
    pub issuers: Vec<String>,
    /// What keeps the node from running tasks, as the last heartbeat said.
    pub obstacle: i32,
    /// What heartbeats said of the node's kernel.
    pub kernels: Vec<KernelReport>,
    /// Every status that arrived, by task.
    pub statuses: BTreeMap<String, Vec<TaskStatus>>,
    /// The connections have outlived a certificate: refuses one heartbeat.
    pub stale: bool,
    /// How many reports are to fail.
    pub refused_reports: usize,
    pub heartbeat_ms: u64,
    /// Told with each answer to a heartbeat; 0 tells nothing.
    pub told_heartbeat_ms: u64,
    /// Output that users want to see, and do not read.
    pub subscriptions: Vec<Subscription>,
    /// How many publications began.
    pub publications: usize,
}

/// One manager; dropping it closes its port and all connections.
pub struct Manager {
    pub addr: String,
    pub state: Arc<Mutex<State>>,
    server: JoinHandle<()>,
}

#[derive(Clone)]
struct Service(Arc<Mutex<State>>);

impl Manager {
    pub async fn start() -> Self {
        Self::start_as(pki::credentials("m1", NodeRole::Manager)).await
    }

    pub async fn start_as(credentials: Credentials) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let state = State { index: 1, heartbeat_ms: 1_000, ..State::default() };
        let state = Arc::new(Mutex::new(state));
        let service = Service(Arc::clone(&state));
        let server = tonic::transport::Server::builder()
            .add_service(DispatcherServer::new(service.clone()))
            .add_service(LogBrokerServer::new(service))
            .serve_with_incoming(shoal_transport::accept(listener, &credentials));
        let server = tokio::spawn(async move { server.await.unwrap() });
        Self { addr, state, server }
    }

    /// Assigns a task to the node, or changes what is wanted of it.
    pub fn put(&self, task: Task) {
        let mut state = self.state.lock();
        state.tasks.insert(task.id.clone(), task.clone());
        state.change(AssignmentChange { remove: false, item: Some(Item::Task(task)) });
    }

    /// Sends a secret or a config, as a manager does before the first task that refers to it.
    pub fn give(&self, file: Item) {
        let mut state = self.state.lock();
        state.files.push(file.clone());
        state.change(AssignmentChange { remove: false, item: Some(file) });
    }

    /// Wants another state of a task.
    pub fn desire(&self, id: &str, desired: TaskState) {
        let mut task = self.state.lock().tasks[id].clone();
        task.desired_state = desired.into();
        self.put(task);
    }

    /// Takes a task off the node.
    pub fn remove(&self, id: &str) {
        let mut state = self.state.lock();
        let task = state.tasks.remove(id).unwrap();
        state.change(AssignmentChange { remove: true, item: Some(Item::Task(task)) });
    }

    /// Ends the session, as a manager does that loses its leadership.
    pub fn end_session(&self) {
        self.state.lock().session = None;
    }

    pub fn last_status(&self, id: &str) -> Option<TaskStatus> {
        self.state.lock().statuses.get(id)?.last().cloned()
    }

    /// Waits until a task's state is at least `state`.
    pub async fn reached(&self, id: &str, state: TaskState) -> TaskStatus {
        eventually(&format!("{id} is {}", state.word()), || {
            self.last_status(id).filter(|status| status.state() >= state)
        })
        .await
    }

    pub async fn held(&self, index: u64) {
        eventually(&format!("the node holds {index}"), || {
            let state = self.state.lock();
            state.heartbeats.iter().rev().find(|(_, held)| *held == index).map(drop)
        })
        .await;
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.state.lock().session = None;
        self.server.abort();
    }
}

impl State {
    /// Sends one change that follows on what was sent before.
    fn change(&mut self, change: AssignmentChange) {
        let applies_to = self.index;
        self.index += 1;
        self.send(Message::Assignments(Assignments {
            r#type: AssignmentsType::Changes.into(),
            applies_to,
            results_in: self.index,
            changes: vec![change],
            more: false,
        }));
    }

    pub fn send(&mut self, message: Message) {
        if let Some((_, session)) = &self.session {
            // The node may have left.
            let _ = session.send(Ok(SessionMessage { message: Some(message) }));
        }
    }

    fn check(&self, session_id: &str) -> Result<(), Status> {
        match &self.session {
            Some((id, _)) if id == session_id => Ok(()),
            _ => Err(Status::failed_precondition("no such session")),
        }
    }
}

#[tonic::async_trait]
impl LogBroker for Service {
    type ListenStream = Pin<Box<dyn Stream<Item = Result<Subscription, Status>> + Send>>;

    async fn listen(
        &self,
        _: Request<ListenRequest>,
    ) -> Result<Response<Self::ListenStream>, Status> {
        let wanted = self.0.lock().subscriptions.clone().into_iter().map(Ok);
        let wanted = futures::stream::iter(wanted);
        Ok(Response::new(Box::pin(wanted.chain(futures::stream::pending()))))
    }

    async fn publish(
        &self,
        request: Request<Streaming<PublishRequest>>,
    ) -> Result<Response<PublishResponse>, Status> {
        let mut pieces = request.into_inner();
        pieces.message().await?;
        self.0.lock().publications += 1;
        std::future::pending().await
    }
}

#[tonic::async_trait]
impl Dispatcher for Service {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<SessionMessage, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<SessionRequest>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let peer = request.extensions().get::<Peer>().unwrap().identity.clone().unwrap();
        let mut state = self.0.lock();
        if let Some(refusal) = state.refusal.clone() {
            state.refusals += 1;
            let mut status = Status::permission_denied(refusal);
            if state.removed {
                status.metadata_mut().insert(REMOVED_NODE, peer.node_id.parse().unwrap());
            }
            return Err(status);
        }
        if let Some(leader) = &state.leader {
            let mut status = Status::failed_precondition("this manager is not the leader");
            status.metadata_mut().insert("shoal-leader", leader.parse().unwrap());
            state.redirects += 1;
            return Err(status);
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        state.requests.push(request.into_inner());
        state.callers.push(peer.node_id);
        let session_id = format!("s{}", state.requests.len());
        state.session = Some((session_id.clone(), sender));
        let heartbeat_period_ns = state.heartbeat_ms * 1_000_000;
        state.send(Message::Start(SessionStart { session_id, heartbeat_period_ns }));
        let addrs = state.managers.clone();
        state.send(Message::Managers(Managers { addrs }));
        if let Some(standing) = state.standing.clone() {
            state.send(Message::Standing(standing));
        }
        let node = RouteNode {
            number: 1,
            node_id: "node1".into(),
            data_path_addr: "192.0.2.1".into(),
            ..Default::default()
        };
        let tasks = state.tasks.values().cloned().map(Item::Task);
        let items = state.files.iter().cloned().chain(tasks).chain([Item::Node(node)]);
        let changes =
            items.map(|item| AssignmentChange { remove: false, item: Some(item) }).collect();
        let results_in = state.index;
        state.send(Message::Assignments(Assignments {
            r#type: AssignmentsType::Complete.into(),
            applies_to: 0,
            results_in,
            changes,
            more: false,
        }));
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(receiver))))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.0.lock();
        if std::mem::take(&mut state.stale) {
            return Err(Status::unauthenticated("connect anew"));
        }
        state.check(&request.session_id)?;
        state.heartbeats.push((request.session_id, request.held_index));
        state.obstacle = request.obstacle;
        state.issuers.push(request.issuer_digest);
        state.kernels.extend(request.kernel);
        let heartbeat_period_ns = state.told_heartbeat_ms * 1_000_000;
        Ok(Response::new(HeartbeatResponse { heartbeat_period_ns, ..<_>::default() }))
    }

    /// Real managers are asked for it, in `e2e`.
    async fn attach(&self, _: Request<AttachRequest>) -> Result<Response<AttachResponse>, Status> {
        Err(Status::unimplemented("this manager attaches no containers"))
    }

    async fn update_task_status(
        &self,
        request: Request<UpdateTaskStatusRequest>,
    ) -> Result<Response<UpdateTaskStatusResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.0.lock();
        state.check(&request.session_id)?;
        if state.refused_reports > 0 {
            state.refused_reports -= 1;
            return Err(Status::unavailable("not now"));
        }
        for update in request.updates {
            let status = update.status.unwrap();
            state.statuses.entry(update.task_id).or_default().push(status);
        }
        Ok(Response::new(UpdateTaskStatusResponse {}))
    }

    /// As a manager of an older release responds.
    async fn report_usage(
        &self,
        _: Request<shoal_api::NodeSample>,
    ) -> Result<Response<shoal_api::ReportUsageResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    /// The same.
    async fn report_traffic(
        &self,
        _: Request<shoal_api::TrafficReport>,
    ) -> Result<Response<shoal_api::ReportTrafficResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}
