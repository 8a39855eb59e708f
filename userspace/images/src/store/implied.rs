//! Directories that a layer puts something into without naming them.
//!
//! They are what the layers below made them: `/tmp` stays open to all, a home its user's. But
//! overlayfs shows the upper directory, and a layer alone does not know the others. So it notes
//! these directories when it is unpacked, and they are set right once all layers of an image are
//! here. Images that share a layer mostly share those below it; else the first image's count.
//!
//! Source: OCI image-spec, `layer.md`, "Representing Changes".

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Gid, Mode, OFlags, ResolveFlags, Uid};

use super::layout::{LAYERS, Store};
use crate::digest::Digest;
use crate::inside::open_inside;

/// In a layer's directory, while they wait: their paths, each with a zero behind it.
const IMPLIED: &str = "implied";

/// * `layer` - its directory.
pub(super) fn note(layer: &Path, directories: &[Vec<u8>]) -> io::Result<()> {
    if directories.is_empty() {
        return Ok(());
    }
    let text: Vec<u8> =
        directories.iter().flat_map(|path| [path.as_slice(), b"\0"].concat()).collect();
    fs::write(layer.join(IMPLIED), text)
}

impl Store {
    /// Gives the directories their owners and modes.
    ///
    /// * `layers` - all of an image, lowest first.
    pub(crate) fn settle(&self, layers: &[Digest]) -> io::Result<()> {
        for (at, layer) in layers.iter().enumerate() {
            let note = self.dir.join(LAYERS).join(layer.hex()).join(IMPLIED);
            let paths = match fs::read(&note) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                paths => paths?,
            };
            for path in paths.split(|byte| *byte == 0).filter(|path| !path.is_empty()) {
                let below = layers[..at].iter().rev();
                let below = below.filter_map(|it| open(&self.layer(it), path).ok()).next();
                if let (Some(below), Ok(own)) = (below, open(&self.layer(layer), path)) {
                    let stat = rustix::fs::fstat(below)?;
                    let (user, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
                    rustix::fs::fchown(&own, Some(user), Some(group))?;
                    rustix::fs::fchmod(&own, Mode::from_raw_mode(stat.st_mode))?;
                }
            }
            fs::remove_file(note)?;
        }
        Ok(())
    }
}

fn open(layer: &Path, path: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY;
    Ok(open_inside(File::open(layer)?, path, flags, ResolveFlags::IN_ROOT)?)
}
