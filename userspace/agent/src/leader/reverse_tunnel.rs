//! Reverse tunnel, by which users reach this node through the managers.
//!
//! One stream down says who wants it, and this node connects to the leader for each of them: it
//! listens at no port itself. What is spoken is not this crate's: [`TunnelHandler`] has it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use shoal_api::ListenToUsersRequest;
use shoal_api::proxy_broker_client::ProxyBrokerClient;
use shoal_proxy::Connection;
use shoal_transport::{Credentials, connect};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use crate::leader::dial::DIAL;

/// Before the leader is asked again who wants this node.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Users at a time; more are told that the node does not answer.
const USERS_MAX: usize = 256;

/// Answers a user until one of them has enough.
#[derive(Clone)]
pub struct TunnelHandler(Arc<dyn Fn(Connection) -> BoxFuture<'static, ()> + Send + Sync>);

impl TunnelHandler {
    /// Answers by a function.
    #[must_use]
    pub fn new(
        answer: impl Fn(Connection) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(answer))
    }
}

impl fmt::Debug for TunnelHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TunnelHandler")
    }
}

/// Meets them.
#[derive(Clone)]
pub(crate) struct ReverseTunnel {
    pub(crate) answer: TunnelHandler,
    pub(crate) credentials: Credentials,
}

impl ReverseTunnel {
    /// Listens for the life of one session.
    ///
    /// * `addr` - the leader's.
    pub(crate) async fn run(&self, channel: Channel, addr: &str) -> std::convert::Infallible {
        loop {
            if let Err(status) = self.listen(channel.clone(), addr).await {
                tracing::debug!(%status, "reverse tunnel unavailable");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn listen(&self, channel: Channel, addr: &str) -> Result<(), Status> {
        let mut client = ProxyBrokerClient::new(channel);
        let mut wanted = client.listen(ListenToUsersRequest {}).await?.into_inner();
        // Dropped with this call, and with them all connections.
        let mut users = JoinSet::new();
        while let Some(connection) = wanted.message().await? {
            while users.try_join_next().is_some() {}
            if users.len() < USERS_MAX {
                users.spawn(self.clone().meet(addr.to_owned(), connection.id));
            } else {
                tracing::warn!(connection.id, "too many proxied connections to this node");
            }
        }
        Ok(())
    }

    async fn meet(self, addr: String, connection_id: String) {
        // Of its own: what nobody reads must not hold up the session.
        let met = match connect(&self.credentials, &addr, &DIAL.bulk()).await {
            Ok(channel) => Connection::accept(channel, &connection_id).await,
            Err(error) => Err(Status::unavailable(error.to_string())),
        };
        match met {
            Ok(connection) => {
                let gone = connection.gone();
                (self.answer.0)(connection).await;
                // A command may still speak over it.
                gone.cancelled().await;
            }
            Err(status) => tracing::debug!(connection_id, %status, "a proxied client disconnected"),
        }
    }
}
