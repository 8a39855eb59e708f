//! Takes connections from members and strangers.
//!
//! What has not shown a certificate is bounded: [`Handshakes`] in number and time, and strangers'
//! connections, which serve one call, as well; a node whose certificate is not valid now has no
//! more room than they. A certificate is good for the handshake; whether it still is, a service
//! asks at each call ([`Peer::still_passes`]).

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use shoal_api::NodeRole;
use shoal_identity::{Certificate, Identity};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use crate::credentials::Credentials;
use crate::epochs;
use crate::handshake_limit::{Limiter, Limits, Slot};
use crate::handshakes::Handshakes;
use crate::verify::ALPN_BULK;
use crate::worker_connections::{Counted, WorkerConnections};

/// A stranger's call waits for one commit, at most the write time-out of the managers; its
/// connection ends after this.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(60);
/// What a stranger may send in that time: a request to join is a few kilobytes.
const STRANGER_BYTES: usize = 256 << 10;
/// Connections of strangers: machines that join at once.
const STRANGERS: Limits = Limits {
    slots: 256,
    per_source: 64,
    silent: Duration::from_secs(10),
    // There is nothing more to be heard of a stranger.
    heard: Duration::ZERO,
};

/// Who is at the other end of a connection; tonic puts it into the extensions of each request.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Who it is by its certificate; `None` for a stranger.
    pub identity: Option<Identity>,
    /// Its certificate as it was at the handshake; see [`Peer::still_passes`].
    pub certificate: Option<Arc<Certificate>>,
    /// Where it called from.
    pub addr: SocketAddr,
    shown: Option<Arc<Shown>>,
}

/// What a member showed at its handshake.
#[derive(Debug)]
struct Shown {
    /// Its certificate first.
    chain: Vec<CertificateDer<'static>>,
    /// The content of our credentials under which the chain was found good last.
    good_under: AtomicU64,
    /// Judged only at the handshake, so that a clock that is set back closes no connection.
    is_postdated: bool,
}

/// Why a member's connection is not served. A new one may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stale {
    /// Its time is over; all else about it is good.
    #[error("the certificate of this connection has expired: reconnect")]
    Expired,
    /// Its time had not begun at the handshake; all else about it is good.
    #[error(
        "the certificate of this connection is not valid yet: check the clocks of both machines"
    )]
    Postdated,
    /// The cluster has rolled over to another root.
    #[error("the root CA of this connection's certificate is no longer trusted: reconnect")]
    Untrusted,
}

impl Peer {
    /// Whether the connection's certificate would pass a handshake now. Connections outlive
    /// certificates, and roots that were given up because somebody stole their keys.
    ///
    /// Signatures are looked at again only after our credentials have changed. A stranger showed
    /// nothing that could end.
    ///
    /// # Errors
    /// [`Stale`].
    pub fn still_passes(&self, credentials: &Credentials) -> Result<(), Stale> {
        let (Some(certificate), Some(shown)) = (&self.certificate, &self.shown) else {
            return Ok(());
        };
        let now = UnixTime::now();
        // Before the roots are read: what changes in between is looked at the next time.
        let generation = credentials.generation();
        if shown.good_under.load(Ordering::Relaxed) != generation {
            let members = Arc::clone(&credentials.held().members);
            let (own, between) = shown.chain.split_first().ok_or(Stale::Untrusted)?;
            members.verify_client_cert(own, between, now).map_err(|_| Stale::Untrusted)?;
            shown.good_under.store(generation, Ordering::Relaxed);
        }
        if shown.is_postdated {
            return Err(Stale::Postdated);
        }
        if is_over(certificate, now) { Err(Stale::Expired) } else { Ok(()) }
    }
}

/// Serves a port: yields each connection once its handshake is done. Dropping the stream closes the
/// port; connections that were yielded go on.
#[must_use]
pub fn accept(listener: TcpListener, credentials: &Credentials) -> Accepting {
    let own = credentials.clone();
    Accepting {
        credentials: credentials.clone(),
        handshakes: Handshakes::new(listener, move || Arc::clone(&own.held().server)),
        strangers: Strangers { limiter: Limiter::new(STRANGERS), stay: UNAUTHENTICATED_TIMEOUT },
        workers: WorkerConnections::default(),
        bulk: WorkerConnections::bulk(),
    }
}

