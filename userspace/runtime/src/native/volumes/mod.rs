//! Volume store of the native runtime.
//!
//! `volumes/NAME/volume.json` in the state directory describes a volume. A local one has its files
//! in `volumes/NAME/_data`, where [`local`] mounts a file system if its options name one; a
//! [`plugin`] says itself where they are. A named volume stays until somebody removes it. An
//! [`anonymous`] one stays while its task is in the history.
//!
//! Each task's directory lists the volumes that it holds, so the users survive a daemon's restart.

mod anonymous;
mod error;
mod import;
mod layout;
mod local;
mod metadata;
mod plugin;
#[cfg(test)]
mod tests;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use serde::de::DeserializeOwned;
use shoal_api::{CreateVolumeRequest, Mount, Volume};
use shoal_images::remove_tree;
use shoal_shim::protocol::VOLUMES;
use tokio::sync::{Mutex, OwnedMutexGuard};

pub(super) use self::anonymous::remove_scratch;
pub use self::error::VolumeError;
pub(crate) use self::import::{is_leftover, scratch_name, swap_in};
use self::layout::{DATA, HELD, TRASH, entries};
pub(crate) use self::layout::{LOCAL, Store, blocking, failed};
use self::local::Backing;
pub(super) use self::local::Mounted;
pub(crate) use self::local::with_mounted;
use self::metadata::make;
use self::metadata::{METADATA, Metadata};
use self::plugin::Plugin;
pub(crate) use self::users::Users;
use crate::disk_usage::bytes_below;
use crate::stamp_file;
use crate::task_files::TASKS;
use crate::task_files::{make_private, replace};

/// Longest name of a directory in common file systems.
const NAME_MAX: usize = 255;

/// Whether a volume is only a directory of its host, whose size can be counted.
pub(crate) fn is_plain(volume: &Volume) -> bool {
    volume.driver == LOCAL && volume.options.is_empty()
}

