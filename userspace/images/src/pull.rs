//! Brings one image from its registry into the store.
//!
//! Manifest, configuration, then the layers that are not here yet, three at a time. A transfer that
//! breaks off goes on where it was. Everything is compared with its digest before anybody uses it;
//! the image gets its name at last.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use shoal_api::Reference;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::budget::{Budget, TooLarge};
use crate::config::{DESCRIPTION_MAX, Descriptor, ImageConfig, Manifest, Platform};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names;
use crate::registry::{Login, Registries, RegistryError, Repository};
use crate::store::{Store, now_s};

/// Layers that are fetched at once; Docker's number.
const AT_ONCE: usize = 3;
/// Layers that may lie over each other; Docker's number.
const DEPTH_MAX: usize = 125;
/// Indexes in indexes end here.
pub(crate) const INDEXES_MAX: usize = 4;
/// First pause before a registry is asked again; each next one is twice as long.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Longest pause that a registry may ask for: a user is waiting.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The same where a command can do without the answer.
const WAIT_BRIEF: Duration = Duration::from_secs(5);

/// Where a layer of an image under way is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Its turn has not come.
    #[default]
    Waiting,
    /// It comes over the network.
    Downloading,
    /// It is here and being unpacked.
    Extracting,
    /// It is here.
    Done,
    /// It was here before.
    Exists,
}

/// How far a layer is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerProgress {
    /// The digest of its archive as the registry has it.
    pub digest: Digest,
    /// Where it is.
    pub stage: Stage,
    /// Bytes that have come.
    pub bytes: u64,
    /// Bytes of the whole.
    pub size: u64,
}

/// An image that came, or was here already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// Its id.
    pub image: Digest,
    /// What the registry knows it by.
    pub manifest: Digest,
    /// Its name meant another image before, or none.
    pub newer: bool,
}

/// How far an image is.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Lowest layer first; empty until they are known.
    pub layers: Vec<LayerProgress>,
    /// When it is over.
    pub outcome: Option<Result<Pulled, Arc<ImageError>>>,
}

/// All that one pull needs.
pub(crate) struct Work {
    pub(crate) store: Arc<Store>,
    pub(crate) reference: Reference,
    pub(crate) login: Option<Login>,
    pub(crate) registries: Registries,
    pub(crate) size_max: u64,
    pub(crate) host: Platform,
    /// How often a silent registry is asked; less where the image is here already.
    pub(crate) tries: u32,
    pub(crate) progress: watch::Sender<Progress>,
}

impl Work {
    /// Does it, and tells how it went.
    pub(crate) async fn run(self) {
        let using = self.store.using().await;
        let outcome = self.pull().await;
        drop(using);
        // What came of an image that cannot be used goes; after a broken line the next try needs
        // it.
        if !matches!(outcome, Err(ImageError::NoSuchImage { .. })) {
            let store = Arc::clone(&self.store);
            let _ = tokio::task::spawn_blocking(move || store.sweep()).await;
        }
        self.progress.send_modify(|progress| progress.outcome = Some(outcome.map_err(Arc::new)));
    }

    async fn pull(&self) -> Result<Pulled, ImageError> {
        let name = || self.reference.familiar();
        let missing = |error: RegistryError| ImageError::NoSuchImage {
            name: name(),
            reason: Some(error.to_string()),
        };
        let (mut repository, manifest) = self.open(0).await.map_err(missing)?;
        let mut taken = self.take(&repository, &manifest).await;
        while let (Err(error @ (ImageError::Registry(_) | ImageError::Digest { .. })), Some(next)) =
            (&taken, repository.next_mirror())
        {
            tracing::debug!(%error, "mirror download failed; trying the next endpoint");
            // If nobody else has the image, the first reason is the one that helps.
            let Ok((other, manifest)) = self.open(next).await else { break };
            taken = self.take(&other, &manifest).await;
            repository = other;
        }
        taken.map_err(|error| match error {
            ImageError::Registry(reason) => {
                ImageError::NoSuchImage { name: name(), reason: Some(reason) }
            }
            error => ImageError::Unusable { name: name(), source: Box::new(error) },
        })
    }

