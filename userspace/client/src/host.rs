//! The address of a daemon, and how to connect to it: by a Unix socket or by SSH.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use hyper_util::rt::TokioIo;
use shoal_api::bulk::FRAME_BYTES;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::error::NoDaemon;
use crate::ssh::Destination;

/// How long a daemon may be silent until the user is told what the command waits for.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// The HTTP/2 client preface, followed by an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Where a daemon is.
#[derive(Clone, Debug)]
pub enum Host {
    /// A socket on this host.
    Local(PathBuf),
    /// A daemon on another host.
    Ssh(Destination),
}

impl std::str::FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix://") {
            Some(path) => Ok(Self::Local(path.into())),
            None => Ok(Self::Ssh(text.parse()?)),
        }
    }
}

impl Host {
    /// Opens the connection.
    ///
    /// * `on_wait` - receives a notice if the daemon is slow to respond.
    pub(crate) async fn connect(&self, on_wait: fn(&str)) -> anyhow::Result<Channel> {
        // The first attempt is made here, since tonic would wrap its error twice.
        let mut first = match self {
            Host::Local(socket) => Self::wait_for(socket, on_wait).await.map(|()| None)?,
            Host::Ssh(host) => Some(host.dial().await.map_err(|error| {
                NoDaemon(format!("Cannot connect to the Shoal daemon at {host}: {error:#}"))
            })?),
        };
        let host = self.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let (first, host) = (first.take(), host.clone());
            async move {
                let stream = match (first, host) {
                    (Some(stream), _) => Ok(stream),
                    (None, Host::Local(socket)) => UnixStream::connect(socket).await,
                    (None, Host::Ssh(host)) => host.dial().await.map_err(std::io::Error::other),
                };
                stream.map(TokioIo::new)
            }
        });
        let endpoint = Endpoint::from_static("http://shoal.local").max_frame_size(FRAME_BYTES);
        endpoint
            .connect_with_connector(connector)
            .await
            .context("the Shoal daemon does not respond")
    }

    async fn wait_for(socket: &Path, on_wait: fn(&str)) -> anyhow::Result<()> {
        let shown = socket.display().to_string();
        if shown.contains("://") {
            anyhow::bail!(NoDaemon(format!(
                "invalid socket {shown}: use the path of a Unix socket, or `shoal -H \
                 ssh://USER@HOST` for another host"
            )));
        }
        let tried = UnixStream::connect(socket).await;
        let mut stream = tried.map_err(|error| {
            NoDaemon(match error.kind() {
                ErrorKind::PermissionDenied => format!(
                    "permission denied while trying to connect to the Shoal daemon at \
                     unix://{shown}: run the command as root"
                ),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => format!(
                    "Cannot connect to the Shoal daemon at unix://{shown}. Is the shoal daemon \
                     running?"
                ),
                _ => format!("Cannot connect to the Shoal daemon at unix://{shown}: {error}"),
            })
        })?;
        // A daemon binds its socket before it serves. The real connection reports any error.
        let mut response = std::pin::pin!(async {
            stream.write_all(GREETING).await?;
            stream.read_u8().await
        });
        if tokio::time::timeout(WAIT_NOTICE_DELAY, &mut response).await.is_err() {
            on_wait(&format!(
                "The Shoal daemon at unix://{shown} does not respond yet: it may be starting. \
                 Waiting for it."
            ));
            let _ = response.await;
        }
        Ok(())
    }
}
