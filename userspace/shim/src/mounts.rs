//! A task's view of the file system: its image below a layer of its own, and kernel file systems.
//!
//! Runs in the task's new mount namespace. What the spec mounts is taken first; the next step cuts
//! that namespace off from the host's, so nothing that follows is seen there. The image is bound to
//! a directory and made read-only with all that is mounted below it, or is the layers of one from a
//! registry; an overlay on top of it takes what the task writes, and becomes the root. What is
//! mounted after that is resolved inside the new root, so no symbolic link of an image can lead out
//! of it. Parts of an image that are file systems of their own stay read-only.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, open};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, makedev, mknod, umask};
use nix::unistd::{chdir, getcwd, mkdir, pivot_root};

use super::attach::{self, Taken};
use super::mounting::{MountError, call, directory, fresh};
use super::protocol::{Config, Device, IMAGE, LAYER, MEMORY, ROOT};
use super::{devices, files, settings, sys};

/// Kernel file systems of the host: the task gets its own, or none.
const HOST_ONLY: [&str; 18] = [
    "autofs",
    "binfmt_misc",
    "bpf",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "devpts",
    "devtmpfs",
    "efivarfs",
    "fusectl",
    "mqueue",
    "nsfs",
    "proc",
    "pstore",
    "securityfs",
    "sysfs",
    "tracefs",
];
/// Directories that the task gets its own of: what the host has mounted there is left behind, so
/// that a task does not keep, say, the host's named network namespaces alive.
const OWN: [&str; 5] = ["proc", "sys", "dev", "run", "tmp"];

/// Parts of `/proc` that act on the whole host: readable at most. Docker's list.
const PROC_READ_ONLY: [&str; 5] = ["bus", "fs", "irq", "sys", "sysrq-trigger"];
/// Parts of `/proc` and `/sys` that tell about the whole host. Docker's list, which has the
/// [temperature](THERMAL) of each CPU, too.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Where CPUs are, and what each tells of its temperature.
const PROCESSORS: &str = "/sys/devices/system/cpu";
const THERMAL: &str = "thermal_throttle";

/// Where programs look for the limits of their container.
const CGROUP: &str = "/sys/fs/cgroup";

/// Links below `/dev`: name, target.
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// Makes `config.root`, with a layer on top, the root of this process. The current directory is the
/// task's. Returns the way to the kernel parameters, which is closed to the task.
///
/// * `data` - of the task's secrets and configs.
pub(super) fn enter_root(config: &Config, data: OwnedFd) -> Result<OwnedFd, MountError> {
    let mut taken = attach::take(config)?;
    let none = None::<&str>;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    call("make the mounts private", mount(none, "/", none, private, none))?;
    let bind = MsFlags::MS_REC | MsFlags::MS_BIND;
    let carried = if config.layers.is_empty() {
        let carried = bind_image(&config.root)?;
        mount_root_overlay(IMAGE, config.layer_on_disk)?;
        carried
    } else {
        let layers = open_layers(&config.layers)?;
        directory(ROOT)?;
        // Never in memory, where the files that the task writes could exhaust the host.
        overlay(&by_descriptor(&layers), LAYER).map_err(|it| MountError::Layer(it.into()))?;
        Vec::new()
    };
    for inside in carried {
        let (from, to) = (Path::new(IMAGE).join(&inside), Path::new(ROOT).join(&inside));
        // What another mount hides is not there.
        if from.exists() {
            let what = format!("bind-mount {}", inside.display());
            call(&what, mount(Some(&from), &to, none, bind, none))?;
        }
    }
    taken.files = files::take(&config.files, data)?;
    call("chdir to the rootfs", chdir(ROOT))?;
    // The old root ends up on top of the new one and is taken off: no directory for it is needed.
    call("pivot_root", pivot_root(".", "."))?;
    call("unmount the old root", umount2(".", MntFlags::MNT_DETACH))?;
    call("chdir to the rootfs", chdir("/"))?;

    let old = umask(Mode::empty());
    let made = populate_root(config, &taken);
    umask(old);
    made
}

/// Everything that is mounted inside the new root.
fn populate_root(config: &Config, taken: &Taken<'_>) -> Result<OwnedFd, MountError> {
    let parameters = own_file_systems(config)?;
    let covered = devices::covered(config)?;
    attach::put(taken)?;
    devices::restore(&covered, taken)?;
    // What programs know a container by, and where they look for its mounts. An image that has its
    // own keeps it.
    let _ = OpenOptions::new().write(true).create_new(true).mode(0o755).open("/.dockerenv");
    let _ = symlink("/proc/mounts", "/etc/mtab");
    let dir = Path::new(&config.dir);
    if !config.dir.is_empty() && !dir.exists() && attach::stays_inside(dir).is_ok() {
        // If it cannot be made, changing to it says why.
        let _ = DirBuilder::new().recursive(true).mode(0o755).create(dir);
    }
    if config.read_only {
        again("/", MsFlags::MS_NODEV | MsFlags::MS_RDONLY)?;
    }
    Ok(parameters)
}

