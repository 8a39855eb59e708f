//! `Proxy`, for users, and `ProxyBroker`, for nodes: connections to other nodes.
//!
//! Nodes talk to the leader, who joins both ends; any other manager that a user asks passes the
//! stream on.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::stream::{self, BoxStream, Stream, StreamExt as _, TryStreamExt as _};
use shoal_api::proxy_broker_server::ProxyBroker;
use shoal_api::proxy_client::ProxyClient;
use shoal_api::proxy_server::Proxy;
use shoal_api::{Caller, ListenToUsersRequest, ProxyConnection, ProxyPiece};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::shared::Shared;
use super::to_leader::{BrokerRoute, broker_route};
use super::{caller, quota, status};
use crate::brokers::proxy_broker::Pieces;
use crate::consensus::links::dial;

/// Both services.
#[derive(Clone)]
pub struct ProxyRpc(pub Arc<Shared>);

/// Its first message, and all of them.
///
/// * `user` - replaces the user that the first message names.
async fn begun(
    mut pieces: Streaming<ProxyPiece>,
    user: Option<String>,
) -> Result<(ProxyPiece, Pieces), Status> {
    let Some(mut first) = pieces.message().await? else {
        return Err(Status::invalid_argument(
            "the first message must identify the connection's peer",
        ));
    };
    first.user = user.unwrap_or(first.user);
    let all = stream::once(std::future::ready(Ok(first.clone()))).chain(pieces);
    Ok((first, all.boxed()))
}

/// What goes on to the leader: up to where it ends or breaks off, which its last message says.
struct Onward(Pieces);

impl Stream for Onward {
    type Item = ProxyPiece;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ProxyPiece>> {
        let piece = ready!(self.0.poll_next_unpin(cx));
        Poll::Ready(piece.and_then(Result::ok))
    }
}

#[tonic::async_trait]
impl Proxy for ProxyRpc {
    type OpenStream = Pieces;

    async fn open(
        &self,
        request: Request<Streaming<ProxyPiece>>,
    ) -> Result<Response<Pieces>, Status> {
        let (metadata, extensions, pieces) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, ());
        let user = caller::manager(&self.0, &request).await?;
        let connection = caller::connection(&self.0, &request);
        // Another manager has named its user already.
        let name = caller::is_local(&request).then(|| caller::user(&self.0, &request));
        let (first, pieces) = begun(pieces, name).await?;
        let answer = match broker_route(&self.0, dial().bulk()).await? {
            BrokerRoute::Here => self.0.proxy.open(&first.node_id, pieces).await?,
            // The leader knows this manager by its certificate, and this manager the user.
            BrokerRoute::There(channel) => {
                ProxyClient::new(channel).open(Onward(pieces)).await?.into_inner().boxed()
            }
        };
        let shared = self.0.clone();
        let answer = answer.map(move |piece| {
            connection()?;
            caller::still_manager(&shared.view.store(), &user)?;
            piece
        });
        Ok(Response::new(answer.boxed()))
    }
}

#[tonic::async_trait]
impl ProxyBroker for ProxyRpc {
    type ListenStream = BoxStream<'static, Result<ProxyConnection, Status>>;

    async fn listen(
        &self,
        request: Request<ListenToUsersRequest>,
    ) -> Result<Response<Self::ListenStream>, Status> {
        let Caller { node_id, .. } = caller::member(&self.0, &request)?;
        if !self.0.mailbox.is_open() {
            return Err(status::no_leader());
        }
        let still_member = caller::still_member(&self.0, &request, &node_id);
        let (listening, wanted) = self.0.proxy.listen(&node_id);
        let wanted = ReceiverStream::new(wanted).map(move |wanted| {
            // It listens for as long as this stream lives.
            let _ = &listening;
            still_member().and(wanted)
        });
        Ok(Response::new(wanted.boxed()))
    }

    type AcceptStream = Pieces;

    async fn accept(
        &self,
        request: Request<Streaming<ProxyPiece>>,
    ) -> Result<Response<Pieces>, Status> {
        let Caller { node_id, .. } = caller::member(&self.0, &request)?;
        let still_member = caller::still_member(&self.0, &request, &node_id);
        let taken = quota::taken(&request);
        let (first, pieces) = begun(request.into_inner(), None).await?;
        // Only a user reads them.
        let pieces = pieces.map_ok(move |ProxyPiece { data, done, .. }| {
            taken();
            ProxyPiece { data, done, ..ProxyPiece::default() }
        });
        let user = self.0.proxy.accept(&first.connection_id, &node_id, pieces.boxed())?;
        Ok(Response::new(user.map(move |piece| still_member().and(piece)).boxed()))
    }
}
