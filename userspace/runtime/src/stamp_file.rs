//! The file that holds a volume's stamp, beside the directory of its files, with either runtime.
//!
//! It is deleted, copied and hidden together with the volume, and no task can see it.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use shoal_api::{Volume, VolumeStamp};

use crate::task_files::replace_durably;

const NAME: &str = "shoal-stamp.json";

#[derive(Serialize, Deserialize)]
struct StampFile {
    identity: String,
    generation: u64,
    outdated: bool,
    nonce: u32,
    /// The directory that had the files. If an empty one has taken its place, their disk is not
    /// mounted, and the stamp does not count.
    directory: Option<DirectoryId>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    created: Option<SystemTime>,
}

impl DirectoryId {
    fn of(directory: &Path) -> Option<Self> {
        let found = fs::metadata(directory).ok()?;
        Some(Self { inode: found.ino(), created: found.created().ok() })
    }
}

/// The stamp of a volume's files.
pub(crate) fn read(volume: &Volume) -> Option<VolumeStamp> {
    let file: StampFile = serde_json::from_slice(&fs::read(path(volume)?).ok()?).ok()?;
    let is_there = |files: &Path| {
        DirectoryId::of(files).is_some_and(|it| Some(it) == file.directory)
            || fs::read_dir(files).is_ok_and(|mut entries| entries.next().is_some())
    };
    let is_valid = files(volume).is_none_or(is_there);
    let StampFile { identity, generation, outdated, nonce, .. } = file;
    is_valid.then_some(VolumeStamp { identity, generation, outdated, nonce })
}

/// Stamps a local volume, so that the stamp survives a power failure.
pub(crate) fn write(volume: &Volume, stamp: VolumeStamp) -> io::Result<()> {
    let VolumeStamp { identity, generation, outdated, nonce } = stamp;
    let directory = files(volume).and_then(DirectoryId::of);
    let file = StampFile { identity, generation, outdated, nonce, directory };
    let json = serde_json::to_vec_pretty(&file)?;
    replace_durably(&path(volume).ok_or(io::ErrorKind::Unsupported)?, &json)
}

fn path(volume: &Volume) -> Option<PathBuf> {
    let mountpoint = Path::new(&volume.mountpoint);
    (volume.is_local() && mountpoint.is_absolute()).then(|| mountpoint.with_file_name(NAME))
}

/// Where the files are while no task has the volume; `None` if it is a file system of its own.
fn files(volume: &Volume) -> Option<&Path> {
    let mut flags = volume.options.get("o").into_iter().flat_map(|words| words.split(','));
    match volume.options.get("device") {
        None => Some(Path::new(&volume.mountpoint)),
        Some(device) => flags.any(|it| matches!(it, "bind" | "rbind")).then(|| Path::new(device)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_does_not_count_for_an_empty_directory_that_has_taken_the_place_of_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let [data, device, aside] = ["_data", "disk", "aside"].map(|it| dir.path().join(it));
        let plain = Volume { mountpoint: data.display().to_string(), ..Volume::default() };
        let options = [("o", "bind"), ("type", "none"), ("device", device.to_str().unwrap())];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let stamp = VolumeStamp { identity: "a".into(), generation: 2, outdated: false, nonce: 7 };
        for (volume, files) in [(plain.clone(), data), (Volume { options, ..plain }, device)] {
            fs::create_dir(&files).unwrap();
            assert_eq!(read(&volume), None);
            write(&volume, stamp.clone()).unwrap();
            assert_eq!(read(&volume).as_ref(), Some(&stamp), "a new volume is empty");
            fs::rename(&files, &aside).unwrap();
            assert_eq!(read(&volume), None);
            fs::create_dir(&files).unwrap();
            assert_eq!(read(&volume), None);
            fs::write(files.join("rows"), "").unwrap();
            assert_eq!(read(&volume).as_ref(), Some(&stamp), "the files were copied to a new disk");
            fs::remove_dir(&aside).unwrap();
        }
    }
}
