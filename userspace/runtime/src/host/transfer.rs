//! Export and import of local volumes, of either runtime.
//!
//! A transfer does not keep a task from starting. It checks the volume before and after, and it is
//! the transfer that fails.

use std::fs::{self, DirBuilder, File};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::Either;
use futures::stream::{self, BoxStream, StreamExt as _};
use shoal_api::{ExportVolumeRequest, Volume, VolumePiece, VolumeRef};
use shoal_images::volume::{Survey, pack, unpack};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::pieces::{PIECE_BYTES, Reader, Writer};
use super::runtimes::Runtimes;
use crate::disk_usage::room_bytes;
use crate::docker::host::{EngineHost, MOUNTING};
use crate::native::volumes::{
    Store, Users, VolumeError, blocking, check_name, failed, is_local, scratch_name, swap_in,
};

/// Pieces that wait between the network and the disk.
const QUEUE: usize = 4;
/// An export that is busy with millions of files sends an empty piece this often.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// A volume's name in one runtime. The volume need not exist.
#[derive(Clone)]
pub(super) struct Place {
    name: String,
    owner: Owner,
}

#[derive(Clone)]
enum Owner {
    Native(Store),
    Engine(EngineHost),
}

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
            let ExportVolumeRequest { volume, force, outdated } = request;
            let place = self.place(volume.unwrap_or_default(), true).await?;
            let name = &place.name;
            let volume = place.plain().await?.ok_or_else(|| VolumeError::NotFound(name.clone()))?;
            if volume.stamp.as_ref().is_some_and(|it| it.outdated) && !outdated {
                return Err(VolumeError::Conflict(format!(
                    "volume {name} was moved or abandoned, so this copy is outdated: export the \
                 current one on a manager, or this one with --outdated"
                )));
            }
            let users = place.users().await?;
            if users.is_mounted && !force {
                return Err(VolumeError::Conflict(format!(
                    "volume {name} is mounted, so a copy may be inconsistent: stop its tasks, or \
                 export it with --force"
                )));
            }
            let (sender, pieces) = mpsc::channel(QUEUE);
            tokio::spawn(async move {
                let end =
                    match place.export(volume, (!force).then_some(users), sender.clone()).await {
                        Ok(()) => VolumePiece { last: true, ..VolumePiece::default() },
                        Err(error) => {
                            VolumePiece { error: error.to_string(), ..VolumePiece::default() }
                        }
                    };
                // The caller may be gone.
                let _ = sender.send(end).await;
            });
            let pieces = stream::unfold(pieces, |mut pieces| async {
                let next = timeout(KEEPALIVE, pieces.recv()).await;
                Some((next.unwrap_or_else(|_| Some(VolumePiece::default()))?, pieces))
            });
            Ok(pieces.boxed())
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
        mut pieces: BoxStream<'static, VolumePiece>,
    ) -> BoxFuture<'_, Result<(), VolumeError>> {
        Box::pin(async move {
            let may_fall_back = volume.native.is_none();
            let place = self.place(volume, may_fall_back).await?;
            place.check_target(replace).await?;
            let ((sender, queue), (caller, outcome)) = (mpsc::channel(QUEUE), oneshot::channel());
            // A task of its own, so that it cleans up after a caller that has gone.
            tokio::spawn(async move {
                let (scratch, archive) = (scratch_name(), Reader::new(queue));
                let imported =
                    place.import(&scratch, archive, replace, || caller.is_closed()).await;
                if let Err(error) = place.discard(scratch).await {
                    tracing::warn!(%error, "failed to delete the files of an import; retrying at the next start");
                }
                let _ = caller.send(imported);
            });
            let feed = async move {
                while let Some(piece) = pieces.next().await
                    && sender.send(piece).await.is_ok()
                {}
                drop(sender);
                std::future::pending().await
            };
            tokio::select! {
                outcome = outcome => outcome.map_err(|error| VolumeError::Failed(error.to_string()))?,
                never = feed => never,
            }
        })
    }

    /// If both runtimes have the volume, the one with the later stamp is meant, or else the one
    /// that is mounted.
    ///
    /// * `may_fall_back` - to the other runtime, if only that has the volume, without a stamp.
    pub(super) async fn place(
        &self,
        volume: VolumeRef,
        may_fall_back: bool,
    ) -> Result<Place, VolumeError> {
        check_name(&volume.name)?;
        let at = |owner| Place { name: volume.name.clone(), owner };
        let native = at(Owner::Native(self.store.clone()));
        let Some(engine) = self.engine.clone().map(Owner::Engine).map(at) else {
            return Ok(native);
        };
        let (meant, other) = if volume.native() { (native, engine) } else { (engine, native) };
        let falls_back = match (meant.rank().await?, other.rank().await?) {
            (_, None) => false,
            (None, Some((stamp, _))) => may_fall_back || stamp.is_some() && !volume.native(),
            (meant, other) => other > meant && !volume.native(),
        };
        Ok(if falls_back { other } else { meant })
    }
}