/// Binds a directory of the host to the image's place, read-only. Returns the mounts that came with
/// it.
fn bind_image(root: &Path) -> Result<Vec<PathBuf>, MountError> {
    let (none, shown) = (None::<&str>, root.display());
    let bind = MsFlags::MS_REC | MsFlags::MS_BIND;
    directory(IMAGE)?;
    call(&format!("bind-mount {shown}"), mount(Some(root), IMAGE, none, bind, none))?;
    let carried = leave_host_mounts()?;
    let closed = libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NODEV;
    sys::set_mount(AT_FDCWD, c"image", true, closed, 0)
        .map_err(|source| MountError::Call { what: format!("make {shown} read-only"), source })?;
    Ok(carried)
}

fn open_layers(layers: &[PathBuf]) -> Result<Vec<OwnedFd>, MountError> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let open = |layer: &PathBuf| {
        call(&format!("open {}", layer.display()), open(layer, flags, Mode::empty()))
    };
    layers.iter().map(open).collect()
}

/// Directories as an overlay's option: the kernel takes one page, in which the paths of a hundred
/// layers would not fit.
fn by_descriptor(directories: &[OwnedFd]) -> String {
    let path = |directory: &OwnedFd| format!("/proc/self/fd/{}", directory.as_raw_fd());
    directories.iter().map(path).collect::<Vec<_>>().join(":")
}

/// Puts an overlay over a directory of the host: on disk if that is wanted and possible, and
/// otherwise in memory.
fn mount_root_overlay(image: &str, on_disk: bool) -> Result<(), MountError> {
    directory(ROOT)?;
    if on_disk && overlay(image, LAYER).is_ok() {
        return Ok(());
    }
    directory(MEMORY)?;
    fresh(MEMORY, "tmpfs", MsFlags::MS_NODEV, "mode=755")?;
    overlay(image, MEMORY)
}

/// * `image` - its directories as the overlay's option has them, the uppermost first.
fn overlay(image: &str, layer: &str) -> Result<(), MountError> {
    let (upper, work) = (format!("{layer}/upper"), format!("{layer}/work"));
    for path in [&upper, &work] {
        directory(path)?;
    }
    // Relative paths: one of the host's could hold a comma.
    let options = format!("lowerdir={image},upperdir={upper},workdir={work}");
    fresh(ROOT, "overlay", MsFlags::MS_NODEV, &options)
}

/// Takes off what is mounted below the image and belongs to the host; returns what is left, by its
/// path inside, without what is below another of them.
fn leave_host_mounts() -> Result<Vec<PathBuf>, MountError> {
    let image = call("find the task's directory", getcwd())?.join(IMAGE);
    loop {
        let (leave, keep) = host_mounts(&image)?;
        let (mut left, mut hidden) = (false, false);
        for path in leave {
            let what = format!("unmount {}", path.display());
            match umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                // The host removed what it was mounted on, and the mount with it.
                Err(Errno::ENOENT) => {}
                // Another one lies over it. If that is taken off, this one comes to light.
                Err(Errno::EINVAL) => hidden = true,
                done => {
                    call(&what, done)?;
                    left = true;
                }
            }
        }
        if !(left && hidden) {
            return Ok(keep);
        }
    }
}

/// What is mounted below the image: paths that belong to the host alone, the deepest first so that
/// none is busy, and paths inside of the others.
fn host_mounts(image: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>), MountError> {
    let table = fs::read_to_string("/proc/thread-self/mountinfo")
        .map_err(|source| MountError::Call { what: "read the mount table".into(), source })?;
    let (mut leave, mut keep) = (Vec::new(), Vec::<PathBuf>::new());
    for (path, kind) in mounts_below(&table, image) {
        let inside = path.strip_prefix(image).expect("only paths below the image are listed");
        if HOST_ONLY.contains(&kind) || OWN.iter().any(|own| inside.starts_with(own)) {
            leave.push(path);
        } else if !keep.iter().any(|kept| inside.starts_with(kept)) {
            keep.push(inside.to_owned());
        }
    }
    leave.sort_by_key(|path| std::cmp::Reverse(path.components().count()));
    Ok((leave, keep))
}

/// Mount points below `root` with their file system's type, from a `mountinfo` table.
fn mounts_below<'a>(
    table: &'a str,
    root: &Path,
) -> impl Iterator<Item = (PathBuf, &'a str)> + use<'a> {
    let root = root.to_owned();
    table.lines().filter_map(move |line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let path = unescape(mount.split(' ').nth(4)?);
        let kind = file_system.split(' ').next()?;
        (path != root && path.starts_with(&root)).then_some((path, kind))
    })
}