    /// * `but` - as [`Repository::open`] takes it.
    async fn open(&self, but: usize) -> Result<(Repository, Vec<u8>), RegistryError> {
        let mut tries = Tries::new(self.tries);
        loop {
            let login = self.login.as_ref();
            match Repository::open(&self.reference, login, &self.registries, but).await {
                Ok(opened) => return Ok(opened),
                Err(error) => tries.again(error).await?,
            }
        }
    }

    async fn take(&self, repository: &Repository, bytes: &[u8]) -> Result<Pulled, ImageError> {
        let digest = Digest::of(bytes);
        let mut manifest = read_manifest(bytes)?;
        for _ in 0..INDEXES_MAX {
            if manifest.manifests.is_empty() {
                break;
            }
            let host = || ImageError::NoPlatform { host: self.host.to_string() };
            let chosen = manifest.choose(&self.host).ok_or_else(host)?.digest.clone();
            let bytes = self.manifest_at(repository, &chosen).await.map_err(away)?;
            check("manifest", &chosen, &bytes)?;
            manifest = read_manifest(&bytes)?;
        }
        let described = manifest.config.clone().ok_or_else(|| ImageError::Unreadable {
            what: "manifest",
            reason: "it has no image configuration".into(),
        })?;
        let json = self.description(repository, &described).await?;
        let config = read_config(&json, &self.host)?;
        self.layers(repository, &manifest.layers, &config).await?;
        let failed = |source| ImageError::Store { what: "store an image", source };
        self.store.settle(config.layers()).map_err(failed)?;
        let image = self.store.put_config(&json).map_err(failed)?;
        let name = self.reference.by_tag().to_string();
        let (its_image, its_manifest) = (image.clone(), digest.clone());
        let before = self
            .store
            .change(|names| names::bring(names, name, its_image, its_manifest, now_s()))
            .map_err(failed)?;
        let newer = before.is_none_or(|before| before.image != image);
        Ok(Pulled { image, manifest: digest, newer })
    }

    async fn manifest_at(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<Vec<u8>, RegistryError> {
        let mut tries = Tries::new(self.tries);
        loop {
            match repository.manifest_at(digest).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => tries.again(error).await?,
            }
        }
    }

    /// An image's configuration, from here if it is known.
    async fn description(
        &self,
        repository: &Repository,
        wanted: &Descriptor,
    ) -> Result<Vec<u8>, ImageError> {
        if let Some(json) = self.store.config_file(&wanted.digest) {
            return Ok(json);
        }
        if wanted.size > DESCRIPTION_MAX {
            let reason = format!("it has {} bytes", wanted.size);
            return Err(ImageError::Unreadable { what: "configuration", reason });
        }
        let failed = |source| ImageError::Store { what: "store an image", source };
        let scratch = self.store.scratch().map_err(failed)?;
        let file = scratch.path().join("blob");
        self.download("configuration", repository, wanted, &file, |_| {}).await?;
        fs::read(file).map_err(failed)
    }

    async fn layers(
        &self,
        repository: &Repository,
        layers: &[Descriptor],
        config: &ImageConfig,
    ) -> Result<(), ImageError> {
        if layers.len() != config.layers().len() {
            let reason = "manifest and configuration name different layers".into();
            return Err(ImageError::Unreadable { what: "manifest", reason });
        }
        let size = layers.iter().fold(0_u64, |size, layer| size.saturating_add(layer.size));
        if size > self.size_max {
            return Err(TooLarge { limit: self.size_max }.into());
        }
        let waiting = |layer: &Descriptor| LayerProgress {
            digest: layer.digest.clone(),
            stage: Stage::Waiting,
            bytes: 0,
            size: layer.size,
        };
        let waiting: Vec<_> = layers.iter().map(waiting).collect();
        self.progress.send_modify(|progress| progress.layers = waiting);
        let budget = Arc::new(Budget::new(self.size_max));
        let works =
            layers.iter().zip(config.layers()).enumerate().map(|(number, (from, layer))| {
                self.layer(repository, number, from, layer, Arc::clone(&budget))
            });
        // Collected first: the compiler does not see else that the futures can change threads.
        let works: Vec<_> = works.collect();
        stream::iter(works).buffer_unordered(AT_ONCE).try_collect::<()>().await
    }

