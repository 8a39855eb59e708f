//! Tasks' output on its way from a node to a user.

use shoal_api::log_broker_client::LogBrokerClient;
use shoal_api::logs_client::LogsClient;
use shoal_api::{
    ListenRequest, LogContext, LogMessage, LogOptions, LogSelector, PublishRequest,
    RemoveNodeRequest, SessionRequest, SubscribeLogsRequest,
};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use crate::harness::{Cluster, TEST_TIMEOUT, description};

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_tells_a_user_nothing_more() {
    let cluster = Cluster::start(1).await;
    let host = &cluster.hosts[0];
    let worker = cluster.worker(8).await;
    let session = SessionRequest {
        node_id: worker.node_id.clone(),
        description: Some(description(&worker.hostname)),
        data_path_addr: "127.0.0.1".into(),
        ..SessionRequest::default()
    };
    let _session = worker.dispatcher(host).session(session).await.unwrap();
    let mut broker = LogBrokerClient::new(worker.channel(host));
    let mut wanted = broker.listen(ListenRequest::default()).await.unwrap().into_inner();
    let service = host.create("web").await.unwrap();
    let request = SubscribeLogsRequest {
        selector: Some(LogSelector { service_ids: vec![service.id], ..LogSelector::default() }),
        options: Some(LogOptions { follow: true, ..LogOptions::default() }),
    };
    let user = LogsClient::new(host.channel()).subscribe(request).await;
    let mut lines = user.unwrap().into_inner();
    let asked = timeout(TEST_TIMEOUT, wanted.message()).await.unwrap().unwrap().unwrap();

    let (pieces, published) = mpsc::unbounded_channel();
    let context = LogContext {
        node_id: worker.node_id.clone(),
        task_id: asked.task_ids[0].clone(),
        ..LogContext::default()
    };
    let piece = PublishRequest {
        subscription_id: asked.id,
        messages: vec![LogMessage { context: Some(context), ..LogMessage::default() }],
        ..PublishRequest::default()
    };
    pieces.send(piece.clone()).unwrap();
    let publishing = tokio::spawn(async move {
        broker.publish(UnboundedReceiverStream::new(published)).await.unwrap_err()
    });
    let heard = timeout(TEST_TIMEOUT, lines.message()).await.unwrap().unwrap().unwrap();
    assert_eq!(heard.messages, piece.messages);

    let gone = RemoveNodeRequest { node_id: worker.node_id.clone(), force: true };
    host.control().remove_node(gone).await.unwrap();
    pieces.send(piece).unwrap();
    let refused = timeout(TEST_TIMEOUT, publishing).await.unwrap().unwrap();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
}