/// Reads `\040` and the like, as the kernel writes blanks in its mount table.
pub(super) fn unescape(text: &str) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let octal = tail
            .get(..3)
            .and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match octal {
            Some(byte) if first == b'\\' => {
                bytes.push(byte);
                rest = &tail[3..];
            }
            _ => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    PathBuf::from(OsString::from_vec(bytes))
}

/// `/proc`, `/dev`, `/sys`, `/tmp` and `/run` of the task's own.
fn own_file_systems(config: &Config) -> Result<OwnedFd, MountError> {
    let closed = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let read_only = closed | MsFlags::MS_RDONLY;

    directory("/proc")?;
    fresh("/proc", "proc", closed, "")?;
    let parameters = call("open /proc/sys", settings::open_parameters())?;
    dev(&config.devices)?;
    let is_host = config.layers.is_empty();
    if !is_host {
        directory("/sys")?;
    }
    if Path::new("/sys").is_dir() {
        fresh("/sys", "sysfs", read_only, "")?;
    }
    // Its own and those below, by its cgroup namespace: Java and Go size themselves by them.
    if Path::new(CGROUP).is_dir() {
        fresh(CGROUP, "cgroup2", read_only, "")?;
    }
    for (path, options) in [("/tmp", "mode=1777"), ("/run", "mode=755")] {
        // What an image from elsewhere has there is meant for its tasks.
        if is_host && is_real_directory(path) {
            fresh(path, "tmpfs", MsFlags::MS_NOSUID | MsFlags::MS_NODEV, options)?;
        }
    }
    for part in PROC_READ_ONLY {
        let path = format!("/proc/{part}");
        if Path::new(&path).exists() {
            let none = None::<&str>;
            let bind = MsFlags::MS_BIND | MsFlags::MS_REC;
            call(
                &format!("bind-mount {path}"),
                mount(Some(path.as_str()), path.as_str(), none, bind, none),
            )?;
            again(&path, read_only)?;
        }
    }
    for path in MASKED.iter().map(Path::new).chain(config.hide.iter().map(PathBuf::as_path)) {
        mask(path)?;
    }
    for processor in fs::read_dir(PROCESSORS).into_iter().flatten().flatten() {
        mask(&processor.path().join(THERMAL))?;
    }
    Ok(parameters)
}

/// `/dev`: a handful of harmless devices, and those that the task was given. The task may put files
/// there, as syslog daemons do their socket, and even devices, which open nothing.
fn dev(given: &[Device]) -> Result<(), MountError> {
    directory("/dev")?;
    let sealed = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let closed = sealed | MsFlags::MS_NODEV;
    let standard = attach::DEVICES.map(|(name, major, minor)| Device {
        target: Path::new("/dev").join(name),
        mode: SFlag::S_IFCHR.bits() | 0o666,
        number: makedev(major, minor),
        uid: 0,
        gid: 0,
    });
    // Some programs map `/dev/zero` as executable memory, which `noexec` would refuse.
    let nodes = device_nodes(standard.iter().chain(given), MsFlags::MS_NOSUID)?;
    fresh("/dev", "tmpfs", closed, "mode=755,size=64m")?;
    for (name, target) in LINKS {
        let path = format!("/dev/{name}");
        symlink(target, &path)
            .map_err(|source| MountError::Call { what: format!("create {path}"), source })?;
    }
    for path in ["/dev/pts", "/dev/shm"] {
        fs::create_dir(path)
            .map_err(|source| MountError::Call { what: format!("create {path}"), source })?;
    }
    fresh("/dev/pts", "devpts", sealed, "newinstance,ptmxmode=0666,mode=0620,gid=5")?;
    fresh("/dev/shm", "tmpfs", closed, "mode=1777,size=64m")?;
    queues(closed)?;
    for (target, node) in nodes {
        attach::mount_point(target, false)?;
        let (from, none) = (by_descriptor(std::slice::from_ref(&node)), None::<&str>);
        let bound = mount(Some(from.as_str()), target, none, MsFlags::MS_BIND, none);
        call(&format!("bind-mount {}", target.display()), bound)?;
    }
    Ok(())
}

/// POSIX message queues, which not every kernel has.
fn queues(flags: MsFlags) -> Result<(), MountError> {
    let (path, kind) = ("/dev/mqueue", "mqueue");
    let what = format!("mount {path}");
    call(&what, mkdir(path, Mode::from_bits_truncate(0o755)))?;
    match mount(Some(kind), path, Some(kind), flags, None::<&str>) {
        Err(Errno::ENODEV) => Ok(()),
        mounted => call(&what, mounted),
    }
}