    async fn layer(
        &self,
        repository: &Repository,
        number: usize,
        from: &Descriptor,
        layer: &Digest,
        budget: Arc<Budget>,
    ) -> Result<(), ImageError> {
        let show = |stage, bytes| {
            self.progress.send_modify(|progress| {
                let layer = &mut progress.layers[number];
                (layer.stage, layer.bytes) = (stage, bytes);
            });
        };
        if self.store.has_layer(layer) {
            show(Stage::Exists, from.size);
            return Ok(());
        }
        let failed = |source| ImageError::Store { what: "store a layer", source };
        let scratch = self.store.scratch().map_err(failed)?;
        let file = scratch.path().join("blob");
        show(Stage::Downloading, 0);
        let shown = |bytes| show(Stage::Downloading, bytes);
        self.download("layer", repository, from, &file, shown).await?;
        show(Stage::Extracting, from.size);
        let (store, layer) = (Arc::clone(&self.store), layer.clone());
        let using = store.using().await;
        // All goes along: this future may be dropped while the work goes on, which then clears up.
        let unpacked = tokio::task::spawn_blocking(move || {
            let archive = File::open(scratch.path().join("blob")).map_err(failed)?;
            let unpacked = store.put_layer(&layer, archive, &budget);
            drop((using, scratch));
            store.sweep();
            unpacked
        });
        unpacked.await.map_err(|error| failed(error.into()))??;
        show(Stage::Done, from.size);
        Ok(())
    }

    /// Writes a blob to a file, once all of it has come and is what its digest says.
    async fn download(
        &self,
        what: &'static str,
        repository: &Repository,
        wanted: &Descriptor,
        path: &std::path::Path,
        shown: impl Fn(u64),
    ) -> Result<(), ImageError> {
        let failed = |source| ImageError::Store { what: "store a download", source };
        let mut file = tokio::fs::File::create(path).await.map_err(failed)?;
        let (mut hasher, mut bytes) = (Digest::hasher(), 0);
        let mut tries = Tries::new(self.tries);
        while bytes < wanted.size {
            let error = match repository.blob(&wanted.digest, bytes).await {
                Ok(mut blob) => {
                    if blob.is_from_start && bytes > 0 {
                        file = tokio::fs::File::create(path).await.map_err(failed)?;
                        (hasher, bytes) = (Digest::hasher(), 0);
                    }
                    if let Some(length) = blob.length()
                        && length != wanted.size - bytes
                    {
                        let has = bytes + length;
                        let reason = format!(
                            "size mismatch: the registry has {has} bytes, expected {}",
                            wanted.size
                        );
                        return Err(ImageError::Unreadable { what, reason });
                    }
                    let before = bytes;
                    let broken = loop {
                        match blob.next().await {
                            Ok(Some(piece)) => {
                                let rest = wanted.size - bytes;
                                let most = usize::try_from(rest).unwrap_or(usize::MAX);
                                let piece = &piece[..piece.len().min(most)];
                                hasher.update(piece);
                                file.write_all(piece).await.map_err(failed)?;
                                bytes += u64::try_from(piece.len()).expect("a length fits");
                                shown(bytes);
                                if bytes == wanted.size {
                                    break String::new();
                                }
                            }
                            Err(reason) => break reason,
                            Ok(None) => break "the registry's response is truncated".into(),
                        }
                    };
                    if bytes > before {
                        tries = Tries::new(self.tries);
                    }
                    RegistryError::Away(broken)
                }
                Err(error) => error,
            };
            if bytes < wanted.size {
                tries.again(error).await.map_err(away)?;
            }
        }
        file.flush().await.map_err(failed)?;
        let found = Digest::finish(hasher);
        if found == wanted.digest {
            Ok(())
        } else {
            Err(ImageError::Digest { what, expected: wanted.digest.clone(), found })
        }
    }
}

