//! Packages for other systems than this machine: fetched or unpacked, and not installed.
//!
//! They come from lists of their own: this machine's stay as they are.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::apt_source;
use crate::shell::run;

/// What signs Debian's lists.
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Apt with one suite's list, in a directory of its own.
pub struct Apt {
    directory: PathBuf,
}

impl Apt {
    /// In a directory that is not there yet.
    pub fn new(directory: PathBuf, suite: &str) -> Result<Self> {
        std::fs::create_dir_all(directory.join("lists/partial"))?;
        let (mirror, _) = apt_source()?;
        let source = format!("deb [signed-by={KEYRING}] {mirror} {suite} main\n");
        std::fs::write(directory.join("sources.list"), source)?;
        let apt = Self { directory };
        run(apt.command("apt-get").args(["-qq", "update"]))?;
        Ok(apt)
    }

    fn command(&self, program: &str) -> Command {
        let mut apt = Command::new(program);
        for (option, path) in [
            ("Dir::Etc::SourceList", self.directory.join("sources.list")),
            ("Dir::Etc::SourceParts", PathBuf::from("/dev/null")),
            ("Dir::State::Lists", self.directory.join("lists")),
            ("Dir::Cache", self.directory.join("cache")),
        ] {
            apt.arg("-o").arg(format!("{option}={}", path.display()));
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
        let root = self.directory.join("root");
        for entry in std::fs::read_dir(&self.directory)? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "deb") {
                run(Command::new("dpkg-deb").arg("--extract").arg(file).arg(&root))?;
            }
        }
        Ok(root)
    }
}
