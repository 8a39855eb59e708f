//! An output file that appears whole or not at all, readable only by its owner.
//!
//! A symbolic link stays, and the file that it leads to is replaced. Only what a rename cannot
//! replace is written in place: a device, a FIFO, or an open descriptor such as `/dev/stdout`.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use futures::{Stream, TryStreamExt as _};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::statfs::{PROC_SUPER_MAGIC, statfs};
use tokio::signal::unix::{SignalKind, signal};

/// Why an existing file is not replaced.
pub fn already(file: &Path) -> String {
    format!("{} already exists: use another name, or --force to replace it", file.display())
}

/// A file that does not have its name yet, and goes unless it gets it.
pub struct Partial {
    file: File,
    /// Its name for now; `None` if it is written in place.
    path: Option<PathBuf>,
    /// Where it is to be.
    target: PathBuf,
}

impl Partial {
    pub fn new(target: &Path) -> anyhow::Result<Self> {
        Self::open(target).with_context(|| format!("cannot write {}", target.display()))
    }

    fn open(target: &Path) -> anyhow::Result<Self> {
        let Some(target) = replaceable(target)? else {
            // Whoever opened a descriptor has decided whether to truncate its file.
            let file = OpenOptions::new().write(true).append(target.is_file()).open(target)?;
            return Ok(Self { file, path: None, target: target.to_owned() });
        };
        let name = target.file_name().context("it has no file name")?;
        let name = format!(".{}.{}", name.to_string_lossy(), std::process::id());
        let path = target.with_file_name(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { file, path: Some(path), target })
    }

    /// Whether bytes reach the target at once, so that a failure cannot take them back.
    pub fn is_in_place(&self) -> bool {
        self.path.is_none()
    }

    /// Writes a stream. A signal is an error here, so that no partial file stays behind.
    pub async fn write_all(
        &mut self,
        pieces: impl Stream<Item = anyhow::Result<impl AsRef<[u8]>>>,
    ) -> anyhow::Result<()> {
        let is_in_place = self.is_in_place();
        let written = pieces.try_for_each(|piece| std::future::ready(self.write(piece.as_ref())));
        if is_in_place {
            // A write to a FIFO may block, and only an uncaught signal ends that.
            return written.await;
        }
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            written = written => written,
            _ = interrupt.recv() => bail!("the command was interrupted"),
            _ = terminate.recv() => bail!("the command was terminated"),
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = self.file.write_all(bytes);
        written.with_context(|| format!("cannot write {}", self.target.display()))
    }

    /// Gives it its name, on disk.
    pub fn finish(self, replace: bool) -> anyhow::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let outcome = self.file.sync_all().and_then(|()| self.rename(path, replace));
        outcome.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => anyhow::anyhow!(already(&self.target)),
            _ => anyhow::Error::from(error)
                .context(format!("cannot write {}", self.target.display())),
        })
    }

    fn rename(&self, path: &Path, replace: bool) -> io::Result<()> {
        let flags = if replace { RenameFlags::empty() } else { RenameFlags::RENAME_NOREPLACE };
        match renameat2(AT_FDCWD, path, AT_FDCWD, &self.target, flags) {
            Ok(()) => {}
            // Some file systems do not know the flag.
            Err(nix::errno::Errno::EINVAL) if !self.target.exists() => {
                std::fs::rename(path, &self.target)?;
            }
            Err(nix::errno::Errno::EINVAL) => return Err(ErrorKind::AlreadyExists.into()),
            Err(error) => return Err(error.into()),
        }
        File::open(directory_of(&self.target))?.sync_all()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // Gone already where it got its name.
        let _ = self.path.as_ref().map(std::fs::remove_file);
    }
}

/// The regular file that a path leads to, which need not exist. `None` if it leads to another kind.
fn replaceable(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    loop {
        let link = path.read_link();
        // The kernel refuses loops, and other users' links in directories such as /tmp.
        match path.metadata() {
            Ok(found) if !found.is_file() => return Ok(None),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let Ok(link) = link else { return Ok(Some(path)) };
        if statfs(directory_of(&path))?.filesystem_type() == PROC_SUPER_MAGIC {
            return Ok(None);
        }
        path = directory_of(&path).join(link);
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent()
        .filter(|directory| !directory.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::symlink;

    use super::*;

    fn begun(target: &Path) -> Partial {
        let mut partial = Partial::new(target).unwrap();
        partial.write(b"new").unwrap();
        partial
    }

    #[test]
    fn the_file_behind_symbolic_links_is_replaced_only_by_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let [latest, link, file] =
            ["latest", "days/link", "days/monday"].map(|it| dir.path().join(it));
        fs::create_dir(dir.path().join("days")).unwrap();
        symlink("days/link", &latest).unwrap();
        symlink("monday", &link).unwrap();
        drop(begun(&latest));
        assert!(!file.exists());

        fs::write(&file, "old").unwrap();
        drop(begun(&latest));
        assert_eq!(fs::read(&file).unwrap(), b"old");
        begun(&latest).finish(true).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert!(latest.is_symlink() && link.is_symlink());
        assert_eq!(fs::read_dir(dir.path().join("days")).unwrap().count(), 2);

        fs::remove_file(&file).unwrap();
        symlink("link", &file).unwrap();
        assert!(Partial::new(&latest).is_err(), "the links form a loop");
    }

    #[test]
    fn an_open_descriptor_is_written_in_place_and_not_truncated() {
        let descriptor = |number| PathBuf::from(format!("/dev/fd/{number}"));
        let mut redirected = tempfile::NamedTempFile::new().unwrap();
        redirected.write_all(b"old ").unwrap();
        begun(&descriptor(redirected.as_raw_fd())).finish(true).unwrap();
        assert_eq!(fs::read(redirected.path()).unwrap(), b"old new");

        let (mut reader, writer) = io::pipe().unwrap();
        begun(&descriptor(writer.as_raw_fd())).finish(true).unwrap();
        let mut piped = [0; 3];
        reader.read_exact(&mut piped).unwrap();
        assert_eq!(&piped, b"new");
    }
}