impl Store {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let plugin_dirs = plugin::DIRECTORIES.map(PathBuf::from).into();
        Self { state_dir: state_dir.to_owned(), plugin_dirs }
    }

    /// All volumes, by name. Reads the disk.
    pub(crate) fn list(&self, sizes: bool) -> Vec<Volume> {
        let users = self.users();
        let in_tasks = self.tasks().flat_map(|id| self.names_in_task(&id));
        let names: BTreeSet<_> = entries(&self.state_dir.join(VOLUMES)).chain(in_tasks).collect();
        let describe = |name: &String| {
            let mut volume = self.describe(name)?;
            volume.in_use = users.contains_key(name);
            volume.idle = users.get(name).is_some_and(|users| !users.is_mounted);
            volume.bytes =
                (sizes && is_plain(&volume)).then(|| bytes_below(self.dir(name).join(DATA)));
            Some(volume)
        };
        names.iter().filter_map(describe).collect()
    }

    /// Creates a volume, or returns the one of that name.
    pub(crate) async fn create(&self, wish: CreateVolumeRequest) -> Result<Volume, VolumeError> {
        let CreateVolumeRequest { name, driver, labels, options } = wish;
        let label_bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        if label_bytes > shoal_images::volume::LABELS_MAX_BYTES {
            let reason = "the labels of a volume must not exceed 4 KiB together: shorten them";
            return Err(VolumeError::Invalid(reason.into()));
        }
        let anonymous = name.is_empty();
        let random = || format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        let name = if anonymous { random() } else { name };
        let _alone = self.lock(&name).await?;
        self.ensure(&name, Metadata { driver, labels, options, anonymous }).await?;
        self.describe(&name).ok_or(VolumeError::NotFound(name))
    }

    /// Removes a volume that no task holds. The files of a mounted file system stay where they are.
    pub(crate) async fn remove(&self, name: &str, even_if_idle: bool) -> Result<(), VolumeError> {
        let missing = || VolumeError::NotFound(name.to_owned());
        let _alone = self.lock(name).await.map_err(|_| missing())?;
        let metadata = self.metadata(name)?.ok_or_else(missing)?;
        if self.users().get(name).is_some_and(|users| users.is_mounted || !even_if_idle) {
            return Err(VolumeError::InUse(name.to_owned()));
        }
        self.delete(name, &metadata).await
    }

    /// Why this mount would be rejected here. Creates and mounts nothing.
    pub(crate) fn check(&self, mount: &Mount) -> Result<(), VolumeError> {
        let name = &mount.source;
        if !name.is_empty() {
            check_name(name)?;
        }
        let metadata = self.settle(name, metadata_of(mount))?;
        match self.plugin(&metadata)? {
            Some(_) => Ok(()),
            None => Backing::of(&metadata.options)?.check(&self.state_dir),
        }
    }

    /// Makes a volume available to a task, until [`release`](Self::release).
    ///
    /// * `number` - of the mount among the task's.
    pub(super) async fn mount(
        &self,
        task_id: &str,
        number: usize,
        mount: &Mount,
    ) -> Result<Mounted, VolumeError> {
        let (wish, task_dir) = (metadata_of(mount), self.task_dir(task_id));
        if wish.anonymous && is_local(&wish.driver) && wish.options.is_empty() {
            let path = make(&task_dir.join(VOLUMES).join(number.to_string()), None)?;
            return Ok(Mounted { path, ..Mounted::default() });
        }
        let name =
            if wish.anonymous { format!("{task_id}-{number}") } else { mount.source.clone() };
        let _alone = self.lock(&name).await?;
        let metadata = self.ensure(&name, wish).await?;
        let mut held = self.held(task_id);
        held.insert(name.clone());
        self.hold(task_id, &held)?;
        match self.plugin(&metadata)? {
            Some(plugin) => {
                Ok(Mounted { path: plugin.mount(&name, task_id).await?, ..Mounted::default() })
            }
            None => {
                let backing = Backing::of(&metadata.options)?;
                backing.check(&self.state_dir)?;
                let data = self.dir(&name).join(DATA);
                blocking(move || backing.mount(data)).await
            }
        }
    }

    /// Gives up the volumes of an ended task. After an error, a further call tries what is left.
    pub(super) async fn release(&self, task_id: &str) -> Result<(), VolumeError> {
        let (mut held, mut outcome) = (self.held(task_id), Ok(()));
        for name in held.clone() {
            let _alone = self.lock(&name).await?;
            match self.unmount(&name, task_id).await {
                Ok(()) => {
                    held.remove(&name);
                    self.hold(task_id, &held)?;
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn unmount(&self, name: &str, task_id: &str) -> Result<(), VolumeError> {
        let Some(metadata) = self.metadata(name)? else { return Ok(()) };
        let is_shared = || self.tasks().any(|id| id != task_id && self.held(&id).contains(name));
        match self.plugin(&metadata)? {
            Some(plugin) => plugin.unmount(name, task_id).await?,
            None if metadata.options.is_empty() || is_shared() => {}
            None => {
                let data = self.dir(name).join(DATA);
                blocking(move || local::unmount(&data)).await?;
            }
        }
        Ok(())
    }

    /// The volume of this name, created if it is missing.
    async fn ensure(&self, name: &str, wish: Metadata) -> Result<Metadata, VolumeError> {
        let is_new = self.metadata(name)?.is_none();
        let metadata = self.settle(name, wish)?;
        if is_new {
            match self.plugin(&metadata)? {
                Some(plugin) => plugin.create(name, &metadata.options).await?,
                None => drop(Backing::of(&metadata.options)?),
            }
        }
        let dir = self.dir(name);
        blocking(move || make(&dir, Some(&metadata)).map(|_| metadata)).await
    }

    /// As in Docker, an existing volume keeps its options and labels, whatever a task asks for.
    fn settle(&self, name: &str, wish: Metadata) -> Result<Metadata, VolumeError> {
        match self.metadata(name)? {
            Some(_) if self.dir_in_task(name).is_some() => Err(VolumeError::Invalid(format!(
                "volume {name} is anonymous, and is deleted with its task: copy it to a named \
                 volume with `shoal volume export` and `shoal volume import`"
            ))),
            Some(stored) if wish.driver.is_empty() || stored.driver == wish.driver => Ok(stored),
            Some(Metadata { driver, .. }) => Err(VolumeError::Invalid(format!(
                "a volume named {name} already exists with the driver {driver:?}: remove it, or \
                 choose another name"
            ))),
            None if is_local(&wish.driver) => Ok(Metadata { driver: LOCAL.into(), ..wish }),
            None => Ok(wish),
        }
    }

    async fn delete(&self, name: &str, metadata: &Metadata) -> Result<(), VolumeError> {
        if let Some(plugin) = self.plugin(metadata)? {
            plugin.remove(name).await?;
        }
        // It may be on another disk than the trash.
        if let Some(dir) = self.dir_in_task(name) {
            return blocking(move || remove_tree(&dir).map_err(|it| failed("remove", &dir, &it)))
                .await;
        }
        let (dir, trash) = (self.dir(name), self.dir(TRASH));
        blocking(move || {
            // First, or the files of a server would be deleted.
            local::unmount(&dir.join(DATA))?;
            // Renamed, so that a crash leaves no half of a volume under its name.
            let removed = trash.join(scratch_name());
            let renamed = make_private(&trash).and_then(|()| fs::rename(&dir, &removed));
            renamed.and_then(|()| remove_tree(&removed)).map_err(|it| failed("remove", &dir, &it))
        })
        .await
    }

    /// Deletes what a crash left of removed volumes and of imports.
    pub(crate) fn empty_trash(&self) -> io::Result<()> {
        let trash = self.dir(TRASH);
        let left: Vec<_> = entries(&trash).filter(|name| is_leftover(name)).collect();
        left.iter().try_for_each(|it| remove_tree(&trash.join(it)))
    }

    fn plugin(&self, metadata: &Metadata) -> Result<Option<Plugin>, VolumeError> {
        let find = || Plugin::find(&metadata.driver, &self.plugin_dirs);
        (!is_local(&metadata.driver)).then(find).transpose()
    }

    /// Whether a plugin of this name has registered itself on this host.
    pub(crate) fn has_plugin(&self, driver: &str) -> bool {
        Plugin::find(driver, &self.plugin_dirs).is_ok()
    }

    /// A volume without its use and size.
    pub(crate) fn describe(&self, name: &str) -> Option<Volume> {
        let (metadata, error) = match self.metadata(name) {
            Ok(metadata) => (metadata?, String::new()),
            Err(error) => (Metadata::default(), error.to_string()),
        };
        let Metadata { driver, labels, options, anonymous } = metadata;
        let stamped = self.dir_in_task(name).unwrap_or_else(|| self.dir(name).join(METADATA));
        let created = fs::metadata(stamped).and_then(|it| it.modified());
        let created = created.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let data = is_local(&driver).then(|| self.dir(name).join(DATA).display().to_string());
        let volume = Volume {
            name: name.to_owned(),
            created_at_ns: created.and_then(|it| it.as_nanos().try_into().ok()).unwrap_or(0),
            mountpoint: data.unwrap_or_default(),
            driver,
            labels,
            options,
            anonymous,
            error,
            ..Volume::default()
        };
        Some(Volume { stamp: stamp_file::read(&volume), ..volume })
    }

    fn held(&self, task_id: &str) -> BTreeSet<String> {
        read(&self.task_dir(task_id).join(HELD)).unwrap_or_default()
    }

    fn hold(&self, task_id: &str, names: &BTreeSet<String>) -> Result<(), VolumeError> {
        let dir = self.task_dir(task_id);
        let json = serde_json::to_vec(names).expect("names have a JSON form");
        // The last release needs no room on the disk.
        let written = match names.is_empty() {
            true => fs::remove_file(dir.join(HELD)),
            false => make_private(&dir).and_then(|()| replace(&dir.join(HELD), &json)),
        };
        written.map_err(|error| failed("write", &dir.join(HELD), &error))
    }

    fn metadata(&self, name: &str) -> Result<Option<Metadata>, VolumeError> {
        match check_name(name).map(|()| self.dir_in_task(name)) {
            Ok(Some(_)) => Ok(Some(Metadata { anonymous: true, ..Metadata::plain() })),
            Ok(None) => Metadata::load(&self.dir(name)),
            Err(_) => Ok(None),
        }
    }

    /// Serializes all work on one volume, among all stores of this process.
    pub(crate) async fn lock(&self, name: &str) -> Result<OwnedMutexGuard<()>, VolumeError> {
        type Locks = BTreeMap<PathBuf, Weak<Mutex<()>>>;
        static LOCKS: parking_lot::Mutex<Locks> = parking_lot::Mutex::new(BTreeMap::new());
        check_name(name)?;
        let lock = {
            let mut locks = LOCKS.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let entry = locks.entry(self.dir(name)).or_default();
            let lock = entry.upgrade().unwrap_or_default();
            *entry = Arc::downgrade(&lock);
            lock
        };
        Ok(lock.lock_owned().await)
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.dir_in_task(name).unwrap_or_else(|| self.state_dir.join(VOLUMES).join(name))
    }

    fn task_dir(&self, task_id: &str) -> PathBuf {
        self.state_dir.join(TASKS).join(task_id)
    }

    fn tasks(&self) -> impl Iterator<Item = String> + use<> {
        entries(&self.state_dir.join(TASKS))
    }
}

pub(crate) fn is_local(driver: &str) -> bool {
    driver.is_empty() || driver == LOCAL
}

fn metadata_of(mount: &Mount) -> Metadata {
    Metadata {
        driver: mount.driver.clone(),
        labels: mount.labels.clone(),
        options: mount.driver_options.clone(),
        anonymous: mount.source.is_empty(),
    }
}

/// Names are directories' names: Docker's rule and words, except that one character suffices.
pub(crate) fn check_name(name: &str) -> Result<(), VolumeError> {
    let first = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let rest = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if first && name.len() <= NAME_MAX && name.chars().all(rest) {
        return Ok(());
    }
    Err(VolumeError::Invalid(format!(
        "create {name}: {name:?} includes invalid characters for a local volume name, only \
         \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use \
         absolute path"
    )))
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}
