//! Makes what people install: a Debian package, an RPM package and an archive.
//!
//! All hold the same files, in their places below `/`. The same commit gives the same bytes where
//! the tools are the same.

mod binary;
mod debian;
mod notices;
mod rpm;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

pub use self::binary::packet_cases;
use self::binary::{Binary, Glibc};
use crate::arch::Arch;
use crate::build;
use crate::setup;
use crate::shell::{root, run, target};

/// The workspace has one version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

const PROGRAM: &str = "usr/bin/shoal";

/// Files of the source, and where they go.
const FILES: [(&str, &str); 11] = [
    ("packaging/shoal.service", "usr/lib/systemd/system/shoal.service"),
    ("packaging/shoal-tasks.service", "usr/lib/systemd/system/shoal-tasks.service"),
    ("packaging/shoal-xdp.service", "usr/lib/systemd/system/shoal-xdp.service"),
    ("packaging/shoal.toml", "etc/shoal/shoal.toml"),
    ("packaging/needrestart.conf", "etc/needrestart/conf.d/shoal.conf"),
    ("packaging/debian/copyright", "usr/share/doc/shoal/copyright"),
    ("examples/monitoring/alerts.yml", "usr/share/shoal/alerts.yml"),
    ("examples/monitoring/dashboard.json", "usr/share/shoal/grafana-dashboard.json"),
    ("LICENSE-APACHE", "usr/share/doc/shoal/LICENSE-APACHE"),
    ("LICENSE-MIT", "usr/share/doc/shoal/LICENSE-MIT"),
    ("docs/installation.md", "usr/share/doc/shoal/installation.md"),
];

/// Where shells look for completions. Debian's zsh has another directory than all others.
const COMPLETIONS: [(&str, &str); 4] = [
    ("bash", "usr/share/bash-completion/completions/shoal"),
    ("zsh", "usr/share/zsh/vendor-completions/_shoal"),
    ("zsh", "usr/share/zsh/site-functions/_shoal"),
    ("fish", "usr/share/fish/vendor_completions.d/shoal.fish"),
];

/// What is handed out, as files below a directory that stands for `/`.
struct Tree {
    directory: PathBuf,
    /// Relative, in order.
    files: Vec<String>,
    /// Seconds since 1970: the commit's date.
    date: String,
    arch: Arch,
    glibc: Glibc,
}

/// Builds and packs for each architecture, and prints the checksums.
pub fn make(architectures: &[Arch]) -> Result<()> {
    setup::for_dist()?;
    let (dist, date) = (target().join("dist"), date()?);
    let binaries: Vec<Binary> =
        architectures.iter().copied().map(Binary::build).collect::<Result<_>>()?;
    let native = match binaries.iter().find(|it| it.arch == Arch::HOST) {
        Some(it) => it.path.clone(),
        None => build::shoal(false)?,
    };
    clear(&dist)?;
    for binary in &binaries {
        let mut tree = Tree::lay_out(binary, &native, &dist, date.clone())?;
        binary.split_symbols(&tree.directory.join(PROGRAM), &dist.join(tree.name() + ".debug"))?;
        tree.add("usr/share/doc/shoal/third-party-notices", &notices::collect(binary.arch)?)?;
        tree.archive(&dist)?;
        rpm::package(&tree, &dist)?;
        debian::package(&tree, &dist, "xz")?;
        fs::remove_dir_all(&tree.directory)?;
    }
    let mut files = Vec::new();
    list(&dist, Path::new(""), &mut files)?;
    let sums =
        String::from_utf8(output(Command::new("sha256sum").current_dir(&dist).args(files))?)?;
    print!("In {}:\n{sums}", dist.display());
    Ok(fs::write(dist.join("SHA256SUMS"), sums)?)
}

