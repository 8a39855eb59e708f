//! Writes the directory. It holds all variables and configs, so only its owner can read it.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::objects::File;
use super::objects::SECRETS;

/// Creates the directory, its files, and the directory for the user's copies of the secrets.
///
/// # Errors
/// Something has that name already, or a file cannot be written.
pub fn write(directory: &Path, files: &[File]) -> Result<()> {
    let shown = directory.display();
    let failed = || format!("cannot create {shown}");
    directory.parent().map_or(Ok(()), fs::create_dir_all).with_context(failed)?;
    // One call checks and creates, so nobody can put a link there in between.
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{shown} already exists: specify another directory")
        }
        created => created.with_context(failed)?,
    }
    DirBuilder::new().mode(0o700).create(directory.join(SECRETS)).with_context(failed)?;
    for (name, bytes) in files {
        let path = directory.join(name);
        write_file(&path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().mode(0o700).recursive(true).create(parent)?;
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(bytes)
}
