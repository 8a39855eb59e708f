//! Tools whose version decides a result: the BPF compiler and linker, and nextest.
//!
//! Another version that the user has installed is neither used nor replaced.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{apt, step};
use crate::shell::{free, run, target, which};

const NIGHTLY: &str = "nightly-2026-05-20";
/// What that one says of itself. A toolchain of another name may be the same.
const NIGHTLY_VERSION: &str = "rustc 1.97.0-nightly (e50aa6fba 2026-05-19)";
/// For machines that cannot reach rustup's server.
const DEBIAN_VERSION: &str = "rustc 1.96.";
const DEBIAN_PACKAGES: [&str; 5] =
    ["rustc-web", "cargo-web", "rust-web-src", "libstd-rust-web-dev", "llvm-22-dev"];
pub const DEBIAN_RUSTC: &str = "/usr/bin/rustc";
/// Where a sysroot holds the library's source.
const SOURCE: &str = "lib/rustlib/src/rust/library/core";

const NEXTEST: Crate = Crate { name: "cargo-nextest", version: "0.9.143", flags: &["--locked"] };
/// It loads the nightly toolchain's LLVM.
const LINKER: Crate = Crate { name: "bpf-linker", version: "0.10.4", flags: &["--locked"] };
/// It links Debian's LLVM.
const DEBIAN_LINKER: Crate = Crate {
    name: "bpf-linker",
    version: "0.13.0",
    flags: &["--no-default-features", "--features", "llvm-22"],
};

/// A program that `cargo install` builds.
struct Crate {
    name: &'static str,
    version: &'static str,
    flags: &'static [&'static str],
}

/// A compiler for the BPF programs, with its library's source.
#[derive(Debug, PartialEq, Eq)]
pub enum Compiler {
    /// A toolchain of rustup, by its name.
    Rustup(String),
    /// Debian's packages `rustc-web` and `cargo-web`.
    Debian,
}

/// The path of nextest, which is installed if need be.
pub fn nextest() -> Result<PathBuf> {
    NEXTEST.provide()
}

impl Crate {
    fn find(&self) -> Option<PathBuf> {
        let own = target().join("tools/bin").join(self.name);
        let is_it = |path: &PathBuf| version(path).split_whitespace().nth(1) == Some(self.version);
        which(self.name).into_iter().chain([own]).find(is_it)
    }

    fn provide(&self) -> Result<PathBuf> {
        let Self { name, version, flags } = self;
        if self.find().is_none() {
            step(&format!("building {name} {version} in target/tools (some minutes)"), || {
                let mut cargo = free("cargo");
                cargo
                    .args(["install", "--quiet", "--force", name, "--version", version])
                    .args(*flags);
                cargo
                    .arg("--root")
                    .arg(target().join("tools"))
                    .env("LLVM_PREFIX", "/usr/lib/llvm-22");
                // They wait for tests or for LLVM: what counts is how soon they are here.
                run(cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1"))
            })?;
        }
        self.find().with_context(|| format!("{name} {version} is installed and does not run"))
    }
}

impl Compiler {
    /// The pinned compiler, if it is installed.
    pub fn find() -> Option<Self> {
        let has_source = |sysroot: &Path| sysroot.join(SOURCE).is_dir();
        let rustup = nightly().filter(|(_, sysroot)| has_source(sysroot));
        rustup.map(|(name, _)| Self::Rustup(name)).or_else(|| {
            let is_pinned = version(DEBIAN_RUSTC.as_ref()).starts_with(DEBIAN_VERSION);
            (is_pinned && has_source("/usr".as_ref())).then_some(Self::Debian)
        })
    }

    /// The same, installed if need be.
    pub fn provide() -> Result<Self> {
        if Self::find().is_none()
            && let Err(error) = by_rustup()
        {
            eprintln!("setup: {error:#}; trying Debian's compiler instead");
            apt(&DEBIAN_PACKAGES)?;
        }
        Self::find().with_context(|| {
            format!("no compiler for the BPF programs: run `rustup toolchain install {NIGHTLY} -c rust-src,clippy`")
        })
    }

    /// The linker that fits its LLVM, installed if need be.
    pub fn linker(&self) -> Result<PathBuf> {
        if *self == Self::Debian { DEBIAN_LINKER } else { LINKER }.provide()
    }
}

/// Name and sysroot of rustup's toolchain with the pinned version.
fn nightly() -> Option<(String, PathBuf)> {
    let home = std::env::var_os("RUSTUP_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".rustup")))?;
    let mut toolchains = std::fs::read_dir(home.join("toolchains")).ok()?.flatten();
    let found = toolchains.find(|it| version(&it.path().join("bin/rustc")) == NIGHTLY_VERSION)?;
    Some((found.file_name().to_string_lossy().into_owned(), found.path()))
}

fn by_rustup() -> Result<()> {
    step(&format!("installing {NIGHTLY} with its library's source"), || {
        let mut rustup = free("rustup");
        match nightly() {
            Some((name, _)) => rustup.args(["--quiet", "component", "add", "--toolchain", &name]),
            None => rustup
                .args(["--quiet", "toolchain", "install", NIGHTLY, "--no-self-update"])
                .args(["--profile", "minimal", "--component"]),
        };
        run(rustup.arg("rust-src"))?;
        let name = nightly().map_or_else(|| NIGHTLY.to_owned(), |(name, _)| name);
        run(free("rustup").args(["--quiet", "component", "add", "--toolchain", &name, "clippy"]))
    })
}

/// Empty if the program does not run.
fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    output.map(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned()).unwrap_or_default()
}
