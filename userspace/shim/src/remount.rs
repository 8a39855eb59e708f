//! Remounts a Unix socket in the mount namespaces that hold its predecessor.
//!
//! A bind mount pins a socket's inode, and a restarted daemon must create a new one. So a task that
//! outlives the daemon would keep a socket where nobody listens. The mount tables show such mounts
//! by the socket's path and the suffix `//deleted`, whichever runtime or release made them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns, unshare};

use super::attach;
use super::mounts::unescape;

/// A file as mount tables name it.
#[derive(Debug, PartialEq, Eq)]
struct Origin {
    /// `MAJOR:MINOR` of its file system.
    device: String,
    /// Path inside that file system. Not a `PathBuf`, which would ignore the second slash of
    /// `//deleted`.
    root: OsString,
}

/// A line of a mount table.
struct Entry {
    origin: Origin,
    target: PathBuf,
    read_only: bool,
}

/// Replaces every mount of a deleted socket at `socket` with the present one. Returns for each the
/// process that has it, and how it went.
///
/// The calling thread changes its mount namespace, so it must not be used for anything else.
///
/// # Errors
/// The socket or the host's processes cannot be read.
pub fn remount_socket(socket: &Path) -> io::Result<Vec<(i32, io::Result<()>)>> {
    let socket = socket.canonicalize()?;
    let mut stale = origin(&socket)?;
    stale.root.push("//deleted");
    let home = File::open("/proc/thread-self/ns/mnt")?;
    unshare(CloneFlags::CLONE_FS)?;
    let processes = fs::read_dir("/proc")?.flatten();
    let pids: Vec<i32> = processes.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    let (mut seen, mut outcomes) = (BTreeSet::new(), Vec::new());
    for pid in pids {
        let link = format!("/proc/{pid}/ns/mnt");
        // A process may end at any moment.
        let Ok(name) = fs::read_link(&link) else { continue };
        if seen.contains(&name) {
            continue;
        }
        let (Ok(namespace), Ok(table)) = (File::open(&link), table(&pid.to_string())) else {
            continue;
        };
        // The table is that of the opened namespace only if the ID still means the same process.
        if fs::read_link(&link).is_ok_and(|now| now == name) {
            seen.insert(name);
            for entry in table.iter().filter(|entry| entry.origin == stale) {
                outcomes.push((pid, replace(&socket, &namespace, entry)));
                setns(&home, CloneFlags::CLONE_NEWNS)?;
            }
        }
    }
    Ok(outcomes)
}

/// Whether a process has the file itself mounted, and does not merely see it in a directory.
#[must_use]
pub fn has_mounted(pid: i32, file: &Path) -> bool {
    let (Ok(origin), Ok(table)) = (origin(file), table(&pid.to_string())) else { return false };
    table.iter().any(|entry| entry.origin == origin)
}

fn replace(socket: &Path, namespace: &File, entry: &Entry) -> io::Result<()> {
    let tree = attach::bound(socket, false).map_err(io::Error::other)?;
    let flags = if entry.read_only { libc::MOUNT_ATTR_RDONLY } else { 0 };
    attach::set(&tree, "the socket", false, flags, libc::MS_PRIVATE).map_err(io::Error::other)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    // Nothing can be mounted on top of a deleted file.
    umount2(&entry.target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    attach::attach(&tree, &entry.target).map_err(io::Error::other)
}

/// * `path` - without symbolic links.
fn origin(path: &Path) -> io::Result<Origin> {
    origin_in(table("thread-self")?, path).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn origin_in(table: Vec<Entry>, path: &Path) -> Option<Origin> {
    // Of equal ones the last is taken, which covers the others.
    let around = table.into_iter().filter(|entry| path.starts_with(&entry.target));
    let Entry { origin, target, .. } = around.max_by_key(|entry| entry.target.as_os_str().len())?;
    let root = Path::new(&origin.root).join(path.strip_prefix(target).ok()?);
    Some(Origin { root: root.into(), ..origin })
}

fn table(process: &str) -> io::Result<Vec<Entry>> {
    Ok(parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{process}/mountinfo"))?)))
}

fn parse(table: &str) -> Vec<Entry> {
    let entry = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        let (device, root) = (fields.next()?.to_owned(), unescape(fields.next()?).into());
        let (target, read_only) = (unescape(fields.next()?), fields.next()?.starts_with("ro"));
        Some(Entry { origin: Origin { device, root }, target, read_only })
    };
    table.lines().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_named_by_its_file_system_and_its_path_there() {
        let table = "22 1 8:1 / / rw - ext4 /dev/vda rw\n\
                     23 22 0:31 /old /var/lib rw - btrfs /dev/vdb rw\n\
                     24 23 0:32 /@my\\040lib /var/lib rw - btrfs /dev/vdc rw\n";
        let check = |path: &str, device: &str, root: &str| {
            let expected = Origin { device: device.into(), root: root.into() };
            assert_eq!(origin_in(parse(table), Path::new(path)), Some(expected));
        };
        check("/run/a.sock", "8:1", "/run/a.sock");
        check("/var/library/a.sock", "8:1", "/var/library/a.sock");
        check("/var/lib/shoal/a.sock", "0:32", "/@my lib/shoal/a.sock");
    }
}
