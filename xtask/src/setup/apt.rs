//! Packages for other systems than this machine: fetched or unpacked, and not installed.
//!
//! They come from lists of their own: this machine's stay as they are.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::apt_source;
use crate::arch::Arch;
use crate::shell::run;

/// What signs Debian's lists.
pub(super) const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Apt with one suite's list, in a directory of its own.
pub struct Apt {
    directory: PathBuf,
    arch: Arch,
}

impl Apt {
    /// In a directory that is not there yet.
    pub fn new(directory: PathBuf, suite: &str) -> Result<Self> {
        Self::for_arch(directory, suite, Arch::HOST)
    }

    pub fn for_arch(directory: PathBuf, suite: &str, arch: Arch) -> Result<Self> {
        std::fs::create_dir_all(directory.join("lists/partial"))?;
        let (mirror, _) = apt_source()?;
        let source = format!("deb [signed-by={KEYRING}] {mirror} {suite} main\n");
        std::fs::write(directory.join("sources.list"), source)?;
        let apt = Self { directory, arch };
        run(apt.command("apt-get").args(["-qq", "update"]))?;
        Ok(apt)
    }

    fn command(&self, program: &str) -> Command {
        let mut apt = Command::new(program);
        for (option, path) in [
            ("Dir::Etc::SourceList", self.directory.join("sources.list")),
            ("Dir::Etc::SourceParts", PathBuf::from("/dev/null")),
            ("Dir::State::Lists", self.directory.join("lists")),
            ("Dir::State::status", PathBuf::from("/dev/null")),
            ("Dir::Cache", self.directory.join("cache")),
        ] {
            apt.arg("-o").arg(format!("{option}={}", path.display()));
        }
        for option in ["APT::Architecture", "APT::Architectures"] {
            apt.arg("-o").arg(format!("{option}={}", self.arch.debian()));
        }
        // Root fetches it itself: apt's own user may not write here.
        apt.args(["-o", "APT::Sandbox::User=root"]).current_dir(&self.directory);
        apt
    }

    /// The packages that one depends on whose names begin so.
    pub fn depends(&self, package: &str, beginnings: &[&str]) -> Result<Vec<String>> {
        let output = self.command("apt-cache").args(["depends", package]).output()?.stdout;
        let output = String::from_utf8(output)?;
        let words = output.lines().skip(1).filter_map(|line| line.trim().strip_prefix("Depends: "));
        let wanted = |word: &&str| beginnings.iter().any(|beginning| word.starts_with(beginning));
        Ok(words.filter(wanted).map(str::to_owned).collect())
    }

    /// The version of a package that apt fetches.
    pub fn version(&self, package: &str) -> Result<String> {
        let mut show = self.command("apt-cache");
        let output = show.args(["show", "--no-all-versions", package]).output()?.stdout;
        let output = String::from_utf8(output)?;
        let version = output.lines().find_map(|line| line.strip_prefix("Version: "));
        version.map(str::to_owned).with_context(|| format!("apt has no package {package}"))
    }

    /// Fetches packages and what the system at `root` lacks for them; gives their directory.
    pub fn fetch_for(&self, root: &Path, packages: &[&str]) -> Result<PathBuf> {
        let archives = self.directory.join("cache/archives");
        std::fs::create_dir_all(archives.join("partial"))?;
        let mut fetch = self.command("apt-get");
        fetch.arg("-o").arg(format!("Dir::State::status={}/var/lib/dpkg/status", root.display()));
        fetch.args(["-qq", "install", "--download-only", "--no-install-recommends"]).args(packages);
        run(&mut fetch).map(|()| archives)
    }

    /// Fetches and unpacks packages; gives the directory with all their files.
    pub fn unpack(&self, packages: &[impl AsRef<OsStr>]) -> Result<PathBuf> {
        run(self.command("apt-get").args(["-qq", "download"]).args(packages))?;
        self.extract(&self.directory)
    }

    /// The same with all their dependencies.
    pub fn unpack_with_dependencies(&self, packages: &[&str]) -> Result<PathBuf> {
        // A system without any installed package.
        std::fs::create_dir_all(self.directory.join("var/lib/dpkg"))?;
        self.extract(&self.fetch_for(&self.directory, packages)?)
    }

    fn extract(&self, archives: &Path) -> Result<PathBuf> {
        let root = self.directory.join("root");
        for entry in std::fs::read_dir(archives)? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "deb") {
                run(Command::new("dpkg-deb").arg("--extract").arg(file).arg(&root))?;
            }
        }
        Ok(root)
    }
}
