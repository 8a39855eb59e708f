//! Another kernel than this machine's: QEMU boots it and runs one program of ours there.
//!
//! The guest has that program, what it is linked to, what it reads and calls, or else a disk with a
//! root of its own. It has no network but its own namespaces. Where this machine lends its
//! CPU by KVM, guests have that; elsewhere, as on most machines that are virtual themselves,
//! QEMU emulates one. So a guest's clock says nothing about the code that it runs.

pub mod arm64;
pub mod initramfs;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

/// The oldest kernel that Shoal promises to run on.
pub const OLDEST: &str = "6.1";
/// The newest kernel that Debian has for its stable release.
pub const NEWEST: &str = "newest";

/// Where the guest's first process says how the program ended: the second serial line, to which
/// the kernel writes nothing.
const RESULT: &str = "/dev/ttyS1";
/// What it says there when all is well.
const SUCCESS: &str = "exit status: 0";
const QEMU: &str = "qemu-system-x86_64";
/// The guest's disk, and room on it.
const DISK: &str = "disk";
const DISK_SIZE: &str = "2G";
/// With what the first process loads modules.
const BUSYBOX: &str = "/usr/bin/busybox";

/// Where `cargo xtask setup` puts the image of a kernel.
pub fn kernel(version: &str) -> PathBuf {
    crate::root().join("target/kernels").join(format!("linux-{version}"))
}

/// Where it puts the modules of a kernel that a guest loads.
pub fn modules(version: &str) -> PathBuf {
    crate::root().join("target/kernels").join(format!("modules-{version}"))
}

/// Why this kernel cannot be booted here; `None` when it can.
pub fn why_not(version: &str) -> Option<String> {
    let image = kernel(version);
    if !image.exists() {
        return Some(format!("no {}: run `cargo xtask setup`", image.display()));
    }
    match Command::new(QEMU).arg("--version").output() {
        Ok(_) => None,
        Err(error) => Some(format!("cannot run {QEMU}: {error}")),
    }
}

/// QEMU's options for a guest's CPU.
pub fn processor() -> [&'static str; 4] {
    let device = File::options().read(true).write(true).open("/dev/kvm");
    let about = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    match device.is_ok() && can_lend(&about) {
        true => ["-accel", "kvm", "-cpu", "host"],
        // The plainest one costs least to emulate. With a thread for each vCPU, one may run a stale
        // translation of code that another has patched, and the guest's kernel oopses with `int3`.
        false => ["-accel", "tcg,thread=single", "-cpu", "qemu64"],
    }
}

/// Whether CPUs can run guests: KVM's device may be there all the same, and no guest boots.
fn can_lend(cpuinfo: &str) -> bool {
    let flags = cpuinfo.lines().find(|line| line.starts_with("flags"));
    flags.is_some_and(|flags| flags.split_whitespace().any(|flag| matches!(flag, "vmx" | "svm")))
}

/// The first process, `tests/src/bin/init.rs`, which is built with all tests and lies beside them.
fn init() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let init =
        own.ancestors().skip(1).map(|directory| directory.join("init")).find(|file| file.is_file());
    init.context("no `init` beside the tests: build them all, with `--workspace`")
}

/// A program for another kernel.
pub struct Guest<'a> {
    /// Version of the kernel.
    pub kernel: &'a str,
    /// The program and its arguments, without spaces.
    pub command: &'a [&'a str],
    /// What the program reads, and the programs that it calls.
    pub files: &'a [&'a Path],
    /// A directory that becomes the guest's disk and its root, in which the program is. Without
    /// one, all is in memory.
    pub disk: Option<&'a Path>,
    /// The guest is stopped after so long.
    pub deadline: Duration,
}

impl Guest<'_> {
    /// Boots the kernel, runs the program to its end and gives all that was written meanwhile.
    ///
    /// # Errors
    /// With what was written: the program failed, the kernel panicked, or nothing ended in time.
    pub fn run(&self) -> Result<String> {
        let directory = tempfile::tempdir()?;
        let program = Path::new(self.command.first().context("no program")?);
        let archive = directory.path().join("initramfs");
        let files = [self.files, &[Path::new(BUSYBOX)]].concat();
        let program = self.disk.is_none().then_some(program);
        initramfs::write(&archive, &init()?, program, &files, &self.modules()?)?;
        if let Some(root) = self.disk {
            let mut make = Command::new("mke2fs");
            make.args(["-q", "-t", "ext4", "-d"]).arg(root).arg(directory.path().join(DISK));
            let made = make.arg(DISK_SIZE).output().context("cannot run mke2fs")?;
            ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        }
        let ended = self.boot(directory.path());
        let read = |name| std::fs::read(directory.path().join(name)).unwrap_or_default();
        let log = String::from_utf8_lossy(&read("log")).replace('\r', "");
        let result = read("result");
        let outcome = ended.and_then(|()| match String::from_utf8_lossy(&result).trim() {
            SUCCESS => Ok(()),
            "" => bail!("the kernel ended before the program"),
            other => bail!("{}: {other}", self.command[0]),
        });
        match outcome {
            Ok(()) => Ok(log),
            Err(error) => bail!("{error:#}. Linux {} wrote:\n{log}", self.kernel),
        }
    }

    /// The kernel's modules, which the first process loads.
    fn modules(&self) -> Result<Vec<PathBuf>> {
        let directory = modules(self.kernel);
        let entries =
            std::fs::read_dir(&directory).with_context(|| format!("{}", directory.display()))?;
        entries.map(|entry| Ok(entry?.path())).collect()
    }

    /// Waits for the machine to end by itself.
    fn boot(&self, directory: &Path) -> Result<()> {
        // QEMU dies with this thread, should that be killed.
        let mut qemu = Command::new("setpriv");
        qemu.args(["--pdeathsig", "KILL", QEMU]).args(processor()).args(["-smp", "2"]);
        qemu.args(["-m", "3G", "-nodefaults", "-no-user-config", "-display", "none"]);
        qemu.args(["-serial", "file:log", "-serial", "file:result"]);
        // A kernel that panics reboots, and with that QEMU ends.
        qemu.arg("-no-reboot").arg("-kernel").arg(kernel(self.kernel));
        qemu.args(["-initrd", "initramfs", "-append"]);
        // On a busy host the timer's first interrupts come late, and the check of them panics.
        let options = "console=ttyS0 quiet panic=-1 no_timer_check";
        qemu.arg(format!("{options} -- {RESULT} {}", self.command.join(" ")));
        if self.disk.is_some() {
            qemu.args(["-drive", &format!("file={DISK},format=raw,if=virtio")]);
        }
        let complaints = directory.join("complaints");
        qemu.current_dir(directory).stderr(File::create(&complaints)?);
        let started = Instant::now();
        let mut machine = Machine(qemu.spawn().context("cannot run setpriv")?);
        loop {
            if let Some(status) = machine.0.try_wait()? {
                let complaints = std::fs::read_to_string(complaints)?;
                ensure!(status.success(), "{QEMU}: {status}: {complaints}");
                return Ok(());
            }
            ensure!(started.elapsed() < self.deadline, "no end after {:?}", self.deadline);
            sleep(Duration::from_millis(50));
        }
    }
}

/// QEMU's process, which ends with whoever waits for it.
struct Machine(Child);

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_says_whether_it_runs_guests() {
        assert!(can_lend("processor\t: 0\nflags\t\t: fpu vmx lm\n"));
        assert!(can_lend("flags\t\t: fpu svm"));
        assert!(!can_lend("flags\t\t: fpu lm\nvmx flags\t: ept"));
        assert!(!can_lend(""));
    }
}
