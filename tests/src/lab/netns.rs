//! Network namespaces: threads and commands inside one, named or not.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns, unshare};

use super::checked;

/// A network namespace, held open.
#[derive(Debug)]
pub struct Netns(File);

impl Netns {
    /// One without a name, which the kernel removes with its last descriptor, also after a crash.
    ///
    /// # Panics
    /// This process is not root.
    pub fn anonymous() -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Self::open(Path::new("/proc/thread-self/ns/net"))
        };
        let netns = on_own_thread(create).expect("root can create a namespace");
        netns.sh("ip link set lo up");
        netns
    }

    /// The one at a path.
    ///
    /// # Errors
    /// It is gone.
    pub fn open(path: &Path) -> Result<Self> {
        let gone = || format!("no namespace {}: is the lab up?", path.display());
        File::open(path).map(Self).with_context(gone)
    }

    /// Its descriptor.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// A path that `ip` takes for a namespace.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Runs `work` on a thread of its own inside.
    ///
    /// # Errors
    /// This process may not enter it.
    pub fn try_run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        on_own_thread(|| {
            setns(&self.0, CloneFlags::CLONE_NEWNET).context("cannot enter a namespace (root?)")?;
            Ok(work())
        })
    }

    /// Runs a shell script inside, up to its first failure, and gives its output.
    ///
    /// # Errors
    /// It fails; the text holds its stderr.
    pub fn try_sh(&self, script: &str) -> Result<String> {
        checked(script, &self.try_run(|| Command::new("sh").args(["-ec", script]).output())??)
    }

    /// [`Self::try_run`] as an assertion.
    ///
    /// # Panics
    /// Where that fails.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.try_run(work).unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// [`Self::try_sh`] as an assertion.
    ///
    /// # Panics
    /// Where that fails.
    pub fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap_or_else(|error| panic!("{error:#}"))
    }
}

/// A namespace is a thread's, so the change ends with the work.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let joined = std::thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `work` on a thread of its own inside the namespace at `path`.
///
/// # Errors
/// The namespace is gone, or this process may not enter it.
pub fn inside<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T> {
    Netns::open(path)?.try_run(work)
}

/// Creates a named namespace.
pub(super) fn add_netns(name: &str) -> Result<()> {
    ip_batch(&format!("netns add {name}\n"))
}

/// Feeds lines to one `ip` process in the calling thread's namespace.
pub(crate) fn ip_batch(lines: &str) -> Result<()> {
    let mut ip = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run ip: `cargo xtask setup` installs it")?;
    let mut stdin = ip.stdin.take().expect("stdin is a pipe");
    stdin.write_all(lines.as_bytes()).context("ip took no input")?;
    drop(stdin);
    checked("ip -batch", &ip.wait_with_output()?).map(drop)
}
