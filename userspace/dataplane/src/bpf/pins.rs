//! Pins in bpffs, which keep maps, programs and links while no process holds them.
//!
//! `maps/NAME`, `programs/BUILD/NAME`, `links/NAME-IFINDEX`, `xdp-root/NAME`, `steering/NAME`, and
//! a directory for each setting of the host's that was changed, so that whoever unloads puts it
//! back: see [`offloads`](crate::attach::offloads) and [`loopback`](crate::host::loopback). The
//! maps of another release are put aside as `maps-old` until the first plan has filled the new
//! ones: see [`Pins::put_aside`].

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use shoal_datapath::abi::maps;
use tracing::debug;

use crate::bpf::sys;
use crate::error::{Error, LoadError};

/// What the kernel itself puts into every bpffs.
const KERNELS_OWN: [&str; 2] = ["maps.debug", "progs.debug"];

/// What the names of notes about changed settings begin with.
const NOTE: &str = "was-";

/// The pin directory.
#[derive(Clone, Debug)]
pub(crate) struct Pins {
    dir: PathBuf,
}

impl Pins {
    /// Opens the directory, mounting a bpffs on it if it is on none.
    pub(crate) fn open(dir: &Path) -> Result<Self, LoadError> {
        let bpffs = |cause| LoadError::Bpffs { dir: dir.to_owned(), cause };
        // On a bpffs, only directories can be made, and only there would it be found again.
        fs::create_dir_all(dir).map_err(bpffs)?;
        if !is_bpffs(dir).map_err(bpffs)? {
            mount(Some("bpf"), dir, Some("bpf"), MsFlags::empty(), Some("mode=0700"))
                .map_err(|error| bpffs(error.into()))?;
        }
        let pins = Self { dir: dir.to_owned() };
        for dir in [pins.maps(), pins.links()] {
            fs::create_dir_all(&dir).map_err(bpffs)?;
        }
        Ok(pins)
    }

    /// The directory as it is, without mounting or making anything. `None` if there is nothing.
    pub(crate) fn find(dir: &Path) -> Option<Self> {
        is_bpffs(dir).ok()?.then(|| Self { dir: dir.to_owned() })
    }

    pub(crate) fn maps(&self) -> PathBuf {
        self.dir.join("maps")
    }

    pub(crate) fn programs(&self) -> PathBuf {
        self.dir.join("programs")
    }

    pub(crate) fn links(&self) -> PathBuf {
        self.dir.join("links")
    }

    pub(crate) fn xdp_root(&self) -> PathBuf {
        self.dir.join("xdp-root")
    }

    /// The maps of the programs inside tasks. They do not change with the ABI of the other maps.
    pub(crate) fn steering(&self) -> PathBuf {
        self.dir.join("steering")
    }

    pub(crate) fn remove_xdp_root(&self) -> Result<(), Error> {
        remove_dir(&self.xdp_root())
    }

    /// No dot in the name: a bpffs refuses it.
    pub(crate) fn old_maps(&self) -> PathBuf {
        self.dir.join("maps-old")
    }

    /// Puts the maps of another release aside. The programs attached now keep forwarding with
    /// them until the links change over.
    pub(crate) fn put_aside(&self) -> Result<(), Error> {
        if self.old_maps().exists() {
            // A start that never came to its first plan left these: nothing forwards with them.
            remove_dir(&self.maps())?;
        } else {
            fs::rename(self.maps(), self.old_maps()).map_err(Error::io("rename the old maps"))?;
        }
        fs::create_dir_all(self.maps()).map_err(Error::io("create the map pin directory"))
    }

    /// Removes maps that nothing forwards with.
    pub(crate) fn remove_maps(&self) -> Result<(), Error> {
        remove_dir(&self.maps())?;
        fs::create_dir_all(self.maps()).map_err(Error::io("create the map pin directory"))
    }

    /// Returns whether any map of this release is pinned.
    pub(crate) fn has_maps(&self) -> bool {
        maps::ALL.iter().any(|name| self.maps().join(name).exists())
    }

    /// Whether maps of another release wait for the first plan.
    pub(crate) fn has_old(&self) -> bool {
        self.old_maps().exists()
    }

    pub(crate) fn forget_old(&self) -> Result<(), Error> {
        remove_dir(&self.old_maps())
    }

