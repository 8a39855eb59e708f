//! Takes an image archive apart as it arrives.
//!
//! An uncompressed layer is unpacked at once, so that its bytes are written once. A compressed one
//! is stored until the manifest says that it is needed: a layout has the layers of all platforms,
//! and they may unpack to any size.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::archive::{Archive, Entry, Kind, begins_archive};
use crate::budget::{Budget, ENTRY_BYTES};
use crate::bulk;
use crate::config::DESCRIPTION_MAX;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::store::{Scratch, Staged, Store, decompress};
use crate::tree::UnpackError;

/// Links that lead to links end here.
const LINKS_MAX: usize = 8;

/// What was in the archive, by name.
pub(super) struct Files {
    scratch: Scratch,
    /// The number of stored files, which are named by it.
    stored: usize,
    files: HashMap<String, Content>,
    links: HashMap<String, String>,
}

enum Content {
    /// The bytes as they came.
    Stored(PathBuf),
    /// An unpacked layer. Its error counts only if an image needs it.
    Staged(Result<Staged, UnpackError>),
    /// A layer that the store has under this digest.
    Kept(Arc<Digest>),
}

impl Files {
    /// Reads `input` to its end. What it stores and unpacks may take `size_max` bytes.
    pub(super) fn take(
        store: &Store,
        mut input: impl BufRead,
        size_max: u64,
    ) -> Result<Self, ImageError> {
        let load = |error: &dyn std::fmt::Display| ImageError::Load(error.to_string());
        let (scratch, budget) = (store.scratch().map_err(failed)?, Budget::new(size_max));
        let mut taken = Self { scratch, stored: 0, files: HashMap::new(), links: HashMap::new() };
        let mut archive = Archive::new(decompress(&mut input).map_err(|error| load(&error))?);
        while let Some(entry) = archive.next().map_err(|error| load(&error))? {
            budget.spend(ENTRY_BYTES)?;
            let name = plain(&String::from_utf8_lossy(&entry.path));
            match entry.kind {
                Kind::File => {
                    let content = taken.content(store, &name, &entry, &mut archive, &budget)?;
                    taken.files.insert(name, content);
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
        drop(archive);
        // The sender may still report that it has failed.
        bulk::copy(input, io::sink()).map_err(failed)?;
        Ok(taken)
    }

    fn content<R: BufRead>(
        &mut self,
        store: &Store,
        name: &str,
        entry: &Entry,
        archive: &mut Archive<R>,
        budget: &Budget,
    ) -> Result<Content, ImageError> {
        let named = name.strip_prefix("blobs/sha256/").map(|hex| format!("sha256:{hex}"));
        let named = named.and_then(|digest| Digest::parse(&digest).ok());
        if let Some(layer) = named.and_then(|layer| store.pin(layer)) {
            budget.spend(entry.size)?;
            return Ok(Content::Kept(layer));
        }
        let mut head = Vec::new();
        if entry.parts.is_none() {
            archive.by_ref().take(512).read_to_end(&mut head).map_err(failed)?;
        }
        if begins_archive(&head) {
            return match store.stage_layer(head.chain(archive), budget)? {
                Err(UnpackError::TooLarge(limit)) => Err(limit.into()),
                staged => Ok(Content::Staged(staged)),
            };
        }
        budget.spend(entry.size)?;
        self.stored += 1;
        let path = self.scratch.path().join(self.stored.to_string());
        let file = File::create(&path).map_err(failed)?;
        bulk::copy(&head[..], &file).and_then(|()| archive.write(entry, &file)).map_err(failed)?;
        Ok(Content::Stored(path))
    }

    /// The name of the file that a name leads to.
    pub(super) fn find(&self, name: &str) -> Result<&str, ImageError> {
        let mut name = plain(name);
        for _ in 0..LINKS_MAX {
            match (self.files.get_key_value(&name), self.links.get(&name)) {
                (Some((found, _)), _) => return Ok(found),
                (None, Some(link)) => name.clone_from(link),
                (None, None) => break,
            }
        }
        Err(ImageError::Load(format!("it has no file {name:?}")))
    }

    /// Reads a manifest or a configuration.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let Content::Stored(path) = &self.files[self.find(name)?] else {
            return Err(ImageError::Load(format!("{name} is a tar archive instead of JSON")));
        };
        let length = fs::metadata(path).map_err(failed)?.len();
        if length > DESCRIPTION_MAX {
            return Err(ImageError::Load(format!("{name} has {length} bytes")));
        }
        fs::read(path).map_err(failed)
    }

    /// Puts the file that [`find`](Self::find) has named into the store, as this layer.
    pub(super) fn put_layer(
        &mut self,
        store: &Store,
        layer: &Digest,
        name: &str,
        budget: &Budget,
    ) -> Result<(), ImageError> {
        if store.has_layer(layer) {
            return Ok(());
        }
        let content = self.files.get_mut(name).expect("the name has been found");
        match std::mem::replace(content, Content::Kept(Arc::new(layer.clone()))) {
            Content::Stored(path) => {
                store.put_layer(layer, File::open(path).map_err(failed)?, budget)
            }
            Content::Staged(staged) => {
                budget.spend(staged.as_ref().map_or(0, Staged::bytes))?;
                store.keep_layer(layer, staged)
            }
            Content::Kept(found) => {
                let found = Digest::clone(&found);
                Err(ImageError::Digest { what: "layer", expected: layer.clone(), found })
            }
        }
    }
}

fn failed(source: io::Error) -> ImageError {
    match source.kind() {
        io::ErrorKind::UnexpectedEof => ImageError::Load("it is truncated".into()),
        _ => ImageError::Store { what: "load an archive", source },
    }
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
