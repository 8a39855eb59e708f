//! What the dashboard and the metrics server share: the accept loop and the check of `Host`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::http::uri::Authority;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// After a connection that could not be accepted, as when no file descriptor is free.
const PAUSE: Duration = Duration::from_millis(100);

/// Whether a connection has shown its credentials.
#[derive(Clone, Debug, Default)]
pub struct Authenticated(Arc<AtomicBool>);

impl Authenticated {
    /// Records that it has.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Serves connections until it is dropped. Idle connections cannot lock a user out: at
/// `clients_max`, the oldest one without credentials is closed, or else the oldest of all.
pub async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    clients_max: usize,
    serve: impl Fn(TcpStream, Authenticated) -> F,
) -> Infallible {
    let (mut clients, mut by_age) =
        (JoinSet::new(), VecDeque::<(AbortHandle, Authenticated)>::new());
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while clients.try_join_next().is_some() {}
        by_age.retain(|(client, _)| !client.is_finished());
        if by_age.len() == clients_max {
            let anonymous = by_age.iter().position(|(_, it)| !it.0.load(Ordering::Relaxed));
            by_age.remove(anonymous.unwrap_or(0)).iter().for_each(|(client, _)| client.abort());
        }
        let authenticated = Authenticated::default();
        by_age.push_back((clients.spawn(serve(stream, authenticated.clone())), authenticated));
    }
}

/// The address in a `Host` header, with any port. `None` for every name but `localhost`: a web
/// page can point its own name at the loopback (DNS rebinding).
#[must_use]
pub fn host_address(host: &[u8]) -> Option<IpAddr> {
    let authority = Authority::try_from(host).ok()?;
    if authority.host().eq_ignore_ascii_case("localhost") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    authority.host().trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn idle_connections_lock_out_neither_a_connected_user_nor_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(accept(listener, 4, |mut stream, authenticated| async move {
            while let Ok(byte) = stream.read_u8().await {
                authenticated.set();
                stream.write_u8(byte).await.unwrap();
            }
        }));
        let connect = async || TcpStream::connect(addr).await.unwrap();
        let ask = async |stream: &mut TcpStream| {
            stream.write_u8(1).await.unwrap();
            tokio::time::timeout(Duration::from_secs(20), stream.read_u8()).await.unwrap().unwrap();
        };
        let mut user = connect().await;
        ask(&mut user).await;
        let _idle = futures::future::join_all((0..20).map(|_| connect())).await;
        ask(&mut connect().await).await;
        ask(&mut user).await;
    }
}
