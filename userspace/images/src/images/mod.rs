//! Image service of a node: provides images to tasks, and carries out the operator's commands.
//!
//! An image is pulled once, however many ask for it at the same time; when the last of them goes
//! away, so does the pull. Tasks ask the registry each time, as in Docker, and run from what is
//! here when it does not answer.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_api::Reference;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::config::{DESCRIPTION_MAX, ImageConfig, Platform};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names;
use crate::pull::{self, Progress, Pulled, Work, read_manifest};
use crate::registry::{Login, Registries};
use crate::store::{Known, Ready, Removed, Store, now_s};

pub use self::unused::Pruned;
pub use self::upload::Upload;

mod unused;
mod upload;

/// How often a silent registry is asked, and how often if the image is here.
const TRIES: (u32, u32) = (5, 1);
/// How long a registry that did not answer is left alone by tasks whose image is here: each of them
/// would wait for it.
const REGISTRY_BACKOFF: Duration = Duration::from_secs(60);

/// What a registry says of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// What it knows the image by.
    pub digest: Digest,
    /// The machines that it is for; none where that is not known.
    pub platforms: Vec<Platform>,
}

/// How a node deals with images.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory that holds them.
    pub dir: PathBuf,
    /// `HOST[:PORT]` and networks of registries that need no certificate, beside the loopback's.
    pub insecure_registries: Vec<String>,
    /// `http[s]://HOST[:PORT]` of mirrors of Docker Hub, which are asked first.
    pub registry_mirrors: Vec<String>,
    /// Docker's directory of registries' certificates.
    pub registry_certificates: PathBuf,
    /// Most bytes that one image may unpack to.
    pub size_max: u64,
    /// Tasks ask registries only for images that are not here.
    pub prefer_local: bool,
}

/// The images of this node; clones are the same ones.
#[derive(Clone, Debug)]
pub struct Images(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    /// `None` until the directory could be opened.
    store: Mutex<Option<Arc<Store>>>,
    registries: Registries,
    size_max: u64,
    prefer_local: bool,
    host: Platform,
    /// By whole name.
    pulls: Mutex<HashMap<String, Weak<Pull>>>,
    /// When a registry did not answer, by its name.
    silent: Mutex<HashMap<String, Instant>>,
}

/// An image under way. Dropping the last handle ends it.
#[derive(Debug)]
pub struct Pull {
    progress: watch::Receiver<Progress>,
    /// `None` where it could not begin.
    work: Option<AbortHandle>,
}

