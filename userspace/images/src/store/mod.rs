//! The images on this node's disk.
//!
//! ```text
//! images/names.json        which name means which image
//! images/blobs/HEX         images' configurations, by their digest
//! images/layers/HEX/files  one layer's files, by the digest of its archive; overlayfs reads them
//! images/layers/HEX/implied  directories of it that wait for the layers below
//! images/held/TASK         the image that a task runs from
//! images/new/              what is being written
//! ```
//!
//! Everything is written below `new`, flushed, and moved to its place by one rename: what has a
//! digest for its name is whole. Only what tasks hold is not flushed. The next start empties `new`,
//! so neither a crash nor a full disk leaves anything else. What no name and no task uses is
//! removed by [`Store::sweep`].

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use shoal_api::bulk::PIECE_BYTES;
use tokio::sync::{OwnedRwLockReadGuard, RwLockReadGuard};

pub use self::known::{Known, Ready, Removed};
use crate::archive::Archive;
use crate::budget::Budget;
use crate::bulk::Observed;
use crate::config::ImageConfig;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names::Names;
use crate::removal::remove_tree;
use crate::tree::{self, UnpackError};

mod gc;
mod implied;
mod known;
mod layout;

pub(crate) use self::layout::Store;
use self::layout::{BLOBS, FILES, HELD, LAYERS, NAMES, NEW, SIZE};

/// The length of the longest magic number of a compression format.
const MAGIC_BYTES: u64 = 5;

/// A directory below `new`, removed when dropped.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to delete image files; retrying at the next start");
        }
    }
}

/// A layer that has been unpacked, and is not in the store yet.
#[derive(Debug)]
pub(crate) struct Staged {
    scratch: Scratch,
    digest: Digest,
    unpacked: tree::Unpacked,
}

impl Staged {
    /// The size of its files.
    pub(crate) fn bytes(&self) -> u64 {
        self.unpacked.bytes
    }
}

