//! Images out of an archive: what `docker save` writes, and OCI layouts.
//!
//! The archive is taken apart into a directory of ours first, since what describes its images may
//! come last. Nothing is written by the names in it. An archive of `docker save` lists its images
//! in `manifest.json`, a layout in `index.json`; where both are there, the first one has the names.
//!
//! Source: OCI image-spec, `image-layout.md`; moby, `image/tarexport`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use shoal_api::Reference;

use crate::archive::{Archive, Kind};
use crate::budget::Budget;
use crate::config::{Descriptor, Manifest, Platform};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names::{Meaning, Names};
use crate::pull::{INDEXES_MAX, check, read_config, read_manifest};
use crate::store::{Store, decompress};

/// Names of an image in an index, the best one first.
const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
/// Links that lead to links end here.
const LINKS_MAX: usize = 8;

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

/// What was in the archive, by name.
struct Files {
    files: HashMap<String, PathBuf>,
    links: HashMap<String, String>,
}

/// One image, and where its parts are.
struct Found {
    config: Vec<u8>,
    layers: Vec<PathBuf>,
    names: Vec<String>,
    manifest: Option<Digest>,
}

/// Puts all images of an archive into the store.
pub(crate) fn load(
    store: &Store,
    archive: File,
    host: &Platform,
    size_max: u64,
) -> Result<Vec<Loaded>, ImageError> {
    let scratch =
        store.scratch().map_err(|source| ImageError::Store { what: "load an archive", source })?;
    let files = Files::take(archive, scratch.path(), &Budget::new(size_max))?;
    let found = files.images(host)?;
    if found.is_empty() {
        return Err(ImageError::Load("it contains no image".into()));
    }
    found.into_iter().map(|found| keep(store, found, host, size_max)).collect()
}

fn keep(store: &Store, found: Found, host: &Platform, size_max: u64) -> Result<Loaded, ImageError> {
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
    for (layer, path) in config.layers().iter().zip(&found.layers) {
        store.put_layer(layer, File::open(path).map_err(failed)?, &budget)?;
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
    /// Writes the files of an archive to numbers in `directory`.
    fn take(archive: File, directory: &Path, budget: &Budget) -> Result<Self, ImageError> {
        let load = |error: &dyn std::fmt::Display| ImageError::Load(error.to_string());
        let reader = decompress(archive).map_err(|error| load(&error))?;
        let mut archive = Archive::new(reader);
        let mut taken = Self { files: HashMap::new(), links: HashMap::new() };
        while let Some(entry) = archive.next().map_err(|error| load(&error))? {
            budget.spend(crate::budget::ENTRY_BYTES.saturating_add(entry.size))?;
            let name = plain(&String::from_utf8_lossy(&entry.path));
            match entry.kind {
                Kind::File => {
                    let path = directory.join(taken.files.len().to_string());
                    let written = File::create(&path).and_then(|file| archive.write(&entry, &file));
                    written.map_err(|error| match error.kind() {
                        io::ErrorKind::UnexpectedEof => load(&"it is truncated"),
                        _ => ImageError::Store { what: "load an archive", source: error },
                    })?;
                    taken.files.insert(name, path);
                }
                // Layers that several images share are written once.
                Kind::Symlink => {
                    let above = Path::new(&name).parent().unwrap_or_else(|| Path::new(""));
                    let link = above.join(&*String::from_utf8_lossy(&entry.link));
                    taken.links.insert(name, plain(&link.to_string_lossy()));
                }
                Kind::HardLink => {
                    let link = plain(&String::from_utf8_lossy(&entry.link));
                    taken.links.insert(name, link);
                }
                _ => {}
            }
        }
        Ok(taken)
    }

    fn find(&self, name: &str) -> Result<&Path, ImageError> {
        let mut name = plain(name);
        for _ in 0..LINKS_MAX {
            match (self.files.get(&name), self.links.get(&name)) {
                (Some(path), _) => return Ok(path),
                (None, Some(link)) => name.clone_from(link),
                (None, None) => break,
            }
        }
        Err(ImageError::Load(format!("it has no file {name:?}")))
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let failed = |source| ImageError::Store { what: "load an archive", source };
        let path = self.find(name)?;
        let length = fs::metadata(path).map_err(failed)?.len();
        if length > crate::config::DESCRIPTION_MAX {
            return Err(ImageError::Load(format!("{name} has {length} bytes")));
        }
        fs::read(path).map_err(failed)
    }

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
        let layers = saved.layers.iter().map(|name| self.find(name).map(Path::to_owned));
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
        let layers = layers.map(|layer| self.find(&blob_name(&layer.digest)).map(Path::to_owned));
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

/// A name without `.`, `..` and doubled slashes: it is only ever compared.
fn plain(name: &str) -> String {
    let mut parts = Vec::new();
    for part in name.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests;
