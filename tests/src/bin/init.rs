//! The first process of a guest in QEMU: runs a program, tells the host how it ended, and ends the
//! machine. The kernel's command line says where to tell it, then the program and its arguments.
//!
//! Without a word of `shoal_tests`, whose `qemu` starts it: that would make it forty times as big.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use nix::mount::{MsFlags, mount};

/// Where the programs are that the tests call, as Debian has them.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// The disk, where the guest has one.
const DISK: &str = "/dev/vda";

fn main() -> Result<()> {
    for (directory, kind) in [("/dev", "devtmpfs"), ("/proc", "proc"), ("/sys", "sysfs")] {
        fs::create_dir_all(directory)?;
        mount(Some(kind), directory, Some(kind), MsFlags::empty(), None::<&str>)
            .with_context(|| format!("cannot mount {directory}"))?;
    }
    fs::create_dir_all("/tmp")?;
    load_modules()?;
    if fs::exists(DISK)? {
        enter_disk().context("cannot enter the disk")?;
    }
    let mut words = std::env::args_os().skip(1);
    let host = words.next().context("nowhere to tell the host")?;
    let program = words.next().context("no program")?;
    let result = match Command::new(program).args(words).env("PATH", PATH).status() {
        Ok(status) => status.to_string(),
        Err(error) => format!("cannot run it: {error}"),
    };
    fs::write(host, result).context("cannot tell the host")?;
    // Boots again at once, at which QEMU ends.
    fs::write("/proc/sysrq-trigger", "b").context("cannot end the machine")
}

/// Loads the kernel's modules. One that needs another is refused before that one is there, so those
/// that were refused are tried again.
fn load_modules() -> Result<()> {
    let mut left: Vec<PathBuf> =
        fs::read_dir("/modules")?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    while !left.is_empty() {
        let before = left.len();
        let mut refused = Vec::new();
        for module in left {
            let mut insmod = Command::new("/usr/bin/busybox");
            insmod.arg("insmod").arg(&module).stderr(Stdio::null());
            if !insmod.status().context("cannot load modules")?.success() {
                refused.push(module);
            }
        }
        left = refused;
        if left.len() == before {
            bail!("the kernel refuses {left:?}");
        }
    }
    Ok(())
}

/// Makes the disk the root, with what is mounted so far. By a move, because tasks change their root
/// by `pivot_root`, which the kernel refuses in the memory that it booted from.
fn enter_disk() -> Result<()> {
    let none = None::<&str>;
    let root = Path::new("/disk");
    fs::create_dir_all(root)?;
    mount(Some(DISK), root, Some("ext4"), MsFlags::empty(), none)?;
    for directory in ["dev", "proc", "sys"] {
        mount(
            Some(&Path::new("/").join(directory)),
            &root.join(directory),
            none,
            MsFlags::MS_MOVE,
            none,
        )?;
    }
    std::env::set_current_dir(root)?;
    mount(Some("."), "/", none, MsFlags::MS_MOVE, none)?;
    nix::unistd::chroot(".")?;
    Ok(std::env::set_current_dir("/")?)
}
