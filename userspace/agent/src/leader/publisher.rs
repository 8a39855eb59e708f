//! Sends tasks' output to the leader, for the users that want to see it.
//!
//! One stream down says what is wanted, each answer is a stream up, for as long as the session
//! lives. Output is read as the leader takes it, so a user who reads slowly costs this node a
//! buffer and never holds up a task. Each subscription has a connection of its own: output that
//! nobody reads fills a connection's window, and the session's must stay free for heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt as _};
use shoal_api::log_broker_client::LogBrokerClient;
use shoal_api::{ListenRequest, LogContext, LogMessage, PublishRequest, Subscription};
use shoal_runtime::task_files::usable_id;
use shoal_runtime::{Executor, ExecutorError};
use shoal_shim::logs::record::Record;
use shoal_transport::Credentials;
use tokio::sync::OnceCell;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use crate::leader::dial::connect;

/// Before the leader is asked again for what is wanted: it may just have been elected.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Streams of one node at a time. Each holds a block of output; more would be an attack or a fault.
const STREAMS_MAX: usize = 1_024;

/// Sends tasks' output to the leader.
#[derive(Clone)]
pub(crate) struct Publisher {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) node_id: String,
    pub(crate) credentials: Credentials,
}

/// One user's subscription.
#[derive(Default)]
struct ActiveSubscription {
    connection: Arc<OnceCell<Channel>>,
    streams: Vec<AbortHandle>,
}

impl Publisher {
    /// Serves the leader's subscriptions for the life of one session.
    ///
    /// * `addr` - the leader's.
    pub(crate) async fn run(
        &self,
        channel: Channel,
        addr: &str,
        session_id: &str,
    ) -> std::convert::Infallible {
        loop {
            if let Err(status) = self.serve(channel.clone(), addr, session_id).await {
                tracing::debug!(%status, "log subscription stream unavailable");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn serve(&self, channel: Channel, addr: &str, session_id: &str) -> Result<(), Status> {
        let mut client = LogBrokerClient::new(channel);
        let request = ListenRequest { session_id: session_id.to_owned() };
        let mut wanted = client.listen(request).await?.into_inner();
        // Dropped with this call, and with them all streams.
        let mut streams = JoinSet::new();
        let mut active: BTreeMap<String, ActiveSubscription> = BTreeMap::new();
        while let Some(subscription) = wanted.message().await? {
            while streams.try_join_next().is_some() {}
            active.retain(|_, entry| {
                entry.streams.retain(|stream| !stream.is_finished());
                !entry.streams.is_empty()
            });
            if subscription.close {
                for stream in active.remove(&subscription.id).unwrap_or_default().streams {
                    stream.abort();
                }
            } else if streams.len() < STREAMS_MAX {
                let entry = active.entry(subscription.id.clone()).or_default();
                let connection = entry.connection.clone();
                let published = self.clone().publish(connection, addr, subscription, session_id);
                entry.streams.push(streams.spawn(published));
            } else {
                tracing::warn!(subscription.id, "too many log subscriptions at once");
            }
        }
        Ok(())
    }

    fn publish(
        self,
        connection: Arc<OnceCell<Channel>>,
        addr: &str,
        subscription: Subscription,
        session_id: &str,
    ) -> impl Future<Output = ()> + Send + 'static {
        let first = PublishRequest {
            subscription_id: subscription.id.clone(),
            session_id: session_id.to_owned(),
            ..PublishRequest::default()
        };
        let addr = addr.to_owned();
        async move {
            let channel = connection.get_or_init(|| self.dial(&addr)).await.clone();
            let last = PublishRequest { done: true, ..PublishRequest::default() };
            let output = self.output(&subscription);
            let requests = stream::iter([first]).chain(output).chain(stream::iter([last]));
            if let Err(status) = LogBrokerClient::new(channel).publish(requests).await {
                // Most often its reader has gone.
                tracing::debug!(subscription.id, %status, "log publishing was rejected");
            }
        }
    }

    /// Connects, however often it takes: the leader waits for each answer.
    async fn dial(&self, addr: &str) -> Channel {
        loop {
            match connect(&self.credentials, addr).await {
                Ok(channel) => return channel,
                Err(error) => tracing::debug!(%addr, %error, "cannot connect to publish logs"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The output of all tasks of a subscription, in order for each of them.
    fn output(&self, subscription: &Subscription) -> impl Stream<Item = PublishRequest> + use<> {
        let options = subscription.options.clone().unwrap_or_default();
        // What is no id names no task, and no directory either.
        let ids = subscription.task_ids.iter().filter(|id| usable_id(id));
        let tasks = ids.map(|task_id| {
            let (node_id, task_id) = (self.node_id.clone(), task_id.clone());
            let records = self.executor.logs(&task_id, &options);
            Box::pin(records.map(move |records| piece(&node_id, &task_id, records)))
        });
        stream::select_all(tasks)
    }
}

pub(crate) fn piece(
    node_id: &str,
    task_id: &str,
    records: Result<Vec<Record>, ExecutorError>,
) -> PublishRequest {
    let message = |record: Record| {
        let mut data = record.text;
        if !record.partial {
            data.push(b'\n');
        }
        LogMessage {
            context: Some(LogContext {
                service_id: String::new(),
                node_id: node_id.to_owned(),
                task_id: task_id.to_owned(),
            }),
            stream: record.stream.into(),
            timestamp_ns: record.timestamp_ns,
            data,
        }
    };
    match records {
        Ok(records) => PublishRequest {
            messages: records.into_iter().map(message).collect(),
            ..PublishRequest::default()
        },
        Err(error) => PublishRequest {
            warning: format!("task {task_id}: {error}"),
            ..PublishRequest::default()
        },
    }
}
