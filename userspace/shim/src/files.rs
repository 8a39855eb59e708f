//! A task's secrets and configs: files in memory that nobody outside of the task comes by.
//!
//! Their data comes from the daemon over a pipe and goes into a file system of the task's own mount
//! namespace. It is a ramfs, for what lies in a tmpfs may be swapped to a disk. Each file is then
//! mounted alone at its place, where the task cannot write to it.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::mount::MsFlags;
use nix::sys::prctl;
use zeroize::Zeroizing;

use super::attach::{bound, done, set};
use super::mounting::{MountError, call, directory, fresh};
use super::protocol::{self, FILES};

/// Bytes that are read at a time.
const PIECE: usize = 16 << 10;

/// Makes the files, each as a detached mount, by the places that they are to have. The current
/// directory is the task's, in its own mount namespace.
///
/// * `data` - all of theirs, as `protocol` has it.
pub(super) fn take(
    files: &[protocol::File],
    data: OwnedFd,
) -> Result<Vec<(PathBuf, OwnedFd)>, MountError> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    // No core dump of this process, until it runs the command.
    call("disable core dumps", prctl::set_dumpable(false))?;
    directory(FILES)?;
    let mount =
        |options: &str| fresh(FILES, "ramfs", MsFlags::MS_NOSUID | MsFlags::MS_NODEV, options);
    // A ramfs stores no labels. A policy that lacks this type confines no container.
    let labelled = format!("mode=700,context={}", protocol::SELINUX_SHARED);
    if !Path::new(protocol::SELINUX_ENABLED).exists() || mount(&labelled).is_err() {
        mount("mode=700")?;
    }
    let mut data = File::from(data);
    let mut taken = Vec::new();
    for (number, file) in files.iter().enumerate() {
        let path = Path::new(FILES).join(number.to_string());
        let name = file.target.display().to_string();
        done(&format!("write {name}"), write(&mut data, &path, file))?;
        let tree = bound(&path, false)?;
        let sealed = libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOSUID;
        set(&tree, &name, false, sealed, libc::MS_PRIVATE)?;
        taken.push((file.target.clone(), tree));
    }
    Ok(taken)
}

/// Writes the next file's data, and gives the file to whom it belongs.
fn write(data: &mut impl Read, path: &Path, wanted: &protocol::File) -> io::Result<()> {
    let mut length = [0; 8];
    data.read_exact(&mut length)?;
    let mut left = u64::from_le_bytes(length);
    let mut file = File::create_new(path)?;
    // An init stays in this process's memory.
    let mut piece = Zeroizing::new([0; PIECE]);
    while left > 0 {
        let length = usize::try_from(left).map_or(PIECE, |left| left.min(PIECE));
        data.read_exact(&mut piece[..length])?;
        file.write_all(&piece[..length])?;
        left -= length as u64;
    }
    // The owner first: changing it takes bits of the permissions away.
    fchown(&file, Some(wanted.uid), Some(wanted.gid))?;
    fs::set_permissions(path, Permissions::from_mode(wanted.mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_breaks_off_makes_no_file_that_looks_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (uid, gid) = (nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw());
        let wanted = protocol::File { target: "/key".into(), uid, gid, mode: 0o440 };
        let mut data = 40_000_u64.to_le_bytes().to_vec();
        data.resize(8 + 40_000, 7);
        data.extend(3_u64.to_le_bytes());
        data.push(1);
        let mut data = data.as_slice();
        let path = dir.path().join("0");
        write(&mut data, &path, &wanted).unwrap();
        assert_eq!(fs::read(&path).unwrap(), vec![7; 40_000]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o440);
        let cut = write(&mut data, &dir.path().join("1"), &wanted).unwrap_err();
        assert_eq!(cut.kind(), io::ErrorKind::UnexpectedEof);
    }
}
