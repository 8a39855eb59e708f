//! The same answers for other machines: whoever shows a certificate of our authority is led to the
//! socket.
//!
//! Handshakes are bounded apart from clients, so a stranger takes no client's place. A node's
//! certificate is refused even if `ca.pem` has signed it: with the cluster's root there, every
//! worker would command the cluster.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use shoal_api::text;
use shoal_identity::{Certificate, digest_hex};
use shoal_loops::End;
use shoal_transport::Handshakes;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use tokio_rustls::server::TlsStream;
use tokio_stream::StreamExt as _;
use tracing::{debug, info, warn};
use x509_cert::der::Decode as _;

/// Connections with a certificate at a time; the next ones wait.
const CLIENTS_MAX: usize = 1_024;
/// Refusals that are logged in one [`REFUSALS_PERIOD`]; the others are counted.
const REFUSALS_MAX: u32 = 10;
const REFUSALS_PERIOD: Duration = Duration::from_secs(60);

/// The open port.
pub struct Remote {
    listener: std::net::TcpListener,
    tls: Arc<ServerConfig>,
    socket: PathBuf,
}

/// Keeps strangers from flooding the log.
#[derive(Default)]
struct Refusals {
    period_end: Option<Instant>,
    /// In this period.
    logged: u32,
    /// Since the last one that was logged.
    unlogged: u64,
}

impl Remote {
    /// Opens it.
    ///
    /// * `dir` - with `ca.pem`, `cert.pem` and `key.pem`, as Docker's client has them.
    /// * `socket` - where clients are led to.
    ///
    /// # Errors
    /// A file is missing or makes no sense, or the port is taken.
    pub fn bind(addr: SocketAddr, dir: &Path, socket: &Path) -> anyhow::Result<Self> {
        let tls = config(dir).context("--api-addr needs certificates")?;
        let listener = std::net::TcpListener::bind(addr)
            .with_context(|| format!("cannot listen on --api-addr {addr}"))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, tls: Arc::new(tls), socket: socket.to_owned() })
    }

    /// Leads clients to the socket.
    pub async fn serve(self) -> End {
        let Self { listener, tls, socket } = self;
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => return End::Failed(error.to_string()),
        };
        if let Ok(addr) = listener.local_addr() {
            info!(%addr, "answers clients of the Docker Engine API that show a certificate");
        }
        let mut handshakes = Handshakes::new(listener, move || Arc::clone(&tls));
        let (mut clients, mut refusals) = (JoinSet::new(), Refusals::default());
        while let Some((client, stream)) = handshakes.next().await {
            let stream = stream.map_err(anyhow::Error::from).and_then(|it| admit(client, it));
            let Ok(stream) = stream.inspect_err(|error| refusals.log(client, error)) else {
                continue;
            };
            let socket = socket.clone();
            clients.spawn(async move {
                if let Err(error) = lead(stream, &socket).await {
                    debug!(%client, %error, "a client of the Engine API went away");
                }
            });
            while clients.try_join_next().is_some() {}
            if clients.len() >= CLIENTS_MAX {
                clients.join_next().await;
            }
        }
        End::Failed("the port of --api-addr was closed".to_owned())
    }
}

impl Refusals {
    fn log(&mut self, client: SocketAddr, error: impl Display) {
        match self.count(Instant::now()) {
            Some(unlogged) => {
                warn!(%client, %error, unlogged, "refused a client of the Engine API");
            }
            None => debug!(%client, %error, "refused a client of the Engine API"),
        }
    }

    /// Counts a refusal. If it is to be logged, gives the number of those before it that were not.
    fn count(&mut self, now: Instant) -> Option<u64> {
        if self.period_end.is_none_or(|end| now >= end) {
            (self.period_end, self.logged) = (Some(now + REFUSALS_PERIOD), 0);
        }
        if self.logged == REFUSALS_MAX {
            self.unlogged += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.unlogged))
    }
}

/// Logs who has connected, unless it is a node.
fn admit(client: SocketAddr, stream: TlsStream<TcpStream>) -> anyhow::Result<TlsStream<TcpStream>> {
    let der = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let der = der.context("it has shown no certificate")?;
    if let Ok(node) = Certificate::from_der(der) {
        bail!(
            "its certificate has the subject of node {}: give clients a CA of their own, not the \
             cluster's root, and other subjects",
            node.identity.node_id
        );
    }
    let subject = x509_cert::Certificate::from_der(der).map(|it| it.tbs_certificate.subject);
    let subject = subject.map(|subject| subject.to_string()).unwrap_or_default();
    info!(%client, subject, sha256 = digest_hex(der), "a client of the Engine API connected");
    Ok(stream)
}

async fn lead(mut client: TlsStream<TcpStream>, socket: &Path) -> anyhow::Result<()> {
    let mut own = UnixStream::connect(socket).await?;
    copy_bidirectional(&mut client, &mut own).await?;
    Ok(())
}

fn config(dir: &Path) -> anyhow::Result<ServerConfig> {
    let read = |name: &str| -> anyhow::Result<String> {
        let path = dir.join(name);
        let bytes = std::fs::read(&path);
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(text::decode_ascii(&bytes))
    };
    let certificates = |name: &str| -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let (path, text) = (dir.join(name), read(name)?);
        let found = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let found = found.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(!found.is_empty(), "{} has no certificate", path.display());
        Ok(found)
    };
    let mut roots = RootCertStore::empty();
    for root in certificates("ca.pem")? {
        roots.add(root).with_context(|| format!("{}/ca.pem", dir.display()))?;
    }
    let key = PrivateKeyDer::from_pem_slice(read("key.pem")?.as_bytes());
    let key = key.with_context(|| format!("cannot read {}/key.pem", dir.display()))?;
    let provider = Arc::new(ring::default_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config?.with_client_cert_verifier(clients.build()?);
    let config = config.with_single_cert(certificates("cert.pem")?, key);
    config.with_context(|| format!("{}/cert.pem and key.pem", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("/ca.pem"), "{error:#}");
        std::fs::write(dir.path().join("ca.pem"), "no certificate").unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").ends_with("ca.pem has no certificate"), "{error:#}");
        let root = shoal_identity::Root::found(&[7; 32], shoal_api::time::Timestamp::default());
        // As an editor of Windows saves it.
        let saved = format!("\u{feff}{}", root.cert_pem());
        std::fs::write(dir.path().join("ca.pem"), saved).unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("/key.pem"), "{error:#}");
    }

    #[test]
    fn ten_refusals_a_minute_are_logged_and_the_others_counted() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let logged: Vec<_> = (0..1_000).filter_map(|_| refusals.count(now)).collect();
        assert_eq!(logged, [0; 10]);
        assert_eq!(refusals.count(now + REFUSALS_PERIOD / 2), None);
        assert_eq!(refusals.count(now + REFUSALS_PERIOD), Some(991));
        assert_eq!(refusals.count(now + REFUSALS_PERIOD), Some(0));
    }
}
