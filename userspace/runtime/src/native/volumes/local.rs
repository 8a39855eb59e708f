//! Options of the volume driver `local`: `type`, `device` and `o`, as mount(8) has them.
//!
//! A file system (NFS, CIFS, tmpfs, a block device) is mounted on the volume's directory while
//! tasks use it. A bind mount is made in each task alone, so that nothing that deletes the state
//! directory can reach the user's files.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::error::VolumeError;

/// Words of `o` that are flags of mount(2): one sets the flag, the other clears it.
const FLAGS: [(&str, &str, MsFlags); 12] = [
    ("ro", "rw", MsFlags::MS_RDONLY),
    ("nosuid", "suid", MsFlags::MS_NOSUID),
    ("nodev", "dev", MsFlags::MS_NODEV),
    ("noexec", "exec", MsFlags::MS_NOEXEC),
    ("sync", "async", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", "nodirsync", MsFlags::MS_DIRSYNC),
    ("noatime", "atime", MsFlags::MS_NOATIME),
    ("nodiratime", "diratime", MsFlags::MS_NODIRATIME),
    ("relatime", "norelatime", MsFlags::MS_RELATIME),
    ("strictatime", "nostrictatime", MsFlags::MS_STRICTATIME),
    ("bind", "nobind", MsFlags::MS_BIND),
    ("rbind", "norbind", MsFlags::MS_BIND.union(MsFlags::MS_REC)),
];

/// Where a task finds a volume's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::native) struct Mounted {
    pub(in crate::native) path: PathBuf,
    pub(in crate::native) read_only: bool,
    /// With what is mounted below it.
    pub(in crate::native) recursive: bool,
}

/// What holds a local volume's files.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backing {
    /// The volume's own directory.
    Directory,
    /// Another directory of the host.
    Bind(Mounted),
    /// A file system.
    FileSystem { kind: String, device: String, flags: MsFlags, data: Vec<String> },
}

impl Backing {
    /// Reads a volume's options.
    pub(super) fn of(options: &BTreeMap<String, String>) -> Result<Self, VolumeError> {
        if options.is_empty() {
            return Ok(Self::Directory);
        }
        if let Some(key) = options.keys().find(|key| !matches!(&***key, "type" | "device" | "o")) {
            let text = format!("invalid volume option {key:?}: use type, device and o");
            return Err(VolumeError::Invalid(text));
        }
        let required = |key: &str| {
            let missing = || VolumeError::Invalid(format!("missing required option: {key:?}"));
            options.get(key).cloned().ok_or_else(missing)
        };
        let (kind, device) = (required("type")?, required("device")?);
        let (mut flags, mut data) = (MsFlags::empty(), Vec::new());
        for word in options.get("o").into_iter().flat_map(|words| words.split(',')) {
            match FLAGS.iter().find(|(sets, clears, _)| word == *sets || word == *clears) {
                Some((sets, _, flag)) => flags.set(*flag, word == *sets),
                None if word == "defaults" => {}
                None => data.push(word.to_owned()),
            }
        }
        if flags.contains(MsFlags::MS_BIND) {
            let read_only = flags.contains(MsFlags::MS_RDONLY);
            let recursive = flags.contains(MsFlags::MS_REC);
            return Ok(Self::Bind(Mounted { path: device.into(), read_only, recursive }));
        }
        Ok(Self::FileSystem { kind, device, flags, data })
    }

    /// Checks what this host must have for it.
    pub(super) fn check(&self, state_dir: &Path) -> Result<(), VolumeError> {
        let Self::Bind(Mounted { path, .. }) = self else { return Ok(()) };
        let why = match path.canonicalize() {
            _ if !path.is_absolute() => "is not an absolute path",
            Ok(found) if found.starts_with(state_dir) => "is in the daemon's state directory",
            Ok(found) if found.is_dir() => return Ok(()),
            Ok(_) => "is not a directory",
            Err(_) => "does not exist",
        };
        Err(VolumeError::Invalid(format!("the volume's device {} {why}", path.display())))
    }

