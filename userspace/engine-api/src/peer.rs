//! The client of the current connection. Routes call the daemon's gRPC services without a
//! connection, so those find it here.

use tokio::net::unix::UCred;

/// An authenticated client.
#[derive(Clone, Debug)]
pub enum Peer {
    /// On a Unix socket.
    Process(UCred),
    /// Over TLS, with this subject.
    Certificate(String),
}

tokio::task_local!(pub(crate) static PEER: Option<Peer>);

impl Peer {
    /// The client whose request this Tokio task is serving.
    #[must_use]
    pub fn current() -> Option<Self> {
        PEER.try_with(Clone::clone).ok().flatten()
    }
}
