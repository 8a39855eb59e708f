//! Calls to a manager's dispatcher, and how they fail.

use std::error::Error as _;
use std::time::Duration;

use shoal_api::dispatcher_client::DispatcherClient;
use shoal_api::session_message::Message;
use shoal_api::{SessionMessage, SessionRequest, SessionStart};
use shoal_routing::plan::Gap;
use shoal_transport::DialError;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::leader::dial::RESPONSE_TIMEOUT;

/// Metadata key under which a follower names the leader.
const LEADER: &str = "shoal-leader";
/// How long a session may take to open: the leader commits the node's arrival first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Unanswered calls of one kind before the session is given up. Probes find a dead manager before
/// that; this is for one that lives and does not get to its work.
pub(super) const MISSED: u32 = 3;
/// A complete set for tens of thousands of backends; gRPC's own limit is 4 MiB.
const MESSAGE_BYTES: usize = 64 << 20;

/// Why a session ended, or did not begin.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error("{0}")]
    Unreachable(#[from] DialError),
    #[error("is not the leader")]
    Redirected(String),
    #[error("refused: {}", .0.message())]
    Refused(Box<Status>),
    #[error("connection lost: {}", .0.message())]
    Broken(Box<Status>),
    #[error("does not respond")]
    Silent,
    #[error("ended the session")]
    Closed,
    #[error("violates the protocol: the session did not begin with a start message")]
    NoStart,
    #[error("lost assignments: {0}")]
    Gap(#[from] Gap),
}

/// Opens a session. It lasts as long as the stream is kept.
pub(super) async fn open(
    channel: Channel,
    request: SessionRequest,
) -> Result<(DispatcherClient<Channel>, SessionStart, Streaming<SessionMessage>), Ended> {
    let mut client = DispatcherClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
    let opened = timeout(OPEN_TIMEOUT, client.session(request)).await;
    let mut stream = opened.map_err(|_| Ended::Silent)?.map_err(refused)?.into_inner();
    let first = timeout(OPEN_TIMEOUT, stream.message()).await.map_err(|_| Ended::Silent)?;
    match first.map_err(refused)?.ok_or(Ended::Closed)?.message {
        Some(Message::Start(start)) => Ok((client, start, stream)),
        _ => Err(Ended::NoStart),
    }
}

/// Gives a call its time.
pub(super) async fn answer<T>(call: impl Future<Output = T>) -> Result<T, Ended> {
    timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| Ended::Silent)
}

/// What a status from a manager means.
pub(super) fn refused(status: Status) -> Ended {
    let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
    match leader {
        Some(leader) if status.code() == Code::FailedPrecondition && !leader.is_empty() => {
            Ended::Redirected(leader.to_owned())
        }
        // What the manager said has no cause on this side.
        _ if status.source().is_some() => Ended::Broken(Box::new(status)),
        _ => Ended::Refused(Box::new(status)),
    }
}
