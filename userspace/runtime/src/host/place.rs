//! A local volume of either runtime as the source or the target of a copy: the checks before and
//! after, and the staging directory that takes its place.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use futures::future::Either;
use shoal_api::{Volume, VolumeRef};
use shoal_images::volume::{Labels, Survey};

use super::runtimes::Runtimes;
use crate::docker::host::{EngineHost, MOUNTING};
use crate::native::volumes::{
    Store, Users, VolumeError, blocking, check_name, failed, is_local, swap_in,
};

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
    /// The place into which a copy is written.
    pub(super) async fn target(
        &self,
        volume: VolumeRef,
        replace: bool,
    ) -> Result<Place, VolumeError> {
        let may_fall_back = volume.native.is_none();
        let place = self.place(volume, may_fall_back).await?;
        place.check_target(replace).await.map(|()| place)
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
    /// The volume, if it can be copied.
    ///
    /// * `outdated` - also if another copy has taken its place.
    pub(super) async fn source(&self, outdated: bool) -> Result<Volume, VolumeError> {
        let name = &self.name;
        let volume = self.plain().await?.ok_or_else(|| VolumeError::NotFound(name.clone()))?;
        if volume.stamp.as_ref().is_some_and(|it| it.outdated) && !outdated {
            return Err(VolumeError::Conflict(format!(
                "volume {name} was moved or abandoned, so this copy is outdated: export the \
                 current one on a manager, or this one with --outdated"
            )));
        }
        Ok(volume)
    }

    /// The volume's users, none of whom may have it mounted.
    pub(super) async fn unmounted(&self) -> Result<Users, VolumeError> {
        let users = self.users().await?;
        if users.is_mounted {
            return Err(VolumeError::Conflict(format!(
                "volume {} is mounted, so a copy may be inconsistent: stop its tasks, or export it \
                 with --force",
                self.name
            )));
        }
        Ok(users)
    }

    /// Checks that the files and the users are those from before the copy.
    pub(super) async fn check_unchanged(
        &self,
        root: PathBuf,
        survey: Survey,
        before: &Users,
    ) -> Result<(), VolumeError> {
        let survey_again = move || Survey::of(&root).map_err(|error| failed("read", &root, &error));
        let (now, after) = (blocking(survey_again).await?, self.users().await?);
        if now != survey || after.is_mounted || !after.ids.is_subset(&before.ids) {
            return Err(VolumeError::Conflict(format!(
                "volume {} was mounted or changed during the copy: stop what uses it, and try again",
                self.name
            )));
        }
        Ok(())
    }

    /// Creates an empty directory on the volume's file system.
    pub(super) async fn stage(&self, scratch: &str) -> Result<PathBuf, VolumeError> {
        match &self.owner {
            Owner::Native(store) => store.stage(scratch),
            Owner::Engine(engine) => {
                // One level down: the engine cannot remove a volume without its directory.
                let staged = engine.stage(scratch).await?.join("files");
                let created = DirBuilder::new().mode(0o755).create(&staged);
                created.map_err(|error| failed("create", &staged, &error))?;
                Ok(staged)
            }
        }
    }

    /// Makes the files of a staging directory those of the volume.
    pub(super) async fn commit(
        &self,
        (scratch, staged): (&str, PathBuf),
        labels: Labels,
        replace: bool,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<(), VolumeError> {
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

    /// Deletes a staging directory, which after a commit holds the replaced files.
    pub(super) async fn discard(self, scratch: String) {
        let discarded = match self.owner {
            Owner::Native(store) => blocking(move || store.discard(&scratch)).await,
            Owner::Engine(engine) => engine.discard(&scratch).await,
        };
        if let Err(error) = discarded {
            tracing::warn!(%error, "failed to delete the files of an import; retrying at the next start");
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