/// See [`accept`].
#[derive(Debug)]
pub struct Accepting {
    credentials: Credentials,
    handshakes: Handshakes,
    strangers: Strangers,
    workers: WorkerConnections,
    /// Those of them that have large windows.
    bulk: WorkerConnections,
}

/// How those without a certificate are bounded.
#[derive(Debug)]
struct Strangers {
    limiter: Arc<Limiter>,
    stay: Duration,
}

impl Accepting {
    /// The port that is served.
    ///
    /// # Errors
    /// What the system says.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.handshakes.local_addr()
    }
}

impl futures::Stream for Accepting {
    type Item = io::Result<Incoming>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some((addr, tls)) = ready!(self.handshakes.poll_next_unpin(cx)) {
            let tls =
                tls.inspect_err(|error| tracing::debug!(%addr, %error, "TLS handshake failed"));
            if let Some(incoming) = tls.ok().and_then(|tls| welcome(tls, addr, &mut self)) {
                return Poll::Ready(Some(Ok(incoming)));
            }
        }
        Poll::Ready(None)
    }
}

/// Finds out who has connected; `None` when there is no room for it.
fn welcome(tls: TlsStream<TcpStream>, addr: SocketAddr, port: &mut Accepting) -> Option<Incoming> {
    let Accepting { credentials, strangers, workers, bulk, .. } = port;
    let chain = tls.get_ref().1.peer_certificates().map(<[_]>::to_vec);
    let own = chain.as_ref().and_then(|chain| chain.first());
    let certificate = match own.map(|der| Certificate::from_der(der)).transpose() {
        Ok(certificate) => certificate.map(Arc::new),
        Err(error) => {
            tracing::warn!(%addr, %error, "a certificate of this cluster cannot be read");
            return None;
        }
    };
    let now = UnixTime::now();
    let is_postdated = certificate.as_ref().is_some_and(|it| is_early(it, now));
    let valid = certificate.as_deref().filter(|it| !is_postdated && !is_over(it, now));
    if let Some(chain) = &chain {
        hear_of_recovery(credentials, valid, chain);
    }
    let epoch = credentials.own_epoch();
    credentials.held().epochs.check(epoch).ok()?;
    let stay = match valid {
        Some(_) => None,
        None => Some(Stay {
            slot: strangers.limiter.enter(addr.ip(), Instant::now()).ok()?,
            ended: false,
            bytes: STRANGER_BYTES,
            over: Box::pin(sleep(strangers.stay)),
        }),
    };
    let identity = certificate.as_ref().map(|certificate| certificate.identity.clone());
    let worker = identity.as_ref().filter(|identity| identity.role == NodeRole::Worker);
    let counted = worker.map(|worker| workers.add(&worker.node_id));
    if let Some(None) = counted {
        tracing::debug!(%addr, "a worker has too many connections");
        return None;
    }
    let asks_for_bulk = valid.is_some() && tls.get_ref().1.alpn_protocol() == Some(ALPN_BULK);
    // Beyond its share, a worker is served with the usual windows.
    let bulk = match worker.filter(|_| asks_for_bulk) {
        Some(worker) => bulk.add(&worker.node_id),
        None => asks_for_bulk.then(Counted::default),
    };
    // What was good at the handshake is looked at once more at the first call: the roots may have
    // changed meanwhile.
    let good_under = AtomicU64::new(u64::MAX);
    let shown = chain.map(|chain| Arc::new(Shown { chain, good_under, is_postdated }));
    Some(Incoming {
        tls,
        peer: Peer { identity, certificate, addr, shown },
        stay,
        credentials: credentials.clone(),
        epoch,
        _counted: counted.flatten(),
        bulk,
    })
}

