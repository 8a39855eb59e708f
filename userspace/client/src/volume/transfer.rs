//! A volume's archive on its way from a node or to one.
//!
//! Dropping any of these futures cancels the transfer. The target then has what it had before or,
//! if it was already renaming the copy, the whole copy.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use shoal_api::{
    ExportVolumeRequest, ImportVolumeRequest, Service, VolumePiece, VolumeRef, escape,
};
use shoal_proxy::response::TIMEOUT;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::node::NodeRuntime;

/// For the target to sync the copy and to delete the files that it replaces.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// An archive. It ends with its last piece or with an error.
pub type Chunks = BoxStream<'static, Result<VolumePiece>>;
/// Makes an observer of the pieces of one archive or round.
pub type Meter = fn() -> Box<dyn FnMut(&VolumePiece) + Send>;

/// Copies a volume as one archive, as nodes of release 0.3.0 need it. Returns the archive's size.
///
/// # Errors
/// The source is mounted or changed during the copy, the target refuses, or a node fails.
pub(super) async fn copy(
    volume: VolumeRef,
    from: &NodeRuntime<'_>,
    to: &NodeRuntime<'_>,
    meter: Meter,
) -> Result<u64> {
    let request = ExportVolumeRequest { volume: Some(volume.clone()), ..<_>::default() };
    let chunks = download(from, request).await?;
    upload(to, volume, true, chunks.inspect_ok(meter()).boxed()).await
}

/// Names a volume in the runtime that runs its service's tasks.
pub fn reference(name: &str, services: &[Service]) -> VolumeRef {
    let images = services.iter().filter_map(|service| service.image_using(name));
    VolumeRef { name: name.to_owned(), native: images.map(|it| it.starts_with("rootfs:")).min() }
}

/// Starts an export.
pub async fn download(node: &NodeRuntime<'_>, request: ExportVolumeRequest) -> Result<Chunks> {
    let name = node.name.clone();
    let chunks = in_time(node.export_volume(request)).await.flatten();
    let chunks = chunks.map_err(|error| on_node(&name, error))?;
    let checked = stream::try_unfold(Some(chunks), |chunks| async {
        let Some(mut chunks) = chunks else { return Ok(None) };
        let piece = next_piece(&mut chunks).await?;
        let rest = (!piece.last).then_some(chunks);
        Ok(Some((piece, rest)))
    });
    Ok(checked.map_err(move |error| on_node(&name, error)).boxed())
}

/// Waits for a piece that must come.
pub(super) async fn next_piece(chunks: &mut Chunks) -> Result<VolumePiece> {
    let piece = in_time(chunks.next()).await?.context("the connection was lost")??;
    ensure!(piece.error.is_empty(), "{}", escape::terminal(&piece.error));
    Ok(piece)
}

/// Imports an archive, and returns its size.
pub async fn upload(
    node: &NodeRuntime<'_>,
    volume: VolumeRef,
    replace: bool,
    mut chunks: Chunks,
) -> Result<u64> {
    let ((sender, requests), mut bytes) = (mpsc::channel(4), 0);
    let feed = async {
        sender.send(ImportVolumeRequest { volume: Some(volume), replace, piece: None }).await.ok();
        while let Some(piece) = chunks.try_next().await? {
            bytes += piece.data.len() as u64;
            let request = ImportVolumeRequest { piece: Some(piece), ..Default::default() };
            let sent = in_time(sender.send(request)).await;
            // The node's response says why it takes no more.
            if sent.map_err(|error| on_node(&node.name, error))?.is_err() {
                break;
            }
        }
        drop(sender);
        sleep(COMMIT_TIMEOUT).await;
        bail!("node {} did not finish the import: check its disk", node.name)
    };
    tokio::select! {
        done = node.import_volume(requests.into()) => done.map_err(|it| on_node(&node.name, it)),
        failed = feed => failed,
    }?;
    Ok(bytes)
}

pub(super) async fn in_time<T>(step: impl Future<Output = T>) -> Result<T> {
    let stalled = |_| anyhow!("no progress for {} s: check the node", TIMEOUT.as_secs());
    timeout(TIMEOUT, step).await.map_err(stalled)
}

pub(super) fn on_node(name: &str, error: anyhow::Error) -> anyhow::Error {
    let error = error
        .downcast()
        .map_or_else(|other| other, |it: tonic::Status| anyhow!("{}", it.message()));
    error.context(format!("node {name}"))
}
