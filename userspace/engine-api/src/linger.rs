//! The end of a stream whose client may still be sending.

use std::time::Duration;

use tokio::io::{AsyncRead, sink};
use tokio::time::timeout;

/// How long a client may go on sending after its command has ended.
const LINGER: Duration = Duration::from_secs(5);

/// Discards a client's input until it closes its end. A socket that is closed with unread input
/// resets its client, which then fails.
pub async fn linger(client: impl AsyncRead + Unpin) {
    let _ = timeout(LINGER, shoal_proxy::copy(client, sink())).await;
}
