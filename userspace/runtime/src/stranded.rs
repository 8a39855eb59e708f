//! Moves an anonymous volume's files into the mount that it covered.
//!
//! Tasks of 0.3.0 have an anonymous volume at each `VOLUME` of their image, also below a named
//! volume, where their successors have none. The files take their place by one rename, and nothing
//! is overwritten, so a move that was interrupted is simply repeated.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, ResolveFlags};
use rustix::io::Errno;
use shoal_images::volume::{Checksum, Labels, Survey, pack, unpack};
use shoal_images::{open_inside, remove_tree};

use crate::Stranded;
use crate::disk_usage::{is_vacant, room_bytes};
use crate::native::volumes::with_mounted;

/// Start of the name under which the files are kept that the anonymous volume had covered.
const COVERED: &str = ".shoal-covered-";
/// Start of the name of an unfinished copy.
const COPYING: &str = ".shoal-moving-";

/// What has become of the files.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// They are in their place, or there are none.
    Moved,
    /// They stay in the anonymous volume, for this reason.
    Left(&'static str),
}

impl Stranded {
    /// Moves the files. Blocks, and copies them if the mount is on another file system.
    ///
    /// # Errors
    /// The mount cannot be opened, or a file cannot be moved.
    pub fn rescue(&self, task_id: &str) -> io::Result<Outcome> {
        let outcome = match &self.root {
            _ if is_vacant(&self.files)? => Outcome::Moved,
            Some(root) => with_mounted(&self.options, root, |root| self.put(root, task_id))?,
            None => Outcome::Left("only the Docker Engine can mount the volume"),
        };
        // An engine cannot remove a volume without its directory.
        if self.files.parent().is_some_and(Path::exists) {
            remove_tree(&self.files.with_extension("moved"))?;
            fs::create_dir_all(&self.files)?;
        }
        Ok(outcome)
    }

    fn put(&self, root: &Path, task_id: &str) -> io::Result<Outcome> {
        let name = self.path.file_name().ok_or(ErrorKind::InvalidInput)?;
        let above = Path::new(".").join(self.path.with_file_name(""));
        // By a handle, because tasks can put links into the mount.
        let parent = match open_directory(root, &above) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::XDEV | Errno::LOOP) => {
                return Ok(Outcome::Left("its directory is no longer in the mount"));
            }
            opened => opened?,
        };
        let directory = path_of(&parent);
        let target = directory.join(name);
        if !is_vacant(&target)? {
            if self.is_shared {
                return Ok(Outcome::Left("the mount is shared, and has other files there"));
            }
            // Usually what the image has there, with which the named volume was filled.
            fs::rename(&target, directory.join(format!("{COVERED}{:08x}", rand::random::<u32>())))?;
        }
        match fs::rename(&self.files, &target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                let staged = PathBuf::from(format!("{COPYING}{task_id}"));
                remove_tree(&directory.join(&staged))?;
                fs::create_dir(directory.join(&staged))?;
                copy(&self.files, &open_directory(&directory, &staged)?)?;
                fs::rename(directory.join(staged), target)?;
                rustix::fs::fsync(&parent)?;
                // So that no repetition can put them in the place of newer ones.
                fs::rename(&self.files, self.files.with_extension("moved"))?;
            }
            renamed => renamed?,
        }
        rustix::fs::fsync(&parent)?;
        self.files.parent().into_iter().try_for_each(|dir| File::open(dir)?.sync_all())?;
        Ok(Outcome::Moved)
    }
}

/// Copies all that an export preserves, and waits until it is on the disk.
fn copy(from: &Path, to: &OwnedFd) -> io::Result<()> {
    let (survey, root) = (Survey::of(from)?, path_of(to));
    let (room, (reader, mut writer)) = (room_bytes(&root)?, io::pipe()?);
    std::thread::scope(|scope| {
        let sink = Box::new(move |piece: Vec<u8>| writer.write_all(&piece));
        let packing =
            scope.spawn(|| pack(from, Labels::new(), &survey, Checksum::Xxh3, sink)?.finish());
        let unpacked = unpack(BufReader::new(reader), &root, room, true).map_err(io::Error::other);
        match packing.join().expect("packing does not panic") {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
            _ => unpacked,
        }
    })?;
    Ok(rustix::fs::syncfs(to)?)
}

fn open_directory(root: &Path, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, rustix::fs::Mode::empty())?;
    open_inside(root, path, flags, ResolveFlags::BENEATH)
}

fn path_of(directory: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}/.", directory.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use tempfile::TempDir;

    use super::*;

    /// An anonymous volume with the file `rows`, below `parent`, and a mount with these files.
    fn stranded(parent: &Path, source: &str, files: &[&str]) -> ([TempDir; 2], Stranded) {
        let (own, mount) = (tempfile::tempdir_in(parent).unwrap(), tempfile::tempdir().unwrap());
        let data = own.path().join("_data");
        for path in files.iter().map(|it| mount.path().join(it)).chain([data.join("rows")]) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, if path.starts_with(&data) { "written" } else { "covered" }).unwrap();
        }
        fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
        let is_shared = source.starts_with('/');
        let (source, root) = (source.into(), Some(mount.path().to_owned()));
        (
            [own, mount],
            Stranded {
                files: data,
                source,
                root,
                path: "db/data".into(),
                options: BTreeMap::new(),
                is_shared,
            },
        )
    }

    #[test]
    fn the_files_take_their_place_once_from_any_disk_and_overwrite_nothing() {
        for disk in [std::env::temp_dir(), "/dev/shm".into()] {
            let ([_own, mount], stranded) = stranded(&disk, "data", &["db/data/rows"]);
            let db = mount.path().join("db");
            if disk.metadata().unwrap().dev() != db.metadata().unwrap().dev() {
                // What a crash has left of a copy.
                fs::create_dir_all(db.join(".shoal-moving-t1/half")).unwrap();
            }
            assert_eq!(stranded.rescue("t1").unwrap(), Outcome::Moved);
            assert_eq!(fs::read_to_string(db.join("data/rows")).unwrap(), "written");
            assert_eq!(db.join("data").metadata().unwrap().mode() & 0o777, 0o700);
            fs::write(db.join("data/rows"), "newer").unwrap();
            assert_eq!(stranded.rescue("t1").unwrap(), Outcome::Moved);
            let rows = |entry: io::Result<fs::DirEntry>| entry.unwrap().path().join("rows");
            let read = |entry| fs::read_to_string(rows(entry)).unwrap();
            let mut found: Vec<_> = fs::read_dir(db).unwrap().map(read).collect();
            found.sort();
            assert_eq!(found, ["covered", "newer"]);
            assert_eq!(fs::read_dir(&stranded.files).unwrap().count(), 0);
        }
    }

    #[test]
    fn the_hosts_own_files_stay_where_they_are_and_no_link_leads_out_of_the_mount() {
        let check = |stranded: &Stranded| {
            assert!(matches!(stranded.rescue("t1").unwrap(), Outcome::Left(_)));
            assert!(stranded.files.join("rows").exists());
        };
        let ([_own, host], bound) = stranded(&std::env::temp_dir(), "/srv", &["db/data/mine"]);
        check(&bound);
        fs::remove_file(host.path().join("db/data/mine")).unwrap();
        let ([_own, mount], linked) = stranded(&std::env::temp_dir(), "data", &[]);
        symlink(host.path().join("db"), mount.path().join("db")).unwrap();
        check(&linked);
        assert_eq!(bound.rescue("t1").unwrap(), Outcome::Moved);
        assert!(host.path().join("db/data/rows").exists());
    }
}
