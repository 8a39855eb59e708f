//! Disconnect detection for a client that has closed its sending side, where a read cannot tell.

use tokio_util::sync::CancellationToken;

/// Is cancelled when the client has gone. Requests from this host's socket do not bring it.
#[derive(Clone)]
pub struct Disconnect(pub CancellationToken);
