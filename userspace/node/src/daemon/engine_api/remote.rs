//! The Engine API over mutual TLS, for other machines.
//!
//! Handshakes are bounded apart from clients, so a stranger takes no client's place. A node's
//! certificate is refused even if `ca.pem` has signed it: with the cluster's root there, every
//! worker would command the cluster.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use shoal_engine_api::ForTls;
use shoal_identity::{Certificate, digest_hex};
use shoal_loops::End;
use shoal_transport::Handshakes;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_stream::StreamExt as _;
use tracing::{debug, info, warn};
use x509_cert::der::Decode as _;

use crate::daemon::client_tls;

/// Connections with a certificate at a time; the next ones wait.
const CLIENTS_MAX: usize = 1_024;
/// Refusals that are logged in one [`REFUSALS_PERIOD`]; the others are counted.
const REFUSALS_MAX: u32 = 10;
const REFUSALS_PERIOD: Duration = Duration::from_secs(60);

/// The open port.
pub struct Remote {
    listener: std::net::TcpListener,
    tls: Arc<ServerConfig>,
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
    ///
    /// # Errors
    /// A file is missing or makes no sense, or the port is taken.
    pub fn bind(addr: SocketAddr, dir: &Path) -> anyhow::Result<Self> {
        let tls = client_tls::config(dir).context("--api-addr needs certificates")?;
        let listener = std::net::TcpListener::bind(addr)
            .with_context(|| format!("cannot listen on --api-addr {addr}"))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, tls: Arc::new(tls) })
    }

    /// Serves clients.
    pub async fn serve(self, api: ForTls) -> End {
        let Self { listener, tls } = self;
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => return End::Failed(error.to_string()),
        };
        if let Ok(addr) = listener.local_addr() {
            info!(%addr, "serving the Docker Engine API with mutual TLS");
        }
        let mut handshakes = Handshakes::new(listener, move || Arc::clone(&tls));
        let (mut clients, mut refusals) = (JoinSet::new(), Refusals::default());
        while let Some((client, stream)) = handshakes.next().await {
            let stream =
                stream.map_err(anyhow::Error::from).and_then(|it| Ok((admit(client, &it)?, it)));
            let Ok((subject, stream)) = stream.inspect_err(|error| refusals.log(client, error))
            else {
                continue;
            };
            clients
                .spawn(api.clone().serve(stream, shoal_audit::Peer::Certificate(subject, client)));
            while clients.try_join_next().is_some() {}
            if clients.len() >= CLIENTS_MAX {
                clients.join_next().await;
            }
        }
        End::Failed("the --api-addr listener was closed".to_owned())
    }
}

impl Refusals {
    fn log(&mut self, client: SocketAddr, error: impl Display) {
        match self.count(Instant::now()) {
            Some(unlogged) => {
                warn!(%client, %error, unlogged, "rejected an Engine API client");
            }
            None => debug!(%client, %error, "rejected an Engine API client"),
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

/// Logs and returns who has connected, unless it is a node.
fn admit(client: SocketAddr, stream: &TlsStream<TcpStream>) -> anyhow::Result<String> {
    let der = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let der = der.context("it presented no certificate")?;
    if let Ok(node) = Certificate::from_der(der) {
        bail!(
            "its certificate has the subject of node {}: give clients a CA of their own, not the \
             cluster's root, and other subjects",
            node.identity.node_id
        );
    }
    let subject =
        x509_cert::Certificate::from_der(der).map(|it| it.tbs_certificate().subject().clone());
    let subject = subject.map(|subject| subject.to_string()).unwrap_or_default();
    info!(%client, subject, sha256 = digest_hex(der), "Engine API client connected");
    Ok(subject)
}

#[cfg(test)]
mod tests {
    use super::*;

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
