//! An output file that appears whole or not at all, readable only by its owner.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

/// Why an existing file is not replaced.
pub fn already(file: &Path) -> String {
    format!("{} already exists: use another name, or --force to replace it", file.display())
}

/// A file that does not have its name yet, and goes unless it gets it.
pub struct Partial {
    file: File,
    path: PathBuf,
    /// Where it is to be.
    target: PathBuf,
}

impl Partial {
    pub fn new(target: &Path) -> anyhow::Result<Self> {
        let name = target.file_name().context("the backup needs a file name")?;
        let name = format!(".{}.{}", name.to_string_lossy(), std::process::id());
        let path = target.with_file_name(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.with_context(|| format!("cannot write {}", target.display()))?;
        Ok(Self { file, path, target: target.to_owned() })
    }

    pub fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = self.file.write_all(bytes);
        written.with_context(|| format!("cannot write {}", self.target.display()))
    }

    /// Gives it its name, on disk.
    pub fn finish(self, replace: bool) -> anyhow::Result<()> {
        let outcome = self.file.sync_all().and_then(|()| self.rename(replace));
        outcome.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => anyhow::anyhow!(already(&self.target)),
            _ => anyhow::Error::from(error)
                .context(format!("cannot write {}", self.target.display())),
        })
    }

    fn rename(&self, replace: bool) -> std::io::Result<()> {
        let flags = if replace { RenameFlags::empty() } else { RenameFlags::RENAME_NOREPLACE };
        match renameat2(AT_FDCWD, &self.path, AT_FDCWD, &self.target, flags) {
            Ok(()) => {}
            // Some file systems do not know the flag.
            Err(nix::errno::Errno::EINVAL) if !self.target.exists() => {
                std::fs::rename(&self.path, &self.target)?;
            }
            Err(nix::errno::Errno::EINVAL) => return Err(ErrorKind::AlreadyExists.into()),
            Err(error) => return Err(error.into()),
        }
        let directory = self.target.parent().filter(|directory| !directory.as_os_str().is_empty());
        File::open(directory.unwrap_or_else(|| Path::new(".")))?.sync_all()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // Gone already where it got its name.
        let _ = std::fs::remove_file(&self.path);
    }
}
