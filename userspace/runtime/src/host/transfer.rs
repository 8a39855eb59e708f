//! Export and import of local volumes, of either runtime.
//!
//! A transfer does not keep a task from starting. It checks the volume before and after, and it is
//! the transfer that fails.

use std::fs::File;
use std::path::PathBuf;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use shoal_api::{ExportVolumeRequest, Volume, VolumePiece, VolumeRef};
use shoal_images::bulk::{self, Pieces, QUEUE};
use shoal_images::volume::{Checksum, Survey, pack, unpack};
use tokio::sync::{mpsc, oneshot};

use super::pieces;
use super::place::Place;
use super::runtimes::Runtimes;
use crate::disk_usage::room_bytes;
use crate::native::volumes::{Users, VolumeError, blocking, failed, scratch_name};

impl Runtimes {
    /// A volume's archive. Unless forced, it ends with an error if the volume was used meanwhile.
    ///
    /// # Errors
    /// There is no such volume, its files are not on this node, or it is outdated or mounted.
    pub fn export_volume(
        &self,
        request: ExportVolumeRequest,
    ) -> BoxFuture<'_, Result<BoxStream<'static, VolumePiece>, VolumeError>> {
        Box::pin(async move {
            let ExportVolumeRequest { volume, force, outdated, xxh3 } = request;
            let place = self.place(volume.unwrap_or_default(), true).await?;
            let volume = place.source(outdated).await?;
            let users = if force { None } else { Some(place.unmounted().await?) };
            let checksum = if xxh3 { Checksum::Xxh3 } else { Checksum::Sha256 };
            let (sender, pieces) = mpsc::channel(QUEUE);
            tokio::spawn(async move {
                let outcome = export(&place, volume, users, checksum, sender.clone()).await;
                // The caller may be gone.
                let _ = sender.send(pieces::end(&outcome)).await;
            });
            Ok(pieces::with_keepalive(pieces))
        })
    }

    /// Creates or fills a volume from an archive: all of it or, also when dropped, nothing.
    ///
    /// # Errors
    /// The volume is mounted, or not empty without `replace`; the archive is bad or too large.
    pub fn import_volume(
        &self,
        volume: VolumeRef,
        replace: bool,
        pieces: BoxStream<'static, VolumePiece>,
    ) -> BoxFuture<'_, Result<(), VolumeError>> {
        Box::pin(async move {
            let place = self.target(volume, replace).await?;
            let ((feed, archive), (caller, outcome)) = (bulk::pipe(), oneshot::channel());
            // A task of its own, so that it cleans up after a caller that has gone.
            tokio::spawn(async move {
                let scratch = scratch_name();
                let imported =
                    import(&place, &scratch, archive, replace, || caller.is_closed()).await;
                place.discard(scratch).await;
                let _ = caller.send(imported);
            });
            let feed = async move {
                pieces::feed(pieces, feed).await;
                std::future::pending().await
            };
            tokio::select! {
                outcome = outcome => outcome.map_err(|error| VolumeError::Failed(error.to_string()))?,
                never = feed => never,
            }
        })
    }
}

/// * `before` - the volume's users at the start, unless the export is forced.
async fn export(
    place: &Place,
    volume: Volume,
    before: Option<Users>,
    checksum: Checksum,
    pieces: mpsc::Sender<VolumePiece>,
) -> Result<(), VolumeError> {
    let root = PathBuf::from(&volume.mountpoint);
    let (packed, survey) = blocking(move || {
        let root = volume.mountpoint.as_ref();
        let packed = Survey::of(root).and_then(|survey| {
            let sink = pieces::sink(pieces, survey.archive_bytes());
            Ok((pack(root, volume.labels, &survey, checksum, sink)?, survey))
        });
        packed.map_err(|error| failed("read", root, &error))
    })
    .await?;
    if let Some(before) = before {
        place.check_unchanged(root, survey, &before).await?;
    }
    blocking(|| packed.finish().map_err(|it| VolumeError::Failed(it.to_string()))).await
}

async fn import(
    place: &Place,
    scratch: &str,
    archive: Pieces,
    replace: bool,
    is_cancelled: impl Fn() -> bool,
) -> Result<(), VolumeError> {
    let staged = place.stage(scratch).await?;
    let root = staged.clone();
    let labels = blocking(move || {
        let failed = |error| failed("write", &root, &error);
        // Opened first, so that the sync reports every failed write since.
        let disk = File::open(&root).map_err(failed)?;
        let unpacked = unpack(archive, &root, room_bytes(&root).map_err(failed)?, replace);
        let labels = unpacked.map_err(|error| VolumeError::Invalid(error.to_string()))?;
        rustix::fs::syncfs(disk).map_err(|errno| failed(errno.into()))?;
        Ok(labels)
    })
    .await?;
    place.commit((scratch, staged), labels, replace, is_cancelled).await
}
