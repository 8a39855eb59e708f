//! `docker cp`: `shoal shim --copy TASK_DIR stat|read|write|write-as-user PATH`.
//!
//! The process enters only the task's mount namespace, so the task cannot see it, and no symlink
//! leads out. It keeps only the capabilities for file access.
//!
//! It prints the path's status as a line of Docker's JSON, then writes or reads a tar archive. On
//! failure, its exit code is the errno.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::Path;

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::sys::statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access};
use serde_json::{Value, json};
use shoal_api::bulk::PIECE_BYTES;
use tar::{Archive, Builder, Header};

use super::blocking::Blocking;
use super::error::{ShimError, step};
use super::protocol::Config;
use super::relay::widen;
use super::user::{self, Identity};
use super::{exec, sys};

/// `CHOWN`, `DAC_OVERRIDE`, `FOWNER` and `FSETID`.
const CAPABILITIES: u64 = 0b1_1011;

pub(super) fn run(args: impl Iterator<Item = OsString>) -> Result<i32, ShimError> {
    let [dir, verb, path] = &Vec::from_iter(args)[..] else { return Err(ShimError::Usage) };
    let config = exec::read_config(dir.as_ref())?;
    widen(io::stdin());
    widen(io::stdout());
    // What is written to a tmpfs counts against the task's memory limit.
    let cgroups = if verb.as_bytes().starts_with(b"write") { &config.cgroups[..] } else { &[] };
    exec::enter(&[("mnt", CloneFlags::CLONE_NEWNS)], cgroups)?;
    sys::close_inherited()
        .and_then(|()| sys::keep_capabilities(CAPABILITIES, CAPABILITIES))
        .map_err(|source| step("drop privileges", source))?;
    let Err(error) = copy(&config, &verb.to_string_lossy(), &path.to_string_lossy()) else {
        return Ok(0);
    };
    // The errors of `tar` have the system's at the end of their chain.
    let chain = std::iter::successors(Some::<&dyn std::error::Error>(&error), |it| it.source());
    let cause = chain.skip(1).last().map(|it| format!(": {it}")).unwrap_or_default();
    eprintln!("{error}{cause}");
    Ok(error.raw_os_error().unwrap_or(libc::EIO))
}

fn copy(config: &Config, verb: &str, path: &str) -> io::Result<()> {
    // Unlike `Path::file_name`, this keeps the dot of `DIR/.`, which means the directory's content.
    let name = path.rsplit('/').find(|it| !it.is_empty()).unwrap_or("/");
    let (name, path) = (if name == ".." { "." } else { name }, Path::new(path));
    writeln!(io::stdout(), "{}", status(path, name)?)?;
    match verb {
        "read" => pack(path, name.as_ref()),
        "write" => unpack(path, None),
        "write-as-user" => {
            unpack(path, Some(&user::look_up(&config.user, &[]).map_err(io::Error::other)?))
        }
        _ => Ok(()),
    }
}

fn status(path: &Path, name: &str) -> io::Result<Value> {
    let file = fs::symlink_metadata(path)?;
    // The bits of Go's `fs.FileMode`.
    let kind: u32 = match file.mode() & libc::S_IFMT {
        libc::S_IFDIR => 1 << 31,
        libc::S_IFLNK => 1 << 27,
        libc::S_IFBLK => 1 << 26,
        libc::S_IFCHR => 1 << 26 | 1 << 21,
        libc::S_IFIFO => 1 << 25,
        libc::S_IFSOCK => 1 << 24,
        _ => 0,
    };
    let target = fs::read_link(path)
        .map(|it| path.canonicalize().unwrap_or_else(|_| path.with_file_name(it)));
    Ok(json!({
        "name": name,
        "size": file.len(),
        "mode": kind | file.mode() & 0o777,
        "mtime": jiff::Timestamp::try_from(file.modified()?).unwrap_or_default().to_string(),
        "linkTarget": target.unwrap_or_default().to_string_lossy(),
    }))
}

/// The walker of `tar` fails on sockets, and corrupts the archive if a file changes its size.
fn pack(path: &Path, name: &Path) -> io::Result<()> {
    let mut archive = Builder::new(BufWriter::with_capacity(PIECE_BYTES, Blocking(io::stdout())));
    if let Err(error) = walk(&mut archive, path, name) {
        // Dropping it would write the end marker, and the client would report success.
        std::mem::forget(archive);
        return Err(error);
    }
    archive.into_inner()?.flush()
}

/// `PATH_MAX` bounds the recursion.
fn walk(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<()> {
    let file = fs::symlink_metadata(path)?;
    append(archive, (path, name), &file)?;
    if !file.is_dir() || [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&statfs(path)?.filesystem_type())
    {
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        match entry.and_then(|it| walk(archive, &it.path(), &name.join(it.file_name()))) {
            // The task may delete files meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            walked => walked?,
        }
    }
    Ok(())
}

fn append(
    archive: &mut Builder<impl Write>,
    (path, name): (&Path, &Path),
    file: &Metadata,
) -> io::Result<()> {
    let kind = file.file_type();
    if kind.is_socket() || kind.is_char_device() || kind.is_block_device() {
        return Ok(());
    }
    let open =
        || File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
    let content = kind.is_file().then(open).transpose()?;
    let target = kind.is_symlink().then(|| fs::read_link(path)).transpose()?;
    // `Header::set_path` would drop a leading `./`, which Docker's client replaces.
    let names = [("path", name)].into_iter().chain(target.as_deref().map(|it| ("linkpath", it)));
    archive.append_pax_extensions(names.map(|(key, it)| (key, it.as_os_str().as_bytes())))?;
    let mut header = Header::new_ustar();
    header.set_metadata(file);
    header.set_mode(file.mode() & 0o7777);
    header.set_path("PaxEntry")?;
    header.set_cksum();
    match content {
        Some(content) => archive.append(&header, content.chain(io::repeat(0)).take(file.len())),
        None => archive.append(&header, io::empty()),
    }
}

fn unpack(directory: &Path, owner: Option<&Identity>) -> io::Result<()> {
    if !directory.is_dir() {
        return Err(Errno::ENOTDIR.into());
    }
    access(directory, AccessFlags::W_OK)?;
    let mut input = BufReader::with_capacity(PIECE_BYTES, Blocking(io::stdin()));
    let input: Box<dyn Read> = match input.fill_buf()?.starts_with(&[0x1f, 0x8b]) {
        true => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        false => Box::new(input),
    };
    let mut archive = Archive::new(input);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(true);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (kind, name) = (entry.header().entry_type(), entry.path()?.into_owned());
        if kind.is_fifo() || kind.is_character_special() || kind.is_block_special() {
            return Err(io::Error::other(format!("{name:?}: special files are not supported")));
        }
        if !entry.unpack_in(directory)? {
            return Err(io::Error::other(format!("{name:?} is outside of the target directory")));
        }
        if let Some(owner) =
            owner.filter(|_| name.file_name().is_some() && !kind.is_pax_global_extensions())
        {
            let path = directory.join(name.strip_prefix("/").unwrap_or(&name));
            lchown(path, Some(owner.uid), Some(owner.gid))?;
        }
    }
    Ok(())
}