impl Images {
    /// The images in a directory, which is opened when they are first asked for.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self(Arc::new(Inner {
            dir: options.dir,
            store: Mutex::default(),
            registries: Registries::new(
                &options.insecure_registries,
                &options.registry_mirrors,
                options.registry_certificates,
            ),
            size_max: options.size_max,
            prefer_local: options.prefer_local,
            host: Platform::host(),
            pulls: Mutex::default(),
            silent: Mutex::default(),
        }))
    }

    /// Opens the directory, or makes it, and removes what a crash left in it.
    ///
    /// # Errors
    /// It cannot be used.
    pub fn open(options: Options) -> Result<Self, ImageError> {
        let images = Self::new(options);
        images.store()?;
        Ok(images)
    }

    /// The directory. One that could not be opened, as on a disk that fails, is tried again each
    /// time.
    fn store(&self) -> Result<Arc<Store>, ImageError> {
        let mut opened = self.0.store.lock();
        if let Some(store) = &*opened {
            return Ok(Arc::clone(store));
        }
        let store = Store::open(self.0.dir.clone())
            .map_err(|source| ImageError::Store { what: "open the images' directory", source })?;
        Ok(Arc::clone(opened.insert(Arc::new(store))))
    }

    /// Gives a task its image and keeps it for the task until [`release`](Self::release). The
    /// registry is asked, unless the reference has a digest and the image is here; an image that is
    /// here is good enough when it cannot be had from there.
    ///
    /// # Errors
    /// It is not here, and cannot be had.
    pub async fn provide(
        &self,
        reference: &Reference,
        login: Option<Login>,
        task: &str,
    ) -> Result<Ready, Arc<ImageError>> {
        // Another pull may give the name to another image before this task holds its own.
        let store = self.store()?;
        let using = store.using().await;
        let provided = self.provide_now(&store, reference, login, task).await;
        drop(using);
        // What came of an image that cannot be used goes; after a broken line the next try needs
        // it.
        let is_away = |error: &Arc<ImageError>| matches!(**error, ImageError::NoSuchImage { .. });
        if !provided.as_ref().is_err_and(is_away) {
            // It says itself what it cannot remove.
            let _ = tokio::task::spawn_blocking(move || store.sweep()).await;
        }
        provided
    }

    async fn provide_now(
        &self,
        store: &Store,
        reference: &Reference,
        login: Option<Login>,
        task: &str,
    ) -> Result<Ready, Arc<ImageError>> {
        let here = store.resolve(reference);
        let registry = reference.domain();
        let silent = self.0.silent.lock().get(registry).copied();
        let is_silent = silent.is_some_and(|since| since.elapsed() < REGISTRY_BACKOFF);
        let need_not_ask = reference.digest().is_some() || self.0.prefer_local || is_silent;
        let enough = here.is_some() && need_not_ask;
        let pulled = if enough { None } else { Some(self.pull(reference, login).done().await) };
        let image = match (pulled, here) {
            (Some(Ok(pulled)), _) => pulled.image,
            (None, Some(here)) => here.image,
            (Some(Err(error)), Some(here)) => {
                let name = reference.familiar();
                tracing::warn!(image = name, %error, "pull failed; using the cached image");
                if matches!(*error, ImageError::NoSuchImage { .. }) {
                    self.0.silent.lock().insert(registry.to_owned(), Instant::now());
                }
                here.image
            }
            (Some(Err(error)), None) => return Err(error),
            (None, None) => unreachable!("only an image that is here is not pulled"),
        };
        let missing = || ImageError::NoSuchImage { name: reference.familiar(), reason: None };
        let ready = store.ready(&image).ok_or_else(missing)?;
        store
            .hold(task, &image)
            .map_err(|source| ImageError::Store { what: "pin an image for a task", source })?;
        let used = HashSet::from([image]);
        if let Err(error) = store.change(|names| names::mark(names, &used, now_s())) {
            tracing::warn!(%error, "failed to record an image's last use");
        }
        Ok(ready)
    }

    /// Lets go of a task's image. What nobody uses any more is removed.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn release(&self, task: &str) -> Result<(), ImageError> {
        let (store, task) = (self.store()?, task.to_owned());
        let released = tokio::task::spawn_blocking(move || {
            let held = store.release(&task)?;
            if held {
                store.sweep();
            }
            Ok(())
        });
        let released = released.await.map_err(std::io::Error::other).flatten();
        released.map_err(|source| ImageError::Store { what: "unpin an image", source })
    }

    /// Brings an image from its registry, or joins whoever does so already.
    #[must_use]
    pub fn pull(&self, reference: &Reference, login: Option<Login>) -> Arc<Pull> {
        let mut pulls = self.0.pulls.lock();
        pulls.retain(|_, pull| pull.strong_count() > 0);
        let name = reference.to_string();
        let under_way = pulls.get(&name).and_then(Weak::upgrade);
        if let Some(pull) = under_way.filter(|pull| pull.progress.borrow().outcome.is_none()) {
            return pull;
        }
        let (progress, seen) = watch::channel(Progress::default());
        let store = match self.store() {
            Ok(store) => store,
            Err(error) => {
                progress.send_modify(|progress| progress.outcome = Some(Err(Arc::new(error))));
                return Arc::new(Pull { progress: seen, work: None });
            }
        };
        let here = store.resolve(reference).is_some();
        let work = Work {
            store,
            reference: reference.clone(),
            login,
            registries: self.0.registries.clone(),
            size_max: self.0.size_max,
            host: self.0.host.clone(),
            tries: if here { TRIES.1 } else { TRIES.0 },
            progress,
        };
        let work = Some(tokio::spawn(work.run()).abort_handle());
        let pull = Arc::new(Pull { progress: seen, work });
        pulls.insert(name, Arc::downgrade(&pull));
        pull
    }

    /// Asks a registry what an image is, without bringing it.
    ///
    /// # Errors
    /// It does not say.
    pub async fn describe(
        &self,
        reference: &Reference,
        login: Option<&Login>,
    ) -> Result<Described, ImageError> {
        let opened = pull::ask(reference, login, &self.0.registries).await;
        let (repository, bytes) =
            opened.map_err(|error| ImageError::Registry(error.to_string()))?;
        let manifest = read_manifest(&bytes)?;
        let mut platforms: Vec<Platform> =
            manifest.manifests.into_iter().filter_map(|one| one.platform).collect();
        if let Some(config) = manifest.config.filter(|config| config.size <= DESCRIPTION_MAX) {
            // Without it the image may run anywhere, and each node finds out by itself.
            let json = repository.whole(&config).await.unwrap_or_default();
            platforms.extend(ImageConfig::parse(&json).map(|it| it.platform));
        }
        // Beside images there are statements about them, for an unknown machine.
        platforms.retain(|it| !it.architecture.is_empty() && it.architecture != "unknown");
        Ok(Described { digest: Digest::of(&bytes), platforms })
    }

    /// Verifies credentials.
    ///
    /// # Errors
    /// The registry rejects them, or is unreachable.
    pub async fn check_login(&self, registry: &str, login: &Login) -> Result<(), ImageError> {
        let checked = crate::registry::check_login(registry, login, &self.0.registries).await;
        checked.map_err(|error| ImageError::Registry(error.to_string()))
    }

    /// Begins to take an archive.
    ///
    /// # Errors
    /// The disk fails.
    pub fn upload(&self) -> Result<Upload, ImageError> {
        Ok(Upload::begin(self.store()?, self.0.host.clone(), self.0.size_max))
    }

    /// All images, by name; those without one at last.
    ///
    /// # Errors
    /// The disk fails.
    pub fn list(&self) -> Result<Vec<Known>, ImageError> {
        Ok(self.store()?.list())
    }

    /// The image that a name, or the beginning of an id, means.
    ///
    /// # Errors
    /// There is none, or several.
    pub fn find(&self, word: &str) -> Result<Known, ImageError> {
        self.store()?.find(word)
    }

    /// Takes a name away, or all names of an id; the image goes with its last one.
    ///
    /// * `force` - also where a task runs from it, which then keeps it to its end.
    ///
    /// # Errors
    /// There is no such image, or it is in use.
    pub async fn remove(&self, word: &str, force: bool) -> Result<Vec<Removed>, ImageError> {
        let store = self.store()?;
        let known = store.find(word)?;
        let named = Reference::parse(word).ok().and_then(|it| store.named(&it));
        let gone = named.map_or_else(|| known.names.clone(), |(name, _)| vec![name]);
        let is_last = known.names.iter().all(|name| gone.contains(name));
        if let Some(task) = known.tasks.first().filter(|_| is_last && !force) {
            return Err(ImageError::InUse { name: word.to_owned(), task: task.clone() });
        }
        // An image that came without a name has its id for one.
        let id = is_last.then(|| known.image.to_string());
        let all = gone.iter().cloned().chain(id).collect();
        let removed = tokio::task::spawn_blocking(move || {
            store.forget(&all)?;
            Ok(store.removed(&known.image, &gone))
        });
        let removed = removed.await.map_err(std::io::Error::other).flatten();
        removed.map_err(|source| ImageError::Store { what: "remove an image", source })
    }
}

impl Pull {
    /// How far it is; tells of each change.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// Why the image cannot be had.
    pub async fn done(&self) -> Result<Pulled, Arc<ImageError>> {
        let mut progress = self.progress.clone();
        let outcome = match progress.wait_for(|progress| progress.outcome.is_some()).await {
            Ok(progress) => progress.outcome.clone(),
            Err(_closed) => None,
        };
        outcome.unwrap_or_else(|| {
            Err(Arc::new(ImageError::Registry("the pull was aborted; see the daemon's log".into())))
        })
    }
}

impl Drop for Pull {
    fn drop(&mut self) {
        if let Some(work) = &self.work {
            work.abort();
        }
    }
}

#[cfg(test)]
mod tests;
