//! Reads the archive that `image load` sends.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use shoal_api::bulk::PIECE_BYTES;
use tokio::io::DuplexStream;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::JoinHandle;
use tokio_util::io::SyncIoBridge;

use crate::Usage;

/// What is loaded, and how much of it was read.
pub(super) struct Archive {
    pub(super) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(super) name: PathBuf,
    pub(super) packing: Option<JoinHandle<io::Result<()>>>,
    pub(super) bar: ProgressBar,
}

impl Archive {
    pub(super) async fn open(args: &Args) -> anyhow::Result<Self> {
        let (mut packing, mut size) = (None, None);
        let (reader, name): (Box<dyn AsyncRead + Send + Unpin>, _) = match &args.input {
            Some(path) if path.is_dir() => {
                let (archive, packed) = pack(path.clone());
                packing = Some(packed);
                (Box::new(archive), path.clone())
            }
            Some(path) => {
                let file = tokio::fs::File::open(path).await;
                let file = file.with_context(|| format!("open {}", path.display()))?;
                size = file.metadata().await.ok().map(|file| file.len()).filter(|size| *size > 0);
                (Box::new(file), path.clone())
            }
            None if io::stdin().is_terminal() => {
                return Err(Usage("requested load from stdin, but stdin is empty".into()).into());
            }
            None => (Box::new(tokio::io::stdin()), "standard input".into()),
        };
        // Drawn on standard error, where that is a terminal.
        let bar = if args.quiet { ProgressBar::hidden() } else { ProgressBar::no_length() };
        let template = if size.is_some() { "{bytes}/{total_bytes}" } else { "{bytes}" };
        let style = ProgressStyle::with_template(template).expect("the template is well formed");
        let bar = bar.with_style(style);
        size.into_iter().for_each(|size| bar.set_length(size));
        Ok(Self { reader, name, packing, bar })
    }

    /// The next piece; `None` behind the last one.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        let read = || format!("read {}", self.name.display());
        let mut data = Vec::with_capacity(PIECE_BYTES);
        let length = self.reader.read_buf(&mut data).await.with_context(read)?;
        self.bar.inc(length as u64);
        if length > 0 {
            return Ok(Some(data.into()));
        }
        self.bar.finish_and_clear();
        if let Some(packed) = self.packing.take() {
            packed.await?.with_context(read)?;
        }
        Ok(None)
    }
}

/// Flags of `shoal image load`.
#[derive(clap::Args)]
pub struct Args {
    /// Read from a file or an OCI layout directory instead of standard input.
    #[arg(short, long, value_name = "PATH")]
    pub(super) input: Option<PathBuf>,
    /// Load the images on every node. An image that is in no registry must be on each node that may
    /// run its tasks.
    #[arg(long)]
    pub(super) all_nodes: bool,
    /// Print only the loaded images.
    #[arg(short, long)]
    pub(super) quiet: bool,
}

/// A directory's files as an archive, which is written while it is read, and what came of that.
pub(super) fn pack(directory: PathBuf) -> (DuplexStream, JoinHandle<io::Result<()>>) {
    let (archive, end) = tokio::io::duplex(PIECE_BYTES);
    let packed = tokio::task::spawn_blocking(move || {
        let mut archive = tar::Builder::new(SyncIoBridge::new(end));
        archive.append_dir_all("", directory)?;
        archive.into_inner()?.flush()
    });
    (archive, packed)
}