/// Shows the task its terminal as the console, too.
pub(super) fn console(terminal: &str) -> Result<(), MountError> {
    let (path, none) = ("/dev/console", None::<&str>);
    let made = |source| MountError::Call { what: format!("create {path}"), source };
    // A bind mount of the host's `/dev` has one.
    if !Path::new(path).exists() {
        fs::File::create_new(path).map_err(made)?;
    }
    call(&format!("bind-mount {path}"), mount(Some(terminal), path, none, MsFlags::MS_BIND, none))
}

/// Makes the devices on a mount of their own, which [`dev`] covers: a task has `CAP_MKNOD`, and
/// this is the one mount that knows devices. Returns each with its place.
fn device_nodes<'a>(
    devices: impl Iterator<Item = &'a Device>,
    flags: MsFlags,
) -> Result<Vec<(&'a Path, OwnedFd)>, MountError> {
    fresh("/dev", "tmpfs", flags, "mode=755,size=64k")?;
    let make = |(index, device): (usize, &'a Device)| {
        let (path, what) = (format!("/dev/{index}"), format!("create {}", device.target.display()));
        let kind = SFlag::from_bits_truncate(device.mode) & SFlag::S_IFMT;
        let mode = Mode::from_bits_truncate(device.mode & 0o777);
        call(&what, mknod(path.as_str(), kind, mode, device.number))?;
        attach::done(&what, chown(&path, Some(device.uid), Some(device.gid)))?;
        let node = open(path.as_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty());
        Ok((device.target.as_path(), call(&what, node)?))
    };
    let devices = devices.enumerate().map(make).collect::<Result<_, _>>()?;
    again("/dev", flags | MsFlags::MS_RDONLY)?;
    Ok(devices)
}

/// Covers a file with `/dev/null`, a directory with an empty one; nothing there is nothing to hide.
fn mask(path: &Path) -> Result<(), MountError> {
    let what = format!("mask {}", path.display());
    let none = None::<&str>;
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    if metadata.is_dir() {
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
        call(&what, mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some("size=0")))
    } else {
        call(&what, mount(Some("/dev/null"), path, none, MsFlags::MS_BIND, none))
    }
}

/// Changes the flags of a mount.
fn again(path: &str, flags: MsFlags) -> Result<(), MountError> {
    let none = None::<&str>;
    let flags = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
    call(&format!("remount {path}"), mount(none, path, none, flags, none))
}

/// Whether a directory is there, and not a link to one.
fn is_real_directory(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Where the daemon's directory is inside an image, if the image holds it.
pub fn inside(image: &Path, host: &Path) -> Option<PathBuf> {
    let inside = host.strip_prefix(image).ok()?;
    (!inside.as_os_str().as_bytes().is_empty()).then(|| Path::new("/").join(inside))
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn only_mounts_below_the_root_are_seen_and_blanks_are_read() {
        let table = "22 27 0:21 / /a/root rw - ext4 /dev/vda rw\n\
                     23 27 0:22 / /a/root/mnt/my\\040disk rw shared:1 - nsfs nsfs rw\n\
                     24 27 0:22 / /a/rooted rw - sysfs sysfs rw\n";
        let found: Vec<_> = mounts_below(table, Path::new("/a/root")).collect();
        assert_eq!(found, [(PathBuf::from("/a/root/mnt/my disk"), "nsfs")]);
    }

    #[test]
    fn mounts_of_the_host_are_left_where_one_hides_another() {
        shoal_tests::needs_root!();
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().canonicalize().unwrap();
        let left = || {
            // What this thread mounts and where it stands is its own, and goes with it.
            unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS).unwrap();
            let (none, private) = (None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC);
            mount(none, "/", none, private, none).unwrap();
            chdir(&place).unwrap();
            for path in ["image/run/host/below", "image/run/host", "image/run/host/below"] {
                directory(path).unwrap();
                fresh(path, "tmpfs", MsFlags::empty(), "").unwrap();
            }
            assert_eq!(host_mounts(&place.join(IMAGE)).unwrap().0.len(), 3);
            leave_host_mounts().unwrap();
            host_mounts(&place.join(IMAGE)).unwrap().0
        };
        let left = std::thread::scope(|scope| scope.spawn(left).join().unwrap());
        assert!(left.is_empty(), "{left:?}");
    }

    #[test]
    fn the_daemons_directory_is_found_inside_an_image_that_holds_it() {
        let check = |image: &str, host: &str, expected: Option<&str>| {
            let found = inside(Path::new(image), Path::new(host));
            assert_eq!(found, expected.map(PathBuf::from), "{host} in {image}");
        };
        check("/", "/var/lib/shoal", Some("/var/lib/shoal"));
        check("/var", "/var/lib/shoal", Some("/lib/shoal"));
        check("/srv", "/var/lib/shoal", None);
    }
}
