//! A connection to another node, through the managers: bytes in gRPC messages.
//!
//! What it carries is for its two ends to say. Either may end its own direction first, as with TCP.
//! The node may be compromised: [`response`] bounds what is read from it, and [`target`] keeps it
//! from drawing commands to itself.

mod copy;
pub mod frames;
pub mod grpc;
pub mod response;
pub mod target;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use shoal_api::ProxyPiece;
use shoal_api::proxy_broker_client::ProxyBrokerClient;
use shoal_api::proxy_client::ProxyClient;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, sink};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;
use tokio_util::sync::{CancellationToken, DropGuard, PollSender};
use tonic::client::GrpcService;
use tonic::codegen::{Body, StdError};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

pub use self::copy::copy;

/// Bytes of one message at the most. A manager accepts no message of 128 KiB.
const PIECE: usize = 64 << 10;
/// Messages that wait to be sent.
const QUEUE: usize = 4;

type Heard = StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>;

/// One end. Dropped before it was shut down, it breaks off, and the other end gets an error.
pub struct Connection {
    /// `None` only while it is dropped.
    heard: Option<Heard>,
    said: PollSender<ProxyPiece>,
    /// It has said all.
    done: bool,
    /// How long the other end may go on after this one was dropped. A user may read slowly for
    /// hours; a node may not keep a manager reading.
    linger: Duration,
    gone: CancellationToken,
    user: String,
}

impl Drop for Connection {
    fn drop(&mut self) {
        // gRPC would take back what is still on its way.
        if self.done
            && let Some(mut heard) = self.heard.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let linger = self.linger;
            runtime.spawn(async move { timeout(linger, copy(&mut heard, &mut sink())).await });
        }
    }
}

impl Connection {
    /// To a node that the managers know.
    ///
    /// * `managers` - leads to one, or to the daemon of one.
    ///
    /// # Errors
    /// The node does not listen, or the caller is no manager.
    pub async fn open<T>(managers: T, node_id: &str) -> Result<Self, Status>
    where
        T: GrpcService<tonic::body::Body>,
        T::Error: Into<StdError>,
        T::ResponseBody: Body<Data = Bytes> + Send + 'static,
        <T::ResponseBody as Body>::Error: Into<StdError> + Send,
    {
        let first = ProxyPiece { node_id: node_id.to_owned(), ..ProxyPiece::default() };
        let (said, pieces, gone) = begin(first);
        let heard = ProxyClient::new(managers).open(pieces).await?.into_inner();
        let (heard, user) = (Some(reader(heard)), String::new());
        Ok(Self { heard, said, done: false, linger: response::TIMEOUT, gone, user })
    }

    /// To the user who asked for this node.
    ///
    /// * `channel` - leads to the leader.
    ///
    /// # Errors
    /// The user went away.
    pub async fn accept(channel: Channel, connection_id: &str) -> Result<Self, Status> {
        let connection_id = connection_id.to_owned();
        let (said, pieces, gone) = begin(ProxyPiece { connection_id, ..ProxyPiece::default() });
        let mut heard = ProxyBrokerClient::new(channel).accept(pieces).await?.into_inner();
        // The user's first message has no data.
        let user = heard.message().await?.unwrap_or_default().user;
        let heard = Some(reader(heard));
        Ok(Self { heard, said, done: false, linger: Duration::MAX, gone, user })
    }

    /// At the node's end, who the user is; empty if a manager of 0.3.0 has passed the user on.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Is cancelled when nobody hears this end any more, also while it is silent.
    #[must_use]
    pub fn gone(&self) -> CancellationToken {
        self.gone.clone()
    }
}

/// What this end says, from its first message on, until it is dropped by who sends it.
struct Said {
    pieces: ReceiverStream<ProxyPiece>,
    _gone: DropGuard,
}

impl Stream for Said {
    type Item = ProxyPiece;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ProxyPiece>> {
        self.pieces.poll_next_unpin(cx)
    }
}

fn begin(first: ProxyPiece) -> (PollSender<ProxyPiece>, Said, CancellationToken) {
    let (sender, pieces) = mpsc::channel(QUEUE);
    sender.try_send(first).expect("the queue is new");
    let gone = CancellationToken::new();
    let said = Said { pieces: ReceiverStream::new(pieces), _gone: gone.clone().drop_guard() };
    (PollSender::new(sender), said, gone)
}

fn reader(pieces: Streaming<ProxyPiece>) -> Heard {
    let bytes = futures::stream::unfold(Some(pieces), |pieces| async move {
        let mut pieces = pieces?;
        let broke_off = || io::Error::from(io::ErrorKind::ConnectionReset);
        match pieces.message().await {
            Ok(Some(piece)) if piece.done => None,
            Ok(Some(piece)) => Some((Ok(piece.data), Some(pieces))),
            Ok(None) => Some((Err(broke_off()), None)),
            Err(status) => Some((Err(io::Error::other(status)), None)),
        }
    });
    StreamReader::new(bytes.boxed())
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.heard {
            Some(heard) => Pin::new(heard).poll_read(cx, buffer),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.said.poll_reserve(cx)).map_err(gone)?;
        let length = bytes.len().min(PIECE);
        let piece =
            ProxyPiece { data: Bytes::copy_from_slice(&bytes[..length]), ..ProxyPiece::default() };
        self.said.send_item(piece).map_err(gone)?;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // gRPC sends each message as it comes.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // One that has said so, or speaks to nobody, has nothing to add.
        if !self.done && ready!(self.said.poll_reserve(cx)).is_ok() {
            self.done = true;
            let _ = self.said.send_item(ProxyPiece { done: true, ..ProxyPiece::default() });
            self.said.close();
        }
        Poll::Ready(Ok(()))
    }
}
