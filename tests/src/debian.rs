//! A Debian machine of a test's own, to install the package in: systemd boots it in a container.
//!
//! It has a copy of a root that was made once, a network of its own, and this machine's kernel. All
//! of it is in one directory and one cgroup, which go with it; what a killed test left goes before
//! the next one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::lab::daemon::cgroup_mount;
use crate::lab::sweep::remove_cgroup;
use crate::lab::{checked, wait_for};

/// Names the container and its cgroup.
const NAME: &str = "shoal-debian";
/// Debian's own programs start and stop within seconds.
const UNIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Where `cargo xtask test` puts the root that machines begin with.
pub fn base() -> PathBuf {
    crate::root().join("target/debian/base")
}

/// Where it puts a root of this release, without systemd or a kernel.
pub fn minimal(release: &str) -> PathBuf {
    crate::root().join("target/debian").join(release)
}

/// Where it puts the package.
pub fn packages() -> PathBuf {
    crate::root().join("target/debian/packages")
}

/// Where it puts Debian's Docker Engine and the packages that the root lacks for it.
pub fn engine_packages() -> PathBuf {
    crate::root().join("target/debian/engine")
}

/// Where it unpacks the package `apparmor`, which that root lacks.
pub fn apparmor() -> PathBuf {
    crate::root().join("target/debian/apparmor")
}

/// The package that is there.
///
/// # Errors
/// It is not, or no root.
pub fn package() -> Result<PathBuf> {
    let entries = fs::read_dir(packages()).into_iter().flatten().flatten();
    let mut packages = entries.map(|entry| entry.path()).filter(|path| path.is_file());
    let package = packages.next().filter(|_| base().exists());
    package.context(
        "no Debian to install the package in: `cargo xtask test --suites package` makes both",
    )
}

/// A machine that runs. It ends with its owner, also when that is killed.
pub struct Machine {
    root: PathBuf,
    cgroup: PathBuf,
    container: Child,
}

impl Machine {
    /// Boots a machine with a file in its `/root`.
    ///
    /// # Errors
    /// It does not come up.
    pub fn boot(file: &Path) -> Result<Self> {
        let root = base().with_file_name("machine");
        let cgroup = cgroup_mount().context("no cgroup version 2")?.join(NAME);
        remove(&root, &cgroup)?;
        let mut copy = Command::new("cp");
        copy.args(["--archive", "--reflink=auto"]).arg(base()).arg(&root);
        checked("cp", &copy.output()?)?;
        let name = file.file_name().context("a file has a name")?;
        fs::copy(file, root.join("root").join(name))?;
        let machine = Self { container: spawn(&root, &cgroup)?, root, cgroup };
        machine.await_boot()?;
        Ok(machine)
    }

    /// Reboots it in order. Its network is new afterwards.
    ///
    /// # Errors
    /// It does not go down, or does not come up.
    pub fn reboot(&mut self) -> Result<()> {
        self.run("systemctl poweroff --no-block")?;
        let is_off = || self.container.try_wait()?.context("it runs");
        wait_for("a machine to power off", UNIT_TIMEOUT, is_off)?;
        wait_for("a cgroup to empty", UNIT_TIMEOUT, || remove_cgroup(&self.cgroup))?;
        self.container = spawn(&self.root, &self.cgroup)?;
        self.await_boot()
    }

    fn await_boot(&self) -> Result<()> {
        wait_for("a machine to boot", UNIT_TIMEOUT, || self.run("systemctl is-system-running"))?;
        // On a host, the first systemd does this.
        self.run("mkdir -p /sys/fs/bpf && mount -t bpf bpf /sys/fs/bpf").map(drop)
    }

    /// Installs Debian's Docker Engine, which then runs with its default settings.
    ///
    /// # Errors
    /// Its packages were not fetched, or it does not start.
    pub fn install_engine(&self) -> Result<()> {
        let mut copy = Command::new("cp");
        copy.arg("--archive").arg(engine_packages()).arg(self.root.join("root/engine"));
        checked("cp", &copy.output()?)?;
        self.run("dpkg --force-unsafe-io --install /root/engine/*.deb && docker version").map(drop)
    }

    /// Runs a line of shell as root and gives all that it says.
    ///
    /// # Errors
    /// It fails; with what it said.
    pub fn run(&self, line: &str) -> Result<String> {
        let id = self.container.id();
        let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
        let init = children.split_whitespace().next().context("the machine does not run")?;
        let mut enter = Command::new("nsenter");
        enter.args(["--target", init, "--all", "sh", "-c"]);
        enter.arg(format!("exec 2>&1; {line}")).env_clear();
        enter.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("DEBIAN_FRONTEND", "noninteractive");
        let output = enter.output().context("cannot run nsenter")?;
        let said = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(output.status.success(), "`{line}`: {}: {said}", output.status);
        Ok(said)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.container.kill();
        let _ = self.container.wait();
        if let Err(error) = remove(&self.root, &self.cgroup) {
            eprintln!("a machine is left: {error:#}");
        }
    }
}

fn spawn(root: &Path, cgroup: &Path) -> Result<Child> {
    fs::create_dir(cgroup)?;
    // systemd-nspawn makes the machine's cgroups below its own.
    let mut boot = Command::new("sh");
    boot.args(["-c", "echo $$ > \"$0/cgroup.procs\"; exec \"$@\""]).arg(cgroup);
    boot.args(["setpriv", "--pdeathsig", "KILL", "systemd-nspawn", "--quiet", "--boot"]);
    boot.args(["--register=no", "--keep-unit", "--private-network", "--console=pipe"]);
    // A daemon may do here what it may on a host.
    boot.arg("--capability=all");
    boot.arg("--system-call-filter=bpf perf_event_open @mount @keyring");
    boot.arg(format!("--machine={NAME}")).arg("--directory").arg(root);
    boot.env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "yes");
    boot.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
    let log = fs::File::create(root.with_extension("log"))?;
    boot.stdin(Stdio::null()).stderr(log.try_clone()?).stdout(log);
    boot.spawn().context("cannot run sh")
}

fn remove(root: &Path, cgroup: &Path) -> Result<()> {
    let _ = fs::write(cgroup.join("cgroup.kill"), "1");
    wait_for("a cgroup to empty", UNIT_TIMEOUT, || remove_cgroup(cgroup))?;
    // Left by a systemd-nspawn that was killed.
    let _ = fs::remove_dir(Path::new("/run/systemd/nspawn/propagate").join(NAME));
    if root.exists() {
        fs::remove_dir_all(root)?;
    }
    Ok(())
}