impl Store {
    /// Opens the directory, or makes it, and removes what a crash left.
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        make_private(&dir)?;
        for name in [BLOBS, LAYERS, HELD, NEW] {
            make_private(&dir.join(name))?;
        }
        // The directory itself stays: a full disk has no room for another.
        for left in fs::read_dir(dir.join(NEW))? {
            remove_tree(&left?.path())?;
        }
        let names = match fs::read(dir.join(NAMES)) {
            Ok(json) => serde_json::from_slice(&json)
                .map_err(|error| io::Error::other(format!("{NAMES}: {error}")))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Names::new(),
            Err(error) => return Err(error),
        };
        let (using, next) = (Arc::default(), AtomicU64::new(0));
        let (names, layers) = (Mutex::new(names), Mutex::default());
        let store = Self { dir, names, layers, using, pinned: Mutex::default(), next };
        store.forget_broken();
        store.sweep();
        Ok(store)
    }

    /// While this lives, nothing is swept away.
    pub(crate) async fn using(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.using).read_owned().await
    }

    /// The same on a thread that may block.
    pub(crate) fn blocking_using(&self) -> RwLockReadGuard<'_, ()> {
        self.using.blocking_read()
    }

    /// Keeps one layer from being swept away while the result lives. `None` if it is not here.
    pub(crate) fn pin(&self, layer: Digest) -> Option<Arc<Digest>> {
        let _using = self.blocking_using();
        let layer = self.has_layer(&layer).then(|| Arc::new(layer))?;
        self.pinned.lock().push(Arc::downgrade(&layer));
        Some(layer)
    }

    /// A new directory to write in.
    pub(crate) fn scratch(&self) -> io::Result<Scratch> {
        let scratch = Scratch(self.new_path());
        make_private(scratch.path())?;
        Ok(scratch)
    }

    /// A place below `new` where nothing is yet.
    fn new_path(&self) -> PathBuf {
        self.dir.join(NEW).join(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// All names.
    pub(crate) fn names(&self) -> Names {
        self.names.lock().clone()
    }

    /// Changes names, on disk first.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Names) -> T) -> io::Result<T> {
        let mut names = self.names.lock();
        let mut changed = names.clone();
        let result = change(&mut changed);
        if changed != *names {
            let json = serde_json::to_vec_pretty(&changed).expect("plain fields have a JSON form");
            let scratch = self.scratch()?;
            self.place(&scratch, NAMES, &json, Path::new(NAMES))?;
            *names = changed;
        }
        Ok(result)
    }

    /// An image's configuration, if the image is here.
    pub(crate) fn config(&self, image: &Digest) -> Option<ImageConfig> {
        ImageConfig::parse(&self.config_file(image)?).ok()
    }

    /// The configuration's own bytes.
    pub(crate) fn config_file(&self, image: &Digest) -> Option<Vec<u8>> {
        fs::read(self.dir.join(BLOBS).join(image.hex())).ok()
    }

    /// Keeps a configuration; gives the image's id.
    pub(crate) fn put_config(&self, json: &[u8]) -> io::Result<Digest> {
        let digest = Digest::of(json);
        let scratch = self.scratch()?;
        self.place(&scratch, "config", json, &Path::new(BLOBS).join(digest.hex()))?;
        Ok(digest)
    }

    /// Whether a layer is here.
    pub(crate) fn has_layer(&self, layer: &Digest) -> bool {
        self.dir.join(LAYERS).join(layer.hex()).is_dir()
    }

    /// Where a layer's files are.
    pub(crate) fn layer(&self, layer: &Digest) -> PathBuf {
        self.dir.join(LAYERS).join(layer.hex()).join(FILES)
    }

    /// Bytes of a layer's files.
    pub(crate) fn layer_bytes(&self, layer: &Digest) -> u64 {
        let text = fs::read_to_string(self.dir.join(LAYERS).join(layer.hex()).join(SIZE));
        text.ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Unpacks a layer from its archive, however that is compressed.
    pub(crate) fn put_layer(
        &self,
        layer: &Digest,
        archive: File,
        budget: &Budget,
    ) -> Result<(), ImageError> {
        if self.has_layer(layer) {
            return Ok(());
        }
        let archive = decompress(BufReader::with_capacity(PIECE_BYTES, archive));
        let archive =
            archive.map_err(|source| ImageError::Store { what: "unpack a layer", source });
        let staged = self.stage_layer(archive?, budget)?;
        self.keep_layer(layer, staged)
    }

    /// Unpacks an uncompressed archive whose digest need not be known yet. The inner error is the
    /// archive's own.
    pub(crate) fn stage_layer(
        &self,
        archive: impl BufRead,
        budget: &Budget,
    ) -> Result<Result<Staged, UnpackError>, ImageError> {
        let failed = |source| ImageError::Store { what: "unpack a layer", source };
        let scratch = self.scratch().map_err(failed)?;
        let files = scratch.path().join(FILES);
        fs::DirBuilder::new().mode(0o755).create(&files).map_err(failed)?;
        let mut hasher = Digest::hasher();
        let mut archive = Archive::new(Observed(archive, |bytes: &[u8]| hasher.update(bytes)));
        let unpacked = tree::unpack(&mut archive, &files, budget)
            .and_then(|unpacked| Ok(archive.finish().map(|_| unpacked)?));
        Ok(unpacked.map(|unpacked| Staged { scratch, digest: Digest::finish(hasher), unpacked }))
    }

    /// Moves a staged layer into the store, if it is the one that is expected.
    pub(crate) fn keep_layer(
        &self,
        layer: &Digest,
        staged: Result<Staged, UnpackError>,
    ) -> Result<(), ImageError> {
        let failed = |source| ImageError::Store { what: "unpack a layer", source };
        let wrong = |source| ImageError::Layer { layer: layer.clone(), source };
        let Staged { scratch, digest: found, unpacked } = staged.map_err(wrong)?;
        if found != *layer {
            return Err(ImageError::Digest { what: "layer", expected: layer.clone(), found });
        }
        fs::write(scratch.path().join(SIZE), unpacked.bytes.to_string()).map_err(failed)?;
        implied::note(scratch.path(), &unpacked.implied).map_err(failed)?;
        let directory = File::open(scratch.path()).map_err(failed)?;
        // A layer has thousands of files: all at once is much faster than one by one.
        rustix::fs::syncfs(&directory).map_err(|errno| failed(errno.into()))?;
        match fs::rename(scratch.path(), self.dir.join(LAYERS).join(layer.hex())) {
            // Another pull was faster.
            Err(_) if self.has_layer(layer) => Ok(()),
            moved => moved.and_then(|()| flush(&self.dir.join(LAYERS))).map_err(failed),
        }
    }

    /// Remembers that a task runs from an image. Not beyond a power cut, which ends the task, too:
    /// the disk is busy with better things while many tasks start.
    pub(crate) fn hold(&self, task: &str, image: &Digest) -> io::Result<()> {
        let scratch = self.scratch()?;
        let new = scratch.path().join(task);
        fs::write(&new, image.as_str())?;
        fs::rename(new, self.dir.join(HELD).join(task))
    }

    /// Forgets it. `false` if the task held none.
    pub(crate) fn release(&self, task: &str) -> io::Result<bool> {
        match fs::remove_file(self.dir.join(HELD).join(task)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// Which task runs from which image.
    pub(crate) fn held(&self) -> io::Result<Vec<(String, Digest)>> {
        let mut held = Vec::new();
        for entry in fs::read_dir(self.dir.join(HELD))? {
            let entry = entry?;
            let image = fs::read_to_string(entry.path())?;
            // A power cut may have left it empty.
            if let Ok(image) = Digest::parse(&image) {
                held.push((entry.file_name().to_string_lossy().into_owned(), image));
            }
        }
        Ok(held)
    }

    /// Images that tasks run from.
    pub(crate) fn in_use(&self) -> io::Result<HashSet<Digest>> {
        Ok(self.held()?.into_iter().map(|(_, image)| image).collect())
    }

    /// Removes what no name and no task uses, unless somebody is at work: then it is for them to
    /// call at their end. Says in the log what cannot be removed.
    pub(crate) fn sweep(&self) {
        let Ok(_alone) = self.using.try_write() else { return };
        if let Err(error) = self.remove_unused(&self.names()) {
            tracing::warn!(dir = %self.dir.display(), %error, "unused images cannot be removed");
        }
    }

    /// Takes names away, and what nothing uses without them. `false` if somebody is at work, who
    /// then sweeps at their end.
    pub(crate) fn forget(&self, gone: &HashSet<String>) -> io::Result<bool> {
        let forget = |names: &mut Names| names.retain(|name, _| !gone.contains(name));
        let alone = self.using.try_write();
        if alone.is_ok() {
            // Files first: a full disk has no room for a new list of names before.
            let mut names = self.names();
            forget(&mut names);
            self.remove_unused(&names)?;
        }
        let written = self.change(forget);
        if alone.is_ok() {
            // Their images are gone also where the list could not be written: the next start finds
            // out.
            forget(&mut self.names.lock());
        }
        written.map(|()| alone.is_ok())
    }

    fn remove_unused(&self, names: &Names) -> io::Result<()> {
        let mut used = self.in_use()?;
        used.extend(names.values().map(|meaning| meaning.image.clone()));
        let mut layers = self.layers.lock();
        layers.retain(|image, _| used.contains(image));
        for image in &used {
            if !layers.contains_key(image)
                && let Some(config) = self.config(image)
            {
                layers.insert(image.clone(), config.layers().to_vec());
            }
        }
        self.pinned.lock().retain(|layer| layer.strong_count() > 0);
        let pinned = Vec::from_iter(self.pinned.lock().iter().filter_map(Weak::upgrade));
        let used_layers = layers.values().flatten().chain(pinned.iter().map(|layer| &**layer));
        let used_layers: HashSet<&str> = used_layers.map(Digest::hex).collect();
        for path in self.unlisted(LAYERS, &used_layers)? {
            // Away from its name first: half of it would be taken for whole.
            let old = Scratch(self.new_path());
            fs::rename(path, old.path())?;
        }
        let used: HashSet<&str> = used.iter().map(Digest::hex).collect();
        self.unlisted(BLOBS, &used)?.into_iter().try_for_each(fs::remove_file)
    }

    /// What lies in a directory beside these names.
    fn unlisted(&self, directory: &str, names: &HashSet<&str>) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(self.dir.join(directory))? {
            let entry = entry?;
            if !names.contains(&*entry.file_name().to_string_lossy()) {
                tracing::debug!(path = %entry.path().display(), "no longer used");
                paths.push(entry.path());
            }
        }
        Ok(paths)
    }

    /// Forgets names of images that a failing disk lost a part of: they can be pulled again. The
    /// list is written with its next change, for a full disk would not take it now.
    fn forget_broken(&self) {
        let whole = |image: &Digest| {
            let config = self.config(image);
            config.is_some_and(|config| config.layers().iter().all(|layer| self.has_layer(layer)))
        };
        self.names.lock().retain(|name, meaning| {
            let whole = whole(&meaning.image);
            if !whole {
                tracing::warn!(name, "removing an image with missing layers");
            }
            whole
        });
    }

    /// Writes a file whole to its place, or not at all.
    fn place(&self, scratch: &Scratch, name: &str, content: &[u8], to: &Path) -> io::Result<()> {
        let new = scratch.path().join(name);
        let mut file = File::create(&new)?;
        file.write_all(content)?;
        file.sync_all()?;
        let to = self.dir.join(to);
        fs::rename(new, &to)?;
        flush(to.parent().unwrap_or(&self.dir))
    }
}

/// Reads gzip, zstd or neither, by the first bytes: what a manifest says of it may be wrong.
///
/// # Errors
/// It is packed otherwise, as an archive that somebody made smaller for a mail.
pub(crate) fn decompress<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    // A pipe may deliver less than the magic number at first.
    let mut magic = Vec::new();
    input.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
    let reader = io::Cursor::new(magic.clone()).chain(input);
    let buffered =
        |decoder: Box<dyn Read + 'a>| Box::new(BufReader::with_capacity(PIECE_BYTES, decoder));
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => buffered(Box::new(flate2::bufread::MultiGzDecoder::new(reader))),
        // The second is a note before the first frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            buffered(Box::new(zstd::stream::read::Decoder::with_buffer(reader)?))
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..] => return Err(packed("xz")),
        [b'B', b'Z', b'h', ..] => return Err(packed("bzip2")),
        _ => Box::new(reader),
    })
}

fn packed(with: &str) -> io::Error {
    let text =
        format!("it is compressed with {with}: decompress it first, as in `{with} -dc FILE | …`");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Makes a directory that only root can enter.
fn make_private(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Seconds of the Unix epoch.
pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Makes a directory's names last.
fn flush(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests;
