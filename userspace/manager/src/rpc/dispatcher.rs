//! `Dispatcher`: the nodes' sessions. Only the leader has them; the others say where it is.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::{Peekable, Stream, StreamExt as _};
use shoal_api::dispatcher_server::Dispatcher;
use shoal_api::id::{ID_LENGTH, from_bits};
use shoal_api::limits::MOST_STATUSES;
use shoal_api::write::Write as Kind;
use shoal_api::write_result::Result as Of;
use shoal_api::{
    AttachRequest, AttachResponse, AttachWrite, Caller, HeartbeatRequest, HeartbeatResponse,
    NodeSample, ReportTrafficResponse, ReportUsageResponse, SessionMessage, SessionRequest,
    TrafficReport, UpdateTaskStatusRequest, UpdateTaskStatusResponse, Write,
};
use shoal_transport::Peer;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use super::shared::Shared;
use super::{caller, figures, status, to_leader};
use crate::leader::{Command, Mailbox, SESSION_QUEUE};

/// The service.
pub struct DispatcherRpc(pub Arc<Shared>);

impl DispatcherRpc {
    fn send(&self, command: Command) -> Result<(), Status> {
        self.0.mailbox.send(command).map_err(|_| not_here(&self.0))
    }
}

/// Where to go instead.
fn not_here(shared: &Shared) -> Status {
    match to_leader::leader(shared) {
        Some((id, addr)) if id != shared.raft_id => status::not_leader(&addr),
        // Elected and not ready yet, overrun, or nobody leads: a moment later it is known.
        _ => status::no_leader(),
    }
}

#[tonic::async_trait]
impl Dispatcher for DispatcherRpc {
    type SessionStream = Peekable<Session>;

    async fn session(
        &self,
        request: Request<SessionRequest>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let Caller { node_id: caller, .. } = caller::member(&self.0, &request)?;
        let source = request.extensions().get::<Peer>().map(|peer| peer.addr.ip().to_canonical());
        let source_addr = source.map(|source| source.to_string()).unwrap_or_default();
        let request = SessionRequest { source_addr, ..request.into_inner() };
        if request.node_id != caller {
            return Err(status::another_node(&caller, &request.node_id));
        }
        let session_id = from_bits(rand::random());
        let (queue, messages) = mpsc::channel(SESSION_QUEUE);
        self.send(Command::Open { session_id: session_id.clone(), request, messages: queue })?;
        let mut session =
            Session { session_id, messages, mailbox: self.0.mailbox.clone() }.peekable();
        // Until the loop has taken the request, the call counts against the node's quota.
        Pin::new(&mut session).peek().await.ok_or_else(|| not_here(&self.0))?;
        Ok(Response::new(session))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let Caller { node_id: caller, .. } = caller::member(&self.0, &request)?;
        let (reply, known) = oneshot::channel();
        let request = request.into_inner();
        self.send(Command::Heartbeat { caller: caller.clone(), request, reply })?;
        match known.await {
            Ok(Some(heartbeat_period_ns)) => {
                let stamp_orders = shoal_control::stamp_orders(&self.0.view.store(), &caller);
                let sample_period_ns = figures::sample_period_ns(&self.0);
                Ok(Response::new(HeartbeatResponse {
                    heartbeat_period_ns,
                    stamp_orders,
                    sample_period_ns,
                }))
            }
            Ok(None) => Err(status::no_session()),
            Err(_dropped) => Err(not_here(&self.0)),
        }
    }

    async fn update_task_status(
        &self,
        request: Request<UpdateTaskStatusRequest>,
    ) -> Result<Response<UpdateTaskStatusResponse>, Status> {
        let Caller { node_id: caller, .. } = caller::member(&self.0, &request)?;
        let UpdateTaskStatusRequest { session_id, updates } = request.into_inner();
        if updates.len() > MOST_STATUSES {
            return Err(status::too_many_statuses(updates.len(), MOST_STATUSES));
        }
        // The loop's refusal would repeat it.
        if session_id.len() > ID_LENGTH {
            return Err(status::no_session());
        }
        let (reply, stored) = oneshot::channel();
        self.send(Command::Statuses { session_id, caller, updates, reply })?;
        match stored.await {
            Ok(Ok(_)) => Ok(Response::new(UpdateTaskStatusResponse {})),
            Ok(Err(refusal)) => Err(status::refused(&refusal)),
            Err(_dropped) => Err(not_here(&self.0)),
        }
    }

    async fn attach(
        &self,
        request: Request<AttachRequest>,
    ) -> Result<Response<AttachResponse>, Status> {
        let caller = caller::member(&self.0, &request)?;
        let node_id = caller.node_id.clone();
        let attach = AttachWrite { node_id, request: Some(request.into_inner()) };
        let write = Write { write: Some(Kind::Attach(attach)) };
        match to_leader::write(&self.0, caller, write).await?.result {
            Some(Of::TaskId(task_id)) => Ok(Response::new(AttachResponse { task_id })),
            _ => Err(status::unexpected()),
        }
    }

    async fn report_usage(
        &self,
        request: Request<NodeSample>,
    ) -> Result<Response<ReportUsageResponse>, Status> {
        let Caller { node_id, .. } = caller::member(&self.0, &request)?;
        if !self.0.mailbox.is_open() {
            return Err(not_here(&self.0));
        }
        figures::heard(&self.0, node_id, request.into_inner()).await.map(Response::new)
    }

    async fn report_traffic(
        &self,
        request: Request<TrafficReport>,
    ) -> Result<Response<ReportTrafficResponse>, Status> {
        let Caller { node_id: caller, .. } = caller::member(&self.0, &request)?;
        let (reply, taken) = oneshot::channel();
        self.send(Command::Traffic { caller, report: request.into_inner(), reply })?;
        // Until then the call counts against the node's quota.
        taken.await.map_err(|_| not_here(&self.0))?;
        Ok(Response::new(ReportTrafficResponse {}))
    }
}

/// What an agent hears; the loop learns when nobody listens any more.
pub struct Session {
    session_id: String,
    messages: mpsc::Receiver<Result<SessionMessage, Status>>,
    mailbox: Mailbox,
}

impl Stream for Session {
    type Item = Result<SessionMessage, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.messages.poll_recv(cx)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let session_id = std::mem::take(&mut self.session_id);
        // Without a loop there is no session to close; with a full queue its next message fails.
        drop(self.mailbox.send(Command::Close { session_id }));
    }
}
