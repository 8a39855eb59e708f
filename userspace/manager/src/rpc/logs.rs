//! `Logs`, for users, and `LogBroker`, for nodes: tasks' output on its way.
//!
//! Nodes talk to the leader, who brokers; any other manager that a user asks passes the stream on.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt as _};
use shoal_api::log_broker_server::LogBroker;
use shoal_api::logs_client::LogsClient;
use shoal_api::logs_server::Logs;
use shoal_api::{
    Caller, ListenRequest, PublishRequest, PublishResponse, SubscribeLogsRequest,
    SubscribeLogsResponse, Subscription,
};
use shoal_control::Store;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::shared::Shared;
use super::to_leader::{BrokerRoute, broker_route};
use super::{caller, quota, status};
use crate::brokers::listeners::Wanted;
use crate::brokers::log_broker::{self, Listening};
use crate::consensus::links::dial;

/// Between two looks at the store for new tasks: a busy cluster changes hundreds of times a second,
/// and each look goes through the service's tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Without a change of the store for this long it is looked whether this manager still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Both services.
#[derive(Clone)]
pub struct LogsRpc(pub Arc<Shared>);

type Output = Pin<Box<dyn Stream<Item = Result<SubscribeLogsResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Logs for LogsRpc {
    type SubscribeStream = Output;

    async fn subscribe(
        &self,
        request: Request<SubscribeLogsRequest>,
    ) -> Result<Response<Output>, Status> {
        let reader = caller::manager(&self.0, &request).await?;
        let connection = caller::connection(&self.0, &request);
        let request = request.into_inner();
        let lines = match broker_route(&self.0, dial()).await? {
            BrokerRoute::Here => own_lines(&self.0, request),
            // The leader knows this manager by its certificate, and this manager the user.
            BrokerRoute::There(channel) => {
                Box::pin(LogsClient::new(channel).subscribe(request).await?.into_inner())
            }
        };
        let shared = self.0.clone();
        let lines = lines.map(move |lines| {
            connection()?;
            caller::still_manager(&shared.view.store(), &reader)?;
            lines
        });
        Ok(Response::new(Box::pin(lines)))
    }
}

/// The lines as this manager brokers them.
fn own_lines(shared: &Arc<Shared>, request: SubscribeLogsRequest) -> Output {
    let SubscribeLogsRequest { selector, options } = request;
    let (selector, options) = (selector.unwrap_or_default(), options.unwrap_or_default());
    let stores = Box::pin(stores(shared.clone()));
    let lines = shared.logs.subscribe(selector, options, stores);
    Box::pin(ReceiverStream::new(lines))
}

/// The store at once and after changes, for as long as this manager leads.
fn stores(shared: Arc<Shared>) -> impl Stream<Item = Store> + Send {
    let applied = shared.view.events.applied();
    stream::unfold((shared, applied, true), |(shared, mut applied, first)| async move {
        if !first {
            sleep(POLL_INTERVAL).await;
            let _ = timeout(LEADER_CHECK_INTERVAL, applied.changed()).await;
        }
        applied.borrow_and_update();
        let store = shared.mailbox.is_open().then(|| shared.view.store())?;
        Some((store, (shared, applied, false)))
    })
}

/// What a node hears, and the word that it listens no more when it is dropped.
pub struct Subscriptions {
    wanted: Wanted<Subscription>,
    still_member: Box<dyn Fn() -> Result<(), Status> + Send>,
    _listening: Listening,
}

impl Stream for Subscriptions {
    type Item = Result<Subscription, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let wanted = ready!(self.wanted.poll_recv(cx));
        Poll::Ready(wanted.map(|wanted| (self.still_member)().and(wanted)))
    }
}

#[tonic::async_trait]
impl LogBroker for LogsRpc {
    type ListenStream = Subscriptions;

    async fn listen(
        &self,
        request: Request<ListenRequest>,
    ) -> Result<Response<Subscriptions>, Status> {
        let Caller { node_id, .. } = caller::member(&self.0, &request)?;
        if !self.0.mailbox.is_open() {
            return Err(status::no_leader());
        }
        let still_member = Box::new(caller::still_member(&self.0, &request, &node_id));
        let (listening, wanted) = self.0.logs.listen(&node_id);
        Ok(Response::new(Subscriptions { wanted, still_member, _listening: listening }))
    }

    async fn publish(
        &self,
        request: Request<Streaming<PublishRequest>>,
    ) -> Result<Response<PublishResponse>, Status> {
        let Caller { node_id, .. } = caller::member(&self.0, &request)?;
        let still_member = caller::still_member(&self.0, &request, &node_id);
        let taken = quota::taken(&request);
        let mut pieces = request.into_inner();
        let Some(mut piece) = pieces.message().await? else {
            return Err(Status::invalid_argument(
                "the first message must identify the subscription",
            ));
        };
        let publishing = self.0.logs.publish(&piece.subscription_id, &node_id);
        let publishing = publishing.ok_or_else(log_broker::nobody_reads)?;
        loop {
            taken();
            still_member()?;
            if !piece.messages.is_empty() || !piece.warning.is_empty() {
                publishing.pass(piece.messages, piece.warning).await?;
            }
            if piece.done {
                publishing.finish();
                return Ok(Response::new(PublishResponse {}));
            }
            let next = tokio::select! {
                next = pieces.message() => next?,
                // A task that is silent would keep the stream for ever.
                () = publishing.unread() => return Err(log_broker::nobody_reads()),
            };
            piece = match next {
                Some(piece) => piece,
                None => return Ok(Response::new(PublishResponse {})),
            };
        }
    }
}