    /// Names of the pinned links.
    pub(crate) fn link_names(&self) -> Result<Vec<String>, Error> {
        let entries = match fs::read_dir(self.links()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(Error::io("list pinned links"))?,
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        Ok(names.collect())
    }

    /// Where the link of that name on an interface is pinned.
    pub(crate) fn link(&self, name: &str, ifindex: u32) -> PathBuf {
        self.links().join(pin_name(name, ifindex))
    }

    /// Removes the link of that name on an interface, if there is one.
    pub(crate) fn remove_link_on(&self, name: &str, ifindex: u32) -> Result<(), Error> {
        let is_there = self.link(name, ifindex).exists();
        if is_there { self.remove_link(&pin_name(name, ifindex)) } else { Ok(()) }
    }

    /// Removes the links called `name` on any interface but these.
    pub(crate) fn remove_links(&self, name: &str, but: &[u32]) -> Result<(), Error> {
        for pin in self.link_names()? {
            if let Some((of, index)) = split_pin_name(&pin)
                && of == name
                && !but.contains(&index)
            {
                self.remove_link(&pin)?;
            }
        }
        Ok(())
    }

    /// Detaches a pinned link's program and removes the pin.
    pub(crate) fn remove_link(&self, name: &str) -> Result<(), Error> {
        let pin = self.links().join(name);
        if let Err(error) = sys::detach_pinned(&pin) {
            // Its interface may be gone, and the program with it.
            debug!(%error, name, "detaching a pinned link");
        }
        ignore_missing(fs::remove_file(pin))
            .map_err(Error::io(format!("remove pinned link {name}")))
    }

    /// Notes that a setting was another one before.
    ///
    /// * `setting` - its name, without a dot: a bpffs refuses one.
    pub(crate) fn note(&self, setting: &str) -> io::Result<()> {
        match fs::create_dir(self.dir.join(format!("{NOTE}{setting}"))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    pub(crate) fn has_note(&self, setting: &str) -> bool {
        self.dir.join(format!("{NOTE}{setting}")).exists()
    }

    /// The notes that begin with a prefix, without it.
    pub(crate) fn notes(&self, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().filter_map(Result::ok);
        let rest = |entry: fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_prefix(NOTE)?.strip_prefix(prefix)?.to_owned())
        };
        entries.filter_map(rest).collect()
    }

    /// Removes the note. False if there was none.
    pub(crate) fn take_note(&self, setting: &str) -> bool {
        fs::remove_dir(self.dir.join(format!("{NOTE}{setting}"))).is_ok()
    }

    /// Removes everything but the links of this name, XDP's root program and the notes.
    pub(crate) fn remove_all_but_xdp(&self, name: &str) -> Result<(), Error> {
        for link in self.link_names()?.iter().filter(|it| !it.starts_with(name)) {
            self.remove_link(link)?;
        }
        [self.programs(), self.maps(), self.old_maps(), self.steering()]
            .iter()
            .try_for_each(|dir| remove_dir(dir))
    }

    /// Removes everything, and the mount if it is our own.
    pub(crate) fn remove_all(&self) -> Result<(), Error> {
        for link in self.link_names()? {
            self.remove_link(&link)?;
        }
        for dir in [
            self.links(),
            self.xdp_root(),
            self.programs(),
            self.maps(),
            self.old_maps(),
            self.steering(),
        ] {
            remove_dir(&dir)?;
        }
        // Of interfaces that are gone.
        for entry in fs::read_dir(&self.dir).into_iter().flatten().filter_map(Result::ok) {
            if entry.file_name().to_string_lossy().starts_with(NOTE) {
                remove_dir(&entry.path())?;
            }
        }
        if is_mount_point(&self.dir).map_err(Error::io("stat the pin directory"))? {
            let others = fs::read_dir(&self.dir)
                .map_err(Error::io("list the pin directory"))?
                .filter_map(Result::ok)
                .any(|entry| !KERNELS_OWN.iter().any(|own| entry.file_name() == *own));
            if others {
                return Ok(());
            }
            nix::mount::umount(&self.dir)
                .map_err(|error| Error::io("unmount the bpffs")(error.into()))?;
        }
        // Whoever keeps other things in it keeps the directory.
        match fs::remove_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => ignore_missing(result).map_err(Error::io("remove the pin directory")),
        }
    }
}

fn pin_name(name: &str, ifindex: u32) -> String {
    format!("{name}-{ifindex}")
}

/// The name and the interface's index that a pinned link is named after.
pub(crate) fn split_pin_name(pin: &str) -> Option<(&str, u32)> {
    let (name, index) = pin.rsplit_once('-')?;
    Some((name, index.parse().ok()?))
}

fn is_bpffs(dir: &Path) -> io::Result<bool> {
    Ok(statfs(dir)?.filesystem_type() == BPF_FS_MAGIC)
}

/// Whether a file system begins here; `/sys/fs/bpf` itself is never ours.
fn is_mount_point(dir: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    let parent = dir.parent().unwrap_or(dir);
    let begins = fs::metadata(dir)?.dev() != fs::metadata(parent)?.dev();
    Ok(begins && dir != Path::new("/sys/fs/bpf"))
}

fn remove_dir(dir: &Path) -> Result<(), Error> {
    let what = || format!("remove {}", dir.display());
    ignore_missing(fs::remove_dir_all(dir)).map_err(Error::io(what()))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_name_tells_what_it_is_and_where() {
        let pin = pin_name("task-shvabc", 12);
        assert_eq!(split_pin_name(&pin), Some(("task-shvabc", 12)));
        assert_eq!(split_pin_name("uplink"), None);
    }
}