/// How often a registry is asked again.
struct Tries {
    left: u32,
    pause: Duration,
    wait_max: Duration,
}

impl Tries {
    fn new(tries: u32) -> Self {
        Self { left: tries, pause: FIRST_RETRY_DELAY, wait_max: WAIT_MAX }
    }

    /// Waits for as long as the registry says, or a while; gives up where that is of no use.
    async fn again(&mut self, error: RegistryError) -> Result<(), RegistryError> {
        let Some(pause) = self.pause_after(&error) else { return Err(error) };
        tracing::debug!(%error, "retrying the registry request");
        tokio::time::sleep(pause).await;
        Ok(())
    }

    fn pause_after(&mut self, error: &RegistryError) -> Option<Duration> {
        let wait = match error {
            RegistryError::Refused(_) => return None,
            RegistryError::Busy { wait, .. } => wait.unwrap_or_default(),
            RegistryError::Away(_) => Duration::ZERO,
        };
        self.left = self.left.saturating_sub(1);
        if self.left == 0 || wait > self.wait_max {
            return None;
        }
        let pause = self.pause;
        self.pause *= 2;
        Some(pause.max(wait))
    }
}

/// Opens an image's repository for a question that a command can do without: only one that is busy
/// for a moment is asked again.
pub(crate) async fn ask(
    reference: &Reference,
    login: Option<&Login>,
    registries: &Registries,
) -> Result<(Repository, Vec<u8>), RegistryError> {
    let mut tries = Tries { wait_max: WAIT_BRIEF, ..Tries::new(3) };
    loop {
        match Repository::open(reference, login, registries, 0).await {
            Err(error @ RegistryError::Busy { .. }) => tries.again(error).await?,
            answer => return answer,
        }
    }
}

fn away(error: RegistryError) -> ImageError {
    ImageError::Registry(error.to_string())
}

pub(crate) fn read_manifest(bytes: &[u8]) -> Result<Manifest, ImageError> {
    let unreadable = |reason| ImageError::Unreadable { what: "manifest", reason };
    let manifest: Manifest =
        serde_json::from_slice(bytes).map_err(|error| unreadable(error.to_string()))?;
    match manifest.schema_version {
        2 => Ok(manifest),
        version => Err(unreadable(format!("schema version {version} is not supported"))),
    }
}

/// Reads a configuration that this host can run.
pub(crate) fn read_config(json: &[u8], host: &Platform) -> Result<ImageConfig, ImageError> {
    let config = ImageConfig::parse(json).map_err(|error| ImageError::Unreadable {
        what: "configuration",
        reason: error.to_string(),
    })?;
    let image = &config.platform;
    // Images of old tools do not say it.
    if !image.architecture.is_empty() && image.rank(host).is_none() {
        return Err(ImageError::Platform { image: image.to_string(), host: host.to_string() });
    }
    match config.layers().len() {
        layers if layers > DEPTH_MAX => Err(ImageError::Depth { layers }),
        _ => Ok(config),
    }
}

/// Compares content with its digest.
pub(crate) fn check(what: &'static str, expected: &Digest, bytes: &[u8]) -> Result<(), ImageError> {
    let found = Digest::of(bytes);
    if found == *expected {
        Ok(())
    } else {
        Err(ImageError::Digest { what, expected: expected.clone(), found })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_registry_is_asked_again_when_it_says() {
        let mut tries = Tries::new(5);
        let mut check = |error: RegistryError, pause_ms: Option<u64>| {
            assert_eq!(tries.pause_after(&error), pause_ms.map(Duration::from_millis), "{error:?}");
        };
        let busy = |wait_s| RegistryError::Busy {
            reason: "later".into(),
            wait: Some(Duration::from_secs(wait_s)),
        };
        check(RegistryError::Away("gone".into()), Some(250));
        check(busy(7), Some(7_000));
        check(busy(3_600), None);
        check(RegistryError::Refused("no".into()), None);
        check(RegistryError::Away("gone".into()), Some(1_000));
        check(RegistryError::Away("gone".into()), None);
    }
}
