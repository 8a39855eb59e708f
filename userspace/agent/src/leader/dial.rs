//! Connections to managers, by which a dead one is found soon.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use shoal_transport::{Credentials, Dial, DialError};
use tonic::transport::Channel;

/// How long a manager may take to answer. A node counts as down after three heartbeats of 1 s:
/// this leaves time to find another manager.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A TLS handshake takes two round trips, and a manager may be on another continent.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an address may take before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(100);
/// A silent connection is probed this often, and given up after [`RESPONSE_TIMEOUT`] without a
/// reply.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// The timeouts of connections to managers.
pub(crate) const DIAL: Dial = Dial {
    connect_timeout: RESPONSE_TIMEOUT,
    handshake_timeout: HANDSHAKE_TIMEOUT,
    keepalive_interval: KEEPALIVE_INTERVAL,
    keepalive_timeout: RESPONSE_TIMEOUT,
    keepalive_while_idle: true,
    is_bulk: false,
};

/// Connects to a manager; a dead one is found soon.
pub(crate) async fn connect(credentials: &Credentials, addr: &str) -> Result<Channel, DialError> {
    shoal_transport::connect(credentials, addr, &DIAL).await
}

/// Connects to whichever manager responds first. The addresses are tried in their order, and none
/// waits for a silent one before it (RFC 8305). `None` if there is no address.
pub(crate) async fn connect_any(
    credentials: &Credentials,
    addrs: Vec<String>,
) -> Option<(String, Result<Channel, DialError>)> {
    let mut addrs = addrs.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failed = None;
    loop {
        attempts.extend(addrs.next().map(|addr| async move {
            let connected = connect(credentials, &addr).await;
            (addr, connected)
        }));
        tokio::select! {
            ended = attempts.next() => match ended {
                Some((addr, Ok(channel))) => return Some((addr, Ok(channel))),
                Some(failure) => failed = failed.or(Some(failure)),
                None => return failed,
            },
            () = tokio::time::sleep(HEAD_START), if addrs.len() > 0 => {}
        }
    }
}
