//! Raft's messages to the other managers, over gRPC.
//!
//! Heartbeats, votes and short appends share the peer's [`Link`], which is always open. Long
//! appends and snapshots have connections of their own, so that they delay no heartbeat.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_api::RaftMessage;
use shoal_api::raft_client::RaftClient;
use shoal_transport::{Credentials, DialError};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::consensus::links::{Link, Links, RETRY_INTERVAL, dial};
use crate::consensus::state_machine::View;
use crate::consensus::timing::AdaptiveTiming;
use crate::consensus::types::{
    ENCODING, Peer, Snapshot, TypeConfig, Vote, from_message, to_message, version_of,
};
use crate::leader::Clocks;

/// Messages may be larger than gRPC's default of 4 MiB: a few hundred entries go in one.
pub const MAX_MESSAGE: usize = 64 << 20;
/// Bytes of a snapshot in one message.
const PIECE: usize = 1 << 20;
/// How long a peer may take to store entries; a disk's flush can take a while under load.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest message that goes over the link.
const SHORT: usize = 32 << 10;
/// Round trips in which a new connection is made and TCP finds its pace.
const WARM_UP: u32 = 10;
/// Bytes that it carries in each round trip from then on, at least.
const WINDOW: usize = 512 << 10;

type RpcError = RPCError<TypeConfig>;

/// A connection to a manager, made now.
///
/// # Errors
/// It cannot be reached, or is no manager of this cluster.
pub async fn connect(credentials: &Credentials, addr: &str) -> Result<Channel, DialError> {
    shoal_transport::connect(credentials, addr, &dial()).await
}

/// Makes the connections.
#[derive(Clone)]
pub struct Network {
    /// This manager.
    pub id: u64,
    /// Knows the cluster.
    pub view: Arc<View>,
    /// To the other managers.
    pub links: Links,
    /// This node's certificate.
    pub credentials: Credentials,
    /// What time the others have.
    pub clocks: Clocks,
    /// How far away they are.
    pub timing: AdaptiveTiming,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        let link = self.links.to(target, &peer.addr);
        Connection { network: self.clone(), target, link, bulk: None }
    }
}

/// Raft's way to one peer, for one purpose.
pub struct Connection {
    network: Network,
    target: u64,
    link: Arc<Link>,
    /// For long messages: where to, and with which of our certificates.
    bulk: Option<(String, u64, Channel)>,
}

impl Connection {
    fn bulk(&mut self) -> Result<Channel, RpcError> {
        let (addr, credentials) = (self.link.addr(), &self.network.credentials);
        // One that was made under an older certificate may be refused soon.
        let generation = credentials.generation();
        if let Some((to, with, channel)) = &self.bulk
            && (to, *with) == (&addr, generation)
        {
            return Ok(channel.clone());
        }
        let channel =
            shoal_transport::lazy(credentials, &addr, &dial()).map_err(|e| unreachable(&e))?;
        self.bulk = Some((addr, generation, channel.clone()));
        Ok(channel)
    }

    /// A message for this peer and no other.
    fn message<T: Serialize>(&self, value: &T) -> io::Result<RaftMessage> {
        // The peer may be of the new epoch, and even have the Raft id of a former member.
        if self.network.credentials.superseded_by().is_some() {
            return Err(io::Error::other("this manager is superseded by a forced recovery"));
        }
        let cluster_id = self.network.view.cluster_id().unwrap_or_default();
        Ok(RaftMessage { to: self.target, cluster_id, ..to_message(value)? })
    }

    /// One request, one answer, within `ttl` and the time on the way.
    async fn call<Q, A, F>(
        &mut self,
        action: RPCTypes,
        ttl: Duration,
        version: u32,
        request: &Q,
        send: impl FnOnce(RaftClient<Channel>, RaftMessage) -> F,
    ) -> Result<A, RpcError>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<Response<RaftMessage>, Status>>,
    {
        let message = RaftMessage { version, ..self.message(request).map_err(|e| network(&e))? };
        let bytes = message.payload.len();
        let windows = u32::try_from(bytes / WINDOW).unwrap_or(u32::MAX).saturating_add(WARM_UP);
        let ttl = ttl + self.network.timing.round_trip() * if bytes > SHORT { windows } else { 2 };
        let answer = async {
            if bytes > SHORT {
                let answer = send(client(self.bulk()?), message).await;
                return answer.map_err(|status| self.bulk_failed(&status));
            }
            let Some(open) = self.link.open().await else {
                return Err(unreachable(&io::Error::from(io::ErrorKind::NotConnected)));
            };
            send(client(open.channel.clone()), message).await.map_err(|status| {
                self.link.give_up(&open);
                unreachable(&status)
            })
        };
        match tokio::time::timeout(ttl, answer).await {
            Ok(answer) => {
                let answer = answer?.into_inner();
                self.network.clocks.heard(self.target, answer.now_ns);
                from_message(&answer).map_err(|e| network(&e))
            }
            // The peer may be busy. A connection for long messages that is cut ends by its pings.
            Err(_elapsed) => {
                self.link.doubt();
                let (id, target) = (self.network.id, self.target);
                Err(RPCError::Timeout(Timeout { action, id, target, timeout: ttl }))
            }
        }
    }

    fn bulk_failed(&mut self, status: &Status) -> RpcError {
        self.bulk = None;
        unreachable(status)
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Arc<Vec<u8>>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let ttl = if request.entries.is_empty() { option.soft_ttl() } else { APPEND_TIMEOUT };
        let version = request.entries.iter().map(version_of).max().unwrap_or(ENCODING);
        self.call(
            RPCTypes::AppendEntries,
            ttl,
            version,
            &request,
            |mut client, message| async move { client.append_entries(message).await },
        )
        .await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let ttl = option.soft_ttl();
        self.call(RPCTypes::Vote, ttl, ENCODING, &request, |mut client, message| async move {
            client.vote(message).await
        })
        .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let ttl = option.soft_ttl();
        self.call(RPCTypes::Vote, ttl, ENCODING, &request, |mut client, message| async move {
            client.pre_vote(message).await
        })
        .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = client(self.bulk()?);
        let head = self.message(&(vote, snapshot.meta)).map_err(|e| streaming(&e))?;
        let bytes = snapshot.snapshot;
        let pieces = bytes.len().div_ceil(PIECE);
        let pieces = (0..pieces).map(move |piece| {
            let start = piece * PIECE;
            let end = bytes.len().min(start + PIECE);
            let payload = bytes[start..end].to_vec();
            RaftMessage { version: ENCODING, payload, ..RaftMessage::default() }
        });
        let messages = tokio_stream::iter(std::iter::once(head).chain(pieces));
        let mut request = Request::new(messages);
        request.set_timeout(option.hard_ttl());
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            answer = client.install_snapshot(request) => match answer {
                Ok(response) => from_message(response.get_ref()).map_err(|e| streaming(&e)),
                Err(status) => Err(self.bulk_failed(&status).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let ttl = option.soft_ttl();
        self.call(
            RPCTypes::TransferLeader,
            ttl,
            ENCODING,
            &request,
            |mut client, message| async move { client.transfer_leader(message).await },
        )
        .await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_INTERVAL)))
    }
}

fn client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

/// Makes Raft wait a moment before it tries the peer again.
fn unreachable(failure: &(impl std::error::Error + 'static)) -> RpcError {
    RPCError::Unreachable(Unreachable::new(failure))
}

fn network(failure: &io::Error) -> RpcError {
    RPCError::Network(NetworkError::new(failure))
}

fn streaming(failure: &io::Error) -> StreamingError<TypeConfig> {
    StreamingError::Network(NetworkError::new(failure))
}