/// Believes the recovery that a client shows if a root has signed it. A cluster with an external CA
/// cannot sign, so a manager's word counts, too. A worker's never does.
///
/// * `valid` - the client's certificate, if it is valid now.
fn hear_of_recovery(
    credentials: &Credentials,
    valid: Option<&Certificate>,
    chain: &[CertificateDer<'_>],
) {
    let news = epochs::shown(chain).filter(|it| it.epoch > credentials.known_epoch());
    let Some(recovery) = news else { return };
    let is_manager = valid.is_some_and(|client| client.identity.role == NodeRole::Manager);
    if is_manager || recovery.is_signed_by(&credentials.roots_pem()) {
        credentials.learn(recovery);
    }
}

fn is_early(certificate: &Certificate, now: UnixTime) -> bool {
    now.as_secs() < certificate.not_before.nanos() / 1_000_000_000
}

fn is_over(certificate: &Certificate, now: UnixTime) -> bool {
    certificate.not_after.nanos() / 1_000_000_000 < now.as_secs()
}

/// A connection after its handshake.
#[derive(Debug)]
pub struct Incoming {
    tls: TlsStream<TcpStream>,
    peer: Peer,
    /// A stranger's time is limited.
    stay: Option<Stay>,
    credentials: Credentials,
    /// Of this manager, when it took the connection.
    epoch: u64,
    _counted: Option<Counted>,
    /// Set if it gets large HTTP/2 windows.
    bulk: Option<Counted>,
}

#[derive(Debug)]
struct Stay {
    slot: Slot,
    /// Had to leave for another, or said too much.
    ended: bool,
    /// What it may still send.
    bytes: usize,
    over: Pin<Box<Sleep>>,
}

impl Incoming {
    /// Who is at the other end.
    #[must_use]
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Whether it has asked for large HTTP/2 windows, and may have them.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        self.bulk.is_some()
    }
}

impl Stay {
    fn poll_over(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Once it has said so, the channel must not be asked again.
        self.ended = self.ended || Pin::new(&mut self.slot.out).poll(cx).is_ready();
        if self.ended { Poll::Ready(()) } else { self.over.as_mut().poll(cx) }
    }
}

impl Connected for Incoming {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Incoming {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.credentials.held().epochs.check(this.epoch)?;
        let Some(stay) = &mut this.stay else {
            return Pin::new(&mut this.tls).poll_read(cx, buf);
        };
        if stay.poll_over(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.tls).poll_read(cx, buf);
        match stay.bytes.checked_sub(buf.filled().len() - before) {
            Some(left) => stay.bytes = left,
            None => {
                stay.ended = true;
                buf.set_filled(before);
                return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
            }
        }
        read
    }
}

impl AsyncWrite for Incoming {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::time::Timestamp;
    use shoal_identity::{Csr, JoinToken, Key, Root, csr};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;
    use crate::Dial;

    fn member(role: NodeRole) -> (Credentials, JoinToken) {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        let now = Timestamp(u64::try_from(now.as_nanos()).unwrap());
        let (root, key) = (Root::found(&[1; 32], now), Key::from_seed(&[2; 32]));
        let identity = Identity { node_id: key.node_id(), role, cluster_id: "alpha".into() };
        let request = Csr::parse(&csr::request(&key)).unwrap();
        let life = Duration::from_secs(3_600);
        let chain = root.issue(&request, &identity, now, life, [3; 16], "");
        let credentials = Credentials::new(&chain, &key, &root.cert_pem()).unwrap();
        (credentials, JoinToken::new(&root.digest(), &[4; 16]))
    }

    fn manager() -> (Credentials, JoinToken) {
        member(NodeRole::Manager)
    }

