//! The gRPC services: each hands what it is asked to the store, the loop or the leader.

mod admission;
mod ca;
mod caller;
mod control;
mod dispatcher;
mod figures;
mod find;
mod leader;
mod logs;
mod proxy;
mod quota;
pub mod raft;
mod serve;
mod shared;
pub mod status;
mod subject;
pub mod to_leader;
mod watching;
mod write_access;

use std::sync::Arc;

use shoal_api::ca_server::CaServer;
use shoal_api::control_server::ControlServer;
use shoal_api::dispatcher_server::DispatcherServer;
use shoal_api::leader_server::LeaderServer;
use shoal_api::log_broker_server::LogBrokerServer;
use shoal_api::logs_server::LogsServer;
use shoal_api::proxy_broker_server::ProxyBrokerServer;
use shoal_api::proxy_server::ProxyServer;
use shoal_api::raft_server::RaftServer;
use shoal_api::{Caller, IssuedCertificate, NodeRole, Write, WriteResult, write};
use tonic::Status;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

pub use self::shared::{Line, Shared};
pub use self::to_leader::leader_addr;
use crate::consensus::network::MAX_MESSAGE;

/// Longest request for a certificate: a few kilobytes are usual, and anybody may send one.
const MAX_JOIN: usize = 64 << 10;
/// Longest message of a node in a proxy connection: twice the data that an agent puts into one.
const MAX_PROXY_PIECE: usize = 128 << 10;

/// A write of this manager in its own name.
pub async fn write(shared: &Shared, kind: write::Write) -> Result<WriteResult, Status> {
    let caller = Caller {
        node_id: shared.node_id.clone(),
        role: NodeRole::Manager.into(),
        user: String::new(),
    };
    to_leader::write(shared, caller, Write { write: Some(kind) }).await
}

/// A certificate for this manager's node that needs no leader.
pub async fn stopgap(shared: &Shared, csr: &[u8]) -> Result<IssuedCertificate, Status> {
    serve::stopgap(shared, csr).await
}

/// Node ids of the managers that the leader reaches.
pub async fn reachable(shared: &Shared) -> Result<Vec<String>, Status> {
    let caught = to_leader::catch_up(shared).await?;
    Ok(caught.reachable.into_iter().filter_map(|raft_id| shared.node_of(raft_id)).collect())
}

/// What the TCP server serves. How much one message may hold is a matter of who may send it: the
/// judge in front reads none from anybody else, and holds nodes to their quotas.
pub fn routes(shared: &Arc<Shared>) -> Routes {
    let raft = RaftServer::new(raft::RaftRpc(shared.clone()))
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE);
    let control = ControlServer::new(control::ControlRpc(shared.clone()))
        .max_encoding_message_size(MAX_MESSAGE);
    let dispatcher = DispatcherServer::new(dispatcher::DispatcherRpc(shared.clone()));
    let ca = CaServer::new(ca::CaRpc(shared.clone())).max_decoding_message_size(MAX_JOIN);
    let proxy_broker = ProxyBrokerServer::new(proxy::ProxyRpc(shared.clone()))
        .max_decoding_message_size(MAX_PROXY_PIECE);
    let services = Routes::new(raft)
        .add_service(control)
        .add_service(dispatcher)
        .add_service(ca)
        .add_service(LeaderServer::new(leader::LeaderRpc(shared.clone())))
        .add_service(LogsServer::new(logs::LogsRpc(shared.clone())))
        .add_service(LogBrokerServer::new(logs::LogsRpc(shared.clone())))
        .add_service(ProxyServer::new(proxy::ProxyRpc(shared.clone())))
        .add_service(proxy_broker);
    admission::before(services, shared)
}

/// What the local socket serves.
pub fn local_routes(shared: &Arc<Shared>) -> Routes {
    let control = ControlServer::new(control::ControlRpc(shared.clone()))
        .max_encoding_message_size(MAX_MESSAGE);
    let logs = LogsServer::new(logs::LogsRpc(shared.clone()));
    let proxy = ProxyServer::new(proxy::ProxyRpc(shared.clone()));
    let local = caller::local(shared.node_id.clone());
    Routes::new(InterceptedService::new(control, local.clone()))
        .add_service(InterceptedService::new(logs, local.clone()))
        .add_service(InterceptedService::new(proxy, local))
}