    /// Mounts it on the volume's directory, unless it is there. May wait for a server.
    pub(super) fn mount(self, path: PathBuf) -> Result<Mounted, VolumeError> {
        let (kind, device, flags, mut data) = match self {
            Self::Directory => return Ok(Mounted { path, ..Mounted::default() }),
            Self::Bind(mounted) => return Ok(mounted),
            Self::FileSystem { kind, device, flags, data } => (kind, device, flags, data),
        };
        // The options are not repeated, since they may hold a password.
        let failed = |why: &str| {
            VolumeError::Failed(format!("failed to mount local volume: {kind} {device}: {why}"))
        };
        if !is_mount_point(&path) {
            resolve_server(&kind, &device, &mut data).map_err(|why| failed(&why))?;
            let data = data.join(",");
            mount(Some(&*device), &path, Some(&*kind), flags, Some(&*data)).map_err(|errno| {
                match errno {
                    Errno::ENODEV => {
                        failed("this kernel lacks the file system; install its module")
                    }
                    errno => failed(&errno.desc().to_lowercase()),
                }
            })?;
        }
        Ok(Mounted { path, read_only: flags.contains(MsFlags::MS_RDONLY), recursive: false })
    }
}

/// Calls `work` with the directory of a volume's files. A file system that its options name is
/// mounted on `directory` for that call alone, in a mount namespace that ends with it.
pub(crate) fn with_mounted<T: Send>(
    options: &BTreeMap<String, String>,
    directory: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send,
) -> io::Result<T> {
    let run = || {
        let backing = Backing::of(options).map_err(io::Error::other)?;
        if matches!(backing, Backing::FileSystem { .. }) {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none)?;
        }
        work(&backing.mount(directory.to_owned()).map_err(io::Error::other)?.path)
    };
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Unmounts what is mounted on a volume's directory, without waiting for a server.
pub(super) fn unmount(path: &Path) -> Result<(), VolumeError> {
    while is_mount_point(path) {
        umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).map_err(|errno| {
            VolumeError::Failed(format!("unmount {}: {}", path.display(), errno.desc()))
        })?;
    }
    Ok(())
}

/// By the mount table: a stat(2) would hang or fail where the server is gone.
fn is_mount_point(path: &Path) -> bool {
    // The table has no symlinks, and `volumes` may be one.
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return false };
    let path = parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name);
    let escaped = path.to_string_lossy().replace('\\', "\\134").replace(' ', "\\040");
    let table = std::fs::read("/proc/thread-self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&table).lines().any(|line| line.split(' ').nth(4) == Some(&escaped))
}

/// Gives `addr=` the server's IP address: the kernel resolves no names. Without that option, the
/// server is the one in `//SERVER/SHARE` or `SERVER:/EXPORT`.
fn resolve_server(kind: &str, device: &str, data: &mut Vec<String>) -> Result<(), String> {
    let in_device = match kind {
        "nfs" | "nfs4" => device.split_once(":/").map(|(server, _)| server),
        "cifs" | "smb3" => device.strip_prefix("//").and_then(|rest| rest.split('/').next()),
        _ => return Ok(()),
    };
    let given = data.iter().position(|word| word.starts_with("addr="));
    let server = given.map_or(in_device, |index| data[index].strip_prefix("addr="));
    let server = server.unwrap_or_default().trim_matches(['[', ']']).to_owned();
    if server.is_empty() {
        return Err("specify the server with addr= in the option o".into());
    }
    let found = (&*server, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip());
    let address = found.min_by_key(IpAddr::is_ipv6);
    let word = format!("addr={}", address.ok_or_else(|| format!("cannot resolve {server}"))?);
    match given {
        Some(index) => data[index] = word,
        None => data.push(word),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_data_are_told_apart_and_the_server_gets_its_address() {
        let check = |kind: &str, device: &str, o: &str, expected: (MsFlags, &str)| {
            let options = [("type", kind), ("device", device), ("o", o)];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let Ok(Backing::FileSystem { flags, mut data, .. }) = Backing::of(&options) else {
                panic!("{options:?} names no file system")
            };
            resolve_server(kind, device, &mut data).unwrap();
            assert_eq!((flags, &*data.join(",")), expected);
        };
        let (none, ro) = (MsFlags::empty(), MsFlags::MS_RDONLY);
        check("nfs", ":/export", "addr=localhost,ro,nfsvers=4", (ro, "addr=127.0.0.1,nfsvers=4"));
        check("nfs4", "[::1]:/export", "ro,rw,hard", (none, "hard,addr=::1"));
        // CIFS writes a comma in a password as two.
        check("cifs", "//localhost/a", "password=a,,b", (none, "password=a,,b,addr=127.0.0.1"));
        check("tmpfs", "tmpfs", "defaults,size=1m", (none, "size=1m"));
    }
}
