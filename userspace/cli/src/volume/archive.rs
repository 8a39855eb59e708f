//! `shoal volume export` and `import`: a volume as a tar file.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use shoal_api::bulk::PIECE_BYTES;
use shoal_api::volume_use::VIEW_TIMEOUT;
use shoal_api::{ExportVolumeRequest, VolumePiece, VolumeState};
use shoal_client::Client;
use shoal_client::node::NodeRuntime;
use shoal_client::volume::transfer::{Chunks, download, reference, upload};
use shoal_shim::widen_pipe;
use shoal_terminal::{Usage, say};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::inventory::{Inventory, Scope};
use super::progress::with_progress;
use crate::partial_file::Partial;

/// Flags and arguments of `shoal volume export`.
#[derive(clap::Args)]
pub struct ExportArgs {
    /// Node to read from, by name or ID [default: the one that has the volume].
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Write to a file instead of standard output. It is replaced only by a complete archive.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Export a mounted volume. The archive may be inconsistent.
    #[arg(short, long)]
    force: bool,
    /// Export a copy that was moved or abandoned, and lacks what was written since.
    #[arg(long)]
    outdated: bool,
    /// Do not show progress.
    #[arg(short, long)]
    quiet: bool,
    /// Name.
    #[arg(value_name = "VOLUME")]
    volume: String,
}

/// Flags and arguments of `shoal volume import`.
#[derive(clap::Args)]
pub struct ImportArgs {
    /// Node to write to, by name or ID [default: the one that has the volume, else this host].
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Delete the volume's existing files.
    #[arg(long)]
    replace: bool,
    /// On a node with a Docker Engine, import for tasks with a rootfs: image.
    #[arg(long)]
    native: bool,
    /// Do not show progress.
    #[arg(short, long)]
    quiet: bool,
    /// Name.
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// A tar archive: plain, gzip or zstd [default: standard input].
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Writes a volume's archive.
pub async fn export(client: &Client, args: ExportArgs) -> Result<()> {
    let (name, output) = (&args.volume, args.output.filter(|path| path != "-"));
    if output.is_none() && io::stdout().is_terminal() {
        bail!(Usage("refusing to write an archive to a terminal: use -o, or redirect".into()));
    }
    let inventory = Scope { node: args.node.into_iter().collect() }.list(client, false).await?;
    let node = holder(&inventory, name)?.with_context(|| format!("get {name}: no such volume"))?;
    let volume = Some(reference(name, inventory.services()));
    let request =
        ExportVolumeRequest { volume, force: args.force, outdated: args.outdated, xxh3: true };
    let chunks = download(node, request).await?;
    let chunks = if args.quiet { chunks } else { with_progress(chunks) };
    let Some(path) = output else {
        widen_pipe(io::stdout());
        // `Stdout` would look for line feeds, and split each write at the last one.
        return write(chunks, File::from(io::stdout().as_fd().try_clone_to_owned()?)).await;
    };
    let mut partial = Partial::new(&path)?;
    partial.write_all(chunks.map_ok(|piece| piece.data)).await?;
    partial.finish(true)
}

/// Creates or fills a volume from an archive.
pub async fn import(client: &Client, args: ImportArgs) -> Result<()> {
    let (name, chunks) = (&args.volume, read(args.file.as_deref().filter(|path| *path != "-"))?);
    let inventory = Scope { node: args.node.into_iter().collect() }.list(client, false).await?;
    let node = holder(&inventory, name)?.unwrap_or(&inventory.default_node);
    let mut volume = reference(name, inventory.services());
    volume.native = args.native.then_some(true).or(volume.native);
    let chunks = if args.quiet { chunks } else { with_progress(chunks) };
    upload(node, volume, args.replace, chunks).await?;
    say(&format!("Imported {name} on {}\n", node.name));
    if inventory.on_manager {
        // Without quorum, the node's report has to do.
        timeout(VIEW_TIMEOUT, super::copies::note_import(client, name, &node.id)).await.ok();
    }
    Ok(())
}

/// The only node that has a volume of this name, apart from outdated copies.
fn holder<'a>(inventory: &'a Inventory<'_>, name: &str) -> Result<Option<&'a NodeRuntime<'a>>> {
    inventory.complete()?;
    let mut found = inventory.named(name).unwrap_or_default();
    let is_outdated =
        |it| inventory.location(it).is_some_and(|it| it.state() == VolumeState::Outdated);
    if !found.iter().all(|it| is_outdated(*it)) {
        found.retain(|it| !is_outdated(*it));
    }
    // Both runtimes of a node may have one.
    found.dedup_by(|a, b| a.0.id == b.0.id);
    let nodes: Vec<_> = found.iter().map(|(node, _)| &*node.name).collect();
    ensure!(nodes.len() < 2, "volume {name} exists on {}: choose with --node", nodes.join(", "));
    Ok(found.pop().map(|(node, _)| node))
}

async fn write(mut chunks: Chunks, mut output: impl Write) -> Result<()> {
    while let Some(piece) = chunks.try_next().await? {
        output.write_all(&piece.data).context("write the archive")?;
    }
    output.flush().context("write the archive")
}

/// Reads a file, or else standard input.
fn read(path: Option<&Path>) -> Result<Chunks> {
    let (total_bytes, mut input): (_, Box<dyn Read + Send>) = match path {
        Some(path) => {
            let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
            (file.metadata()?.len(), Box::new(file))
        }
        None if io::stdin().is_terminal() => {
            bail!(Usage("specify an archive, or pipe one to standard input".into()))
        }
        None => {
            widen_pipe(io::stdin());
            (0, Box::new(io::stdin()))
        }
    };
    let (sender, chunks) = tokio::sync::mpsc::channel(1);
    // Not a thread of the runtime, whose end would wait for a silent pipe.
    std::thread::spawn(move || {
        loop {
            let mut data = Vec::with_capacity(PIECE_BYTES);
            let read = input.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut data);
            let last = !matches!(read, Ok(1..));
            let piece = read.map(|_| VolumePiece {
                data: data.into(),
                last,
                total_bytes,
                error: String::new(),
            });
            if sender.blocking_send(piece.context("read the archive")).is_err() || last {
                break;
            }
        }
    });
    Ok(ReceiverStream::new(chunks).boxed())
}
