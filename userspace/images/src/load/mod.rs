//! Images out of an archive: what `docker save` writes, and OCI layouts.
//!
//! The archive is taken apart as it arrives (`files`), and what describes its images is read at the
//! end, since it may come last. Nothing is written by the names in it. An archive of `docker save`
//! lists its images in `manifest.json`, a layout in `index.json`; where both are there, the first
//! one has the names.
//!
//! Source: OCI image-spec, `image-layout.md`; moby, `image/tarexport`.

mod files;

use std::io::BufRead;

use serde::Deserialize;
use shoal_api::Reference;

use self::files::Files;
use crate::budget::Budget;
use crate::config::{Descriptor, Manifest, Platform};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names::{Meaning, Names};
use crate::pull::{INDEXES_MAX, check, read_config, read_manifest};
use crate::store::Store;

/// Names of an image in an index, the best one first.
const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An image that was loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// Its id.
    pub image: Digest,
    /// As Docker shows them; there may be none.
    pub names: Vec<String>,
}

/// One image of `docker save`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// One image, and where its parts are.
struct Found {
    config: Vec<u8>,
    /// By their names in the archive.
    layers: Vec<String>,
    names: Vec<String>,
    manifest: Option<Digest>,
}

/// Puts all images of an archive into the store.
pub(crate) fn load(
    store: &Store,
    archive: impl BufRead,
    host: &Platform,
    size_max: u64,
) -> Result<Vec<Loaded>, ImageError> {
    let mut files = Files::take(store, archive, size_max)?;
    // Only now, because a client may take hours to send the archive.
    let _using = store.blocking_using();
    let found = files.images(host)?;
    if found.is_empty() {
        return Err(ImageError::Load("it contains no image".into()));
    }
    found.into_iter().map(|found| keep(store, &mut files, found, host, size_max)).collect()
}

fn keep(
    store: &Store,
    files: &mut Files,
    found: Found,
    host: &Platform,
    size_max: u64,
) -> Result<Loaded, ImageError> {
    let config = read_config(&found.config, host)?;
    if config.layers().len() != found.layers.len() {
        return Err(ImageError::Load("an image's configuration does not match its layers".into()));
    }
    let references = found.names.iter().map(|name| {
        let wrong = |error| ImageError::Load(format!("invalid image name {name:?}: {error}"));
        Reference::parse(name).map_err(wrong)
    });
    let references = references.collect::<Result<Vec<_>, _>>()?;
    let failed = |source| ImageError::Store { what: "load an image", source };
    let budget = Budget::new(size_max);
    for (layer, name) in config.layers().iter().zip(&found.layers) {
        files.put_layer(store, layer, name, &budget)?;
    }
    store.settle(config.layers()).map_err(failed)?;
    let image = store.put_config(&found.config).map_err(failed)?;
    let meaning = Meaning { image: image.clone(), manifest: found.manifest, used_s: None };
    let names: Vec<String> = if references.is_empty() {
        vec![image.to_string()]
    } else {
        references.iter().map(ToString::to_string).collect()
    };
    let all = |known: &mut Names| {
        known.extend(names.into_iter().map(|name| (name, meaning.clone())));
    };
    store.change(all).map_err(failed)?;
    Ok(Loaded { image, names: references.iter().map(Reference::familiar).collect() })
}

impl Files {
    /// A blob of a layout that is small enough to be read, once it is what its digest says.
    fn blob(&self, what: &'static str, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let bytes = self.read(&blob_name(digest))?;
        check(what, digest, &bytes)?;
        Ok(bytes)
    }

    fn images(&self, host: &Platform) -> Result<Vec<Found>, ImageError> {
        if self.find("manifest.json").is_ok() {
            let saved: Vec<Saved> = serde_json::from_slice(&self.read("manifest.json")?)
                .map_err(|error| ImageError::Load(format!("manifest.json: {error}")))?;
            return saved.into_iter().map(|saved| self.saved(saved)).collect();
        }
        if self.find("index.json").is_err() {
            let text = "it has neither manifest.json nor index.json: only what `docker save` writes \
                        and OCI layouts can be loaded";
            return Err(ImageError::Load(text.into()));
        }
        let index = read_manifest(&self.read("index.json")?)?;
        let (mut found, mut refusal) = (Vec::new(), None);
        for one in &index.manifests {
            match self.laid_out(one, host) {
                Ok(image) => found.push(image),
                // Beside images for this host a layout may have others, signatures and notes.
                Err(
                    error @ (ImageError::NoPlatform { .. }
                    | ImageError::Platform { .. }
                    | ImageError::Unreadable { .. }),
                ) => refusal = refusal.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        refusal.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    fn saved(&self, saved: Saved) -> Result<Found, ImageError> {
        let layers = saved.layers.iter().map(|name| self.find(name).map(str::to_owned));
        Ok(Found {
            config: self.read(&saved.config)?,
            layers: layers.collect::<Result<_, _>>()?,
            names: saved.repo_tags.unwrap_or_default(),
            manifest: None,
        })
    }

    fn laid_out(&self, one: &Descriptor, host: &Platform) -> Result<Found, ImageError> {
        let names = NAMES.iter().find_map(|key| one.annotations.get(*key));
        // Many tools write a tag alone, which is no name.
        let names = names.filter(|name| name.contains([':', '/'])).cloned();
        let none = || ImageError::NoPlatform { host: host.to_string() };
        if one.platform.as_ref().is_some_and(|platform| platform.rank(host).is_none()) {
            return Err(none());
        }
        let mut manifest: Manifest = read_manifest(&self.blob("manifest", &one.digest)?)?;
        for _ in 0..INDEXES_MAX {
            if manifest.manifests.is_empty() {
                break;
            }
            let chosen = manifest.choose(host).ok_or_else(none)?;
            manifest = read_manifest(&self.blob("manifest", &chosen.digest)?)?;
        }
        let unreadable =
            |reason: &str| ImageError::Unreadable { what: "manifest", reason: reason.into() };
        // A signature has a configuration like an image's, and lists what it signs as layers.
        let is_tar =
            |layer: &Descriptor| layer.media_type.is_empty() || layer.media_type.contains("tar");
        if !manifest.layers.iter().all(is_tar) {
            return Err(unreadable("its layers are not archives"));
        }
        let config = manifest.config.ok_or_else(|| unreadable("it has no image configuration"))?;
        let config = self.blob("configuration", &config.digest)?;
        read_config(&config, host)?;
        let layers = manifest.layers.iter();
        let layers = layers.map(|layer| self.find(&blob_name(&layer.digest)).map(str::to_owned));
        Ok(Found {
            config,
            layers: layers.collect::<Result<_, _>>()?,
            names: names.into_iter().collect(),
            manifest: Some(one.digest.clone()),
        })
    }
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

#[cfg(test)]
mod tests;
