//! The program that is packaged: its build, its symbols, and the C library that it needs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::output;
use crate::arch::Arch;
use crate::shell::{root, run};
use crate::{ebpf, protos, setup};

/// What docs/installation.md promises.
const OLDEST_GLIBC: Glibc = Glibc(34);

/// The minor version of glibc 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Glibc(u32);

impl Glibc {
    fn newest_in(text: &str) -> Option<Self> {
        let versions = text.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_2."));
        versions.filter_map(|it| it.split('.').next()?.parse().ok()).max().map(Self)
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "2.{}", self.0)
    }
}

pub(super) struct Binary {
    pub(super) path: PathBuf,
    pub(super) arch: Arch,
}

impl Binary {
    pub(super) fn build(arch: Arch) -> Result<Self> {
        ebpf::build(&root())?;
        protos::build(&root())?;
        let path =
            build(arch, &["--profile", "dist", "--package", "shoal-node", "--bin"], "shoal")?;
        let binary = Self { path, arch };
        let glibc = binary.glibc()?;
        ensure!(
            glibc <= OLDEST_GLIBC,
            "the binary needs glibc {glibc}, but must run on {OLDEST_GLIBC}: `objdump -T` lists the symbols"
        );
        Ok(binary)
    }

    pub(super) fn glibc(&self) -> Result<Glibc> {
        let versions = output(Command::new("readelf").arg("--version-info").arg(&self.path))?;
        Glibc::newest_in(&String::from_utf8(versions)?).context("the binary does not use glibc")
    }

    /// Writes the program without symbols, and the file in which debuggers find them.
    pub(super) fn split_symbols(&self, program: &Path, symbols: &Path) -> Result<()> {
        let copy = || Command::new(self.arch.tool("objcopy"));
        run(copy()
            .args(["--only-keep-debug", "--compress-debug-sections"])
            .arg(&self.path)
            .arg(symbols))?;
        run(copy()
            .args(["--strip-all", "--add-gnu-debuglink"])
            .arg(symbols)
            .arg(&self.path)
            .arg(program))
    }
}

/// Builds the test program that runs the packet cases in a kernel.
pub fn packet_cases(arch: Arch) -> Result<PathBuf> {
    build(arch, &["--package", "shoal-tests", "--test"], "datapath_kernel")
}

/// * `args` - end with the flag that takes the target's name.
fn build(arch: Arch, args: &[&str], name: &str) -> Result<PathBuf> {
    let mut cargo = setup::cargo_for(arch)?;
    cargo.args(["build", "--locked", "--message-format", "json-render-diagnostics"]);
    let messages = output(cargo.args(args).arg(name).stderr(Stdio::inherit()))?;
    let messages = serde_json::Deserializer::from_slice(&messages).into_iter::<Value>().flatten();
    let mut own = messages.filter(|it| it["target"]["name"] == name);
    own.find_map(|it| it["executable"].as_str().map(PathBuf::from))
        .context("cargo built no program")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbol_versions_are_compared_as_numbers() {
        let text = "Name: GLIBC_2.3.4 Name: GLIBC_2.39 Name: GLIBC_2.9 Name: GCC_4.2.0";
        assert_eq!(Glibc::newest_in(text), Some(Glibc(39)));
    }
}