/// Packs a build for the tests that install it.
///
/// * `release` - an optimised one, for machines that are slow themselves.
pub fn for_test(release: bool) -> Result<()> {
    let to = shoal_tests::debian::packages();
    // Any date will do, where the source is no git checkout.
    let date = date().unwrap_or_else(|_| "1".to_owned());
    let binary = Binary { path: build::shoal(release)?, arch: Arch::HOST };
    clear(&to)?;
    let tree = Tree::lay_out(&binary, &binary.path, &to, date)?;
    // Unpacked at once, and a minute faster made.
    debian::package(&tree, &to, "none")?;
    Ok(fs::remove_dir_all(&tree.directory)?)
}

fn clear(directory: &Path) -> io::Result<()> {
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
}

impl Tree {
    /// Puts everything in its place, in a directory below `to`.
    ///
    /// * `native` - a build that runs here, to write the completions and manual pages.
    fn lay_out(binary: &Binary, native: &Path, to: &Path, date: String) -> Result<Self> {
        let directory = to.join("root");
        let place = |path: &str| -> Result<PathBuf> {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().expect("it is below the directory"))?;
            Ok(path)
        };
        let mut copy = Command::new(binary.arch.tool("objcopy"));
        run(copy.arg("--strip-debug").arg(&binary.path).arg(place(PROGRAM)?))?;
        for (source, path) in FILES {
            fs::copy(root().join(source), place(path)?).with_context(|| source.to_owned())?;
        }
        for (shell, path) in COMPLETIONS {
            fs::write(place(path)?, output(Command::new(native).args(["completion", shell]))?)?;
        }
        let manual = place("usr/share/man/man1/shoal.1")?;
        let manual = manual.parent().expect("it is in a directory");
        run(Command::new(native).arg("manual").arg(manual))?;
        run(Command::new("gzip").args(["-9", "--no-name", "--recursive"]).arg(manual))?;
        let mut files = Vec::new();
        list(&directory, Path::new(""), &mut files)?;
        for_all_to_read(&directory)?;
        Ok(Self { directory, files, date, arch: binary.arch, glibc: binary.glibc()? })
    }

    fn add(&mut self, path: &str, text: &str) -> Result<()> {
        fs::write(self.directory.join(path), text)?;
        self.files.push(path.to_owned());
        self.files.sort();
        for_all_to_read(&self.directory)
    }

    fn name(&self) -> String {
        format!("shoal-{VERSION}-{}", self.arch.machine())
    }

    /// Directories are not in it: who unpacks it in `/` has them, and keeps them as they are.
    fn archive(&self, to: &Path) -> Result<()> {
        let name = self.name();
        let archive = to.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--create", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.arg(format!("--mtime=@{}", self.date)).arg(format!("--transform=s,^,{name}/,"));
        tar.args(["--use-compress-program", "gzip -9 --no-name", "--file"]).arg(&archive);
        run(tar.arg("--directory").arg(&self.directory).args(&self.files))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needrestart_leaves_every_unit_alone_and_keeps_its_other_exceptions() {
        let is_its_own = |(_, to): &&(&str, &str)| to.starts_with("etc/needrestart/conf.d/");
        let (source, _) = FILES.iter().find(is_its_own).unwrap();
        // needrestart evaluates each file, and matches a unit's name against the keys.
        let script = r#"
            %nrconf = (override_rc => {qr(^dbus) => 0});
            eval do { local (@ARGV, $/) = $ARGV[0]; <> };
            die $@ if $@;
            my $overrides = $nrconf{override_rc};
            for my $unit (@ARGV[1 .. $#ARGV]) {
                print "$unit\n" unless grep { $unit =~ /$_/ && !$overrides->{$_} } keys %$overrides;
            }"#;
        let units = FILES.iter().filter_map(|(_, to)| to.strip_prefix("usr/lib/systemd/system/"));
        let mut perl = Command::new("perl");
        perl.args(["-e", script]).arg(root().join(source)).args(units);
        let restarted = output(perl.args(["dbus.service", "shoaling.service"])).unwrap();
        assert_eq!(String::from_utf8(restarted).unwrap(), "shoaling.service\n");
    }
}
