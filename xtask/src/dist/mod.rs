//! Makes what people install: an archive for any Linux, and a Debian package.
//!
//! Both hold the same files, in their places below `/`. The same commit gives the same bytes where
//! the tools are the same.

mod debian;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::build;
use crate::setup;
use crate::shell::{root, run, target};

/// The workspace has one version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Files of the source, and where they go.
const FILES: [(&str, &str); 10] = [
    ("packaging/shoal.service", "usr/lib/systemd/system/shoal.service"),
    ("packaging/shoal-tasks.service", "usr/lib/systemd/system/shoal-tasks.service"),
    ("packaging/shoal-xdp.service", "usr/lib/systemd/system/shoal-xdp.service"),
    ("packaging/shoal.toml", "etc/shoal/shoal.toml"),
    ("packaging/debian/copyright", "usr/share/doc/shoal/copyright"),
    ("examples/monitoring/alerts.yml", "usr/share/shoal/alerts.yml"),
    ("examples/monitoring/dashboard.json", "usr/share/shoal/grafana-dashboard.json"),
    ("LICENSE-APACHE", "usr/share/doc/shoal/LICENSE-APACHE"),
    ("LICENSE-MIT", "usr/share/doc/shoal/LICENSE-MIT"),
    ("docs/installation.md", "usr/share/doc/shoal/installation.md"),
];

/// Where Debian's shells look for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/shoal"),
    ("zsh", "usr/share/zsh/vendor-completions/_shoal"),
    ("fish", "usr/share/fish/vendor_completions.d/shoal.fish"),
];

/// What is handed out, as files below a directory that stands for `/`.
struct Tree {
    directory: PathBuf,
    /// Relative, in order.
    files: Vec<String>,
    /// Seconds since 1970: the commit's date.
    date: String,
}

/// Builds for release, packs both and prints where they are.
pub fn make() -> Result<()> {
    let dist = target().join("dist");
    let tree = Tree::lay_out(&build::shoal(true)?, &dist, date()?)?;
    println!("{}", tree.archive(&dist)?.display());
    println!("{}", debian::package(&tree, &dist, "xz")?.display());
    Ok(fs::remove_dir_all(&tree.directory)?)
}

/// Packs a build for the tests that install it.
///
/// * `release` - the one that people get, for machines that are slow themselves.
pub fn for_test(release: bool) -> Result<()> {
    let to = shoal_tests::debian::packages();
    // Any date will do, where the source is no git checkout.
    let date = date().unwrap_or_else(|_| "1".to_owned());
    let tree = Tree::lay_out(&build::shoal(release)?, &to, date)?;
    // Unpacked at once, and a minute faster made.
    debian::package(&tree, &to, "none")?;
    Ok(fs::remove_dir_all(&tree.directory)?)
}

impl Tree {
    /// Puts everything in its place, in a directory below `to`; what an earlier run left there
    /// goes.
    fn lay_out(binary: &Path, to: &Path, date: String) -> Result<Self> {
        setup::for_dist()?;
        if to.exists() {
            fs::remove_dir_all(to)?;
        }
        let directory = to.join("root");
        let place = |path: &str| -> Result<PathBuf> {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().expect("it is below the directory"))?;
            Ok(path)
        };
        let shoal = place("usr/bin/shoal")?;
        // Names stay, so that a backtrace can be read; lines would be most of the file.
        run(Command::new("strip").arg("--strip-debug").arg("-o").arg(&shoal).arg(binary))?;
        for (source, path) in FILES {
            fs::copy(root().join(source), place(path)?).with_context(|| source.to_owned())?;
        }
        for (shell, path) in COMPLETIONS {
            fs::write(place(path)?, output(Command::new(&shoal).args(["completion", shell]))?)?;
        }
        let manual = place("usr/share/man/man1/shoal.1")?;
        let manual = manual.parent().expect("it is in a directory");
        run(Command::new(&shoal).arg("manual").arg(manual))?;
        run(Command::new("gzip").args(["-9", "--no-name", "--recursive"]).arg(manual))?;
        let mut files = Vec::new();
        list(&directory, Path::new(""), &mut files)?;
        for_all_to_read(&directory)?;
        Ok(Self { directory, files, date })
    }

    /// Directories are not in it: who unpacks it in `/` has them, and keeps them as they are.
    fn archive(&self, to: &Path) -> Result<PathBuf> {
        let name = format!("shoal-{VERSION}-{}", std::env::consts::ARCH);
        let archive = to.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--create", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.arg(format!("--mtime=@{}", self.date)).arg(format!("--transform=s,^,{name}/,"));
        tar.args(["--use-compress-program", "gzip -9 --no-name", "--file"]).arg(&archive);
        run(tar.arg("--directory").arg(&self.directory).args(&self.files))?;
        Ok(archive)
    }
}

/// The files below a directory, by their paths from `root`.
fn list(root: &Path, below: &Path, files: &mut Vec<String>) -> Result<()> {
    let mut entries = fs::read_dir(root.join(below))?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = below.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            list(root, &path, files)?;
        } else {
            files.push(path.into_os_string().into_string().expect("we named it"));
        }
    }
    Ok(())
}

/// Whatever this user's files are like.
fn for_all_to_read(directory: &Path) -> Result<()> {
    run(Command::new("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(directory))
}

/// As <https://reproducible-builds.org/specs/source-date-epoch/> has it, else the newest commit's.
fn date() -> Result<String> {
    if let Ok(date) = std::env::var("SOURCE_DATE_EPOCH") {
        return Ok(date);
    }
    let mut git = Command::new("git");
    let date = output(git.current_dir(root()).args(["log", "-1", "--format=%ct"]));
    let date = date.context("set SOURCE_DATE_EPOCH where the source is no git checkout")?;
    Ok(String::from_utf8(date)?.trim().to_owned())
}

/// What a command prints; a failure is an error.
fn output(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {}: {}", output.status, said.trim());
    Ok(output.stdout)
}