impl Place {
    /// * `before` - the volume's users at the start, unless the export is forced.
    async fn export(
        &self,
        volume: Volume,
        before: Option<Users>,
        pieces: mpsc::Sender<VolumePiece>,
    ) -> Result<(), VolumeError> {
        let (root, is_forced) = (PathBuf::from(volume.mountpoint), before.is_none());
        let (packed, has_changed) = blocking(move || {
            let packed = Survey::of(&root).and_then(|survey| {
                let output = Writer { pieces, total_bytes: survey.archive_bytes() };
                let output = BufWriter::with_capacity(PIECE_BYTES, output);
                let mut packed = pack(&root, volume.labels, &survey, output)?;
                // Dropping a filled buffer would block, outside of this thread.
                packed.flush()?;
                Ok((packed, !is_forced && Survey::of(&root)? != survey))
            });
            packed.map_err(|error| failed("read", &root, &error))
        })
        .await?;
        if let Some(before) = before {
            let after = self.users().await?;
            if has_changed || after.is_mounted || !after.ids.is_subset(&before.ids) {
                return Err(VolumeError::Conflict(format!(
                    "volume {} was mounted or changed during the copy: stop what uses it, and try \
                     again",
                    self.name
                )));
            }
        }
        blocking(|| packed.finish().map_err(|it| VolumeError::Failed(it.to_string()))).await
    }

    async fn import(
        &self,
        scratch: &str,
        archive: Reader,
        replace: bool,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<(), VolumeError> {
        let staged = match &self.owner {
            Owner::Native(store) => store.stage(scratch)?,
            Owner::Engine(engine) => {
                // One level down: the engine cannot remove a volume without its directory.
                let staged = engine.stage(scratch).await?.join("files");
                let created = DirBuilder::new().mode(0o755).create(&staged);
                created.map_err(|error| failed("create", &staged, &error))?;
                staged
            }
        };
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
        let _no_mounts = match &self.owner {
            Owner::Native(store) => Either::Left(store.lock(&self.name).await?),
            Owner::Engine(_) => Either::Right(MOUNTING.write().await),
        };
        self.check_target(replace).await?;
        if is_cancelled() {
            return Err(VolumeError::Failed("the import was cancelled".into()));
        }
        let (Self { name, owner }, scratch) = (self.clone(), scratch.to_owned());
        match owner {
            Owner::Native(store) => {
                blocking(move || store.commit(&scratch, &name, labels, replace)).await?;
            }
            Owner::Engine(engine) => {
                let target = engine.ensure(&name, labels).await?;
                blocking(move || swap_in(&staged, &target, replace)).await?;
            }
        }
        tracing::info!(volume = self.name, "imported a volume");
        super::stamps::announce_change();
        Ok(())
    }

    async fn discard(self, scratch: String) -> Result<(), VolumeError> {
        match self.owner {
            Owner::Native(store) => blocking(move || store.discard(&scratch)).await,
            Owner::Engine(engine) => engine.discard(&scratch).await,
        }
    }

    async fn check_target(&self, replace: bool) -> Result<(), VolumeError> {
        let Some(volume) = self.plain().await? else { return Ok(()) };
        let has_files = fs::read_dir(volume.mountpoint).is_ok_and(|mut it| it.next().is_some());
        let why = match self.users().await?.is_mounted {
            true => "is mounted: stop its tasks first",
            false if has_files && !replace => {
                "exists and is not empty: use --replace to delete its files"
            }
            false => return Ok(()),
        };
        Err(VolumeError::Conflict(format!("volume {} {why}", self.name)))
    }

    /// The volume, which must have its files in its own directory.
    async fn plain(&self) -> Result<Option<Volume>, VolumeError> {
        let why = match self.find().await? {
            Some(it) if !it.error.is_empty() => return Err(VolumeError::Failed(it.error)),
            Some(it) if !is_local(&it.driver) => format!("belongs to the plugin {}", it.driver),
            Some(it) if !it.options.is_empty() => "has driver options".to_owned(),
            found => return Ok(found),
        };
        Err(VolumeError::Invalid(format!(
            "volume {} {why}, so its files are stored elsewhere: copy them with the tools of that \
             storage",
            self.name
        )))
    }

    pub(super) async fn find(&self) -> Result<Option<Volume>, VolumeError> {
        Ok(match &self.owner {
            Owner::Native(store) => store.describe(&self.name),
            Owner::Engine(engine) => engine.volume(&self.name).await?,
        })
    }

    /// The generation of the volume and whether it is mounted, if it exists.
    async fn rank(&self) -> Result<Option<(Option<u64>, bool)>, VolumeError> {
        let Some(volume) = self.find().await? else { return Ok(None) };
        Ok(Some((volume.stamp.map(|it| it.generation), self.users().await?.is_mounted)))
    }

    async fn users(&self) -> Result<Users, VolumeError> {
        let mut all = match self.owner.clone() {
            Owner::Native(store) => blocking(move || Ok(store.users())).await?,
            Owner::Engine(engine) => engine.users().await?,
        };
        Ok(all.remove(&self.name).unwrap_or_default())
    }
}