    #[tokio::test]
    async fn a_worker_has_a_limited_number_of_connections() {
        let (worker, _) = member(NodeRole::Worker);
        let mut port = accept(TcpListener::bind("127.0.0.1:0").await.unwrap(), &manager().0);
        port.workers.most = 2;
        let addr = port.local_addr().unwrap().to_string();
        let (open, mut accepted) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(Ok(mut incoming)) = port.next().await {
                // Settings, empty: the client waits for them.
                incoming.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
                open.send(incoming).unwrap();
            }
        });
        let dial = Dial { handshake_timeout: Duration::from_secs(8), ..Dial::default() };
        let connect = async || crate::connect(&worker, &addr, &dial).await;
        let _open = [connect().await.unwrap(), connect().await.unwrap()];
        assert!(connect().await.is_err());
        drop(accepted.recv().await);
        connect().await.unwrap();
    }

    #[tokio::test]
    async fn only_members_that_ask_get_large_windows_and_a_worker_for_few_connections() {
        let ((worker, token), (manager, _)) = (member(NodeRole::Worker), manager());
        let mut port = accept(TcpListener::bind("127.0.0.1:0").await.unwrap(), &manager);
        port.bulk.most = 1;
        let addr = port.local_addr().unwrap().to_string();
        let usual = Dial { handshake_timeout: Duration::from_secs(8), ..Dial::default() };
        let bulk = usual.clone().bulk();
        let mut connect = async |member: Option<&Credentials>, dial: &Dial| {
            let dialing = async {
                match member {
                    Some(member) => crate::connect(member, &addr, dial).await,
                    None => crate::connect_with_token(&addr, &token, dial).await,
                }
            };
            let accepting = async {
                let mut incoming = port.next().await.unwrap().unwrap();
                // Settings, empty: the client waits for them.
                incoming.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
                incoming
            };
            let (channel, incoming) = tokio::join!(dialing, accepting);
            channel.map(|_| incoming).unwrap()
        };
        assert!(!connect(None, &bulk).await.is_bulk());
        assert!(!connect(Some(&worker), &usual).await.is_bulk());
        let first = connect(Some(&worker), &bulk).await;
        assert!(first.is_bulk() && !connect(Some(&worker), &bulk).await.is_bulk());
        assert!(connect(Some(&manager), &bulk).await.is_bulk());
        drop(first);
        assert!(connect(Some(&worker), &bulk).await.is_bulk());
    }

    #[tokio::test]
    async fn a_stranger_may_stay_for_a_while_and_a_member_as_long_as_it_likes() {
        let (credentials, token) = manager();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut port = accept(listener, &credentials);
        port.strangers.stay = Duration::from_millis(300);
        let addr = port.local_addr().unwrap().to_string();
        let dial = Dial { handshake_timeout: Duration::from_secs(8), ..Dial::default() };

        let stranger = crate::connect_with_token(&addr, &token, &dial);
        let come = async {
            let mut stranger = port.next().await.unwrap().unwrap();
            assert_eq!(stranger.peer().identity, None);
            // Settings, empty: the client waits for them.
            stranger.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
            stranger
        };
        let (mut stranger, _open) = tokio::join!(come, async { stranger.await.unwrap() });
        let member = crate::connect(&credentials, &addr, &dial);
        let come = async {
            let mut member = port.next().await.unwrap().unwrap();
            assert_eq!(member.peer().identity, Some(credentials.identity()));
            member.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
            member
        };
        let (mut member, _open) = tokio::join!(come, async { member.await.unwrap() });

        let mut said = Vec::new();
        let ended = stranger.read_to_end(&mut said).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        // And it stays ended.
        assert!(stranger.read(&mut [0; 1]).await.is_err());
        // It was heard until then; the member is heard without an end.
        assert!(said.starts_with(b"PRI * HTTP/2.0"));
        let listening = timeout(port.strangers.stay * 2, member.read_to_end(&mut said));
        assert!(listening.await.is_err());
    }

    #[tokio::test]
    async fn a_stranger_that_says_too_much_is_not_heard_to_the_end() {
        let (credentials, token) = manager();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut port = accept(listener, &credentials);
        let tcp = TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
        let config = crate::verify::client()
            .with_custom_certificate_verifier(Arc::new(crate::verify::Pinned::new(
                token.root_digest,
            )))
            .with_no_client_auth();
        let name = rustls::pki_types::ServerName::try_from(shoal_identity::MANAGER).unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let (tls, stranger) = tokio::join!(connector.connect(name, tcp), port.next());
        let (mut tls, mut stranger) = (tls.unwrap(), stranger.unwrap().unwrap());
        let talk = tokio::spawn(async move { tls.write_all(&vec![0; 2 * STRANGER_BYTES]).await });
        let mut said = Vec::new();
        let ended = stranger.read_to_end(&mut said).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::QuotaExceeded);
        assert!(said.len() <= STRANGER_BYTES, "{}", said.len());
        assert!(stranger.read(&mut [0; 1]).await.is_err());
        drop(stranger);
        // It ran into a closed connection, or had all in the system's buffers.
        let _ = talk.await.unwrap();
    }
}
