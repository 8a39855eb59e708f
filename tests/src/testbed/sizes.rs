//! Verified instructions and code size of each program, compared with `ebpf/sizes`.
//!
//! Each kernel counts differently, so it has a file of its own there.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use aya::programs::ProgramInfo;
use serde::{Deserialize, Serialize};
use shoal_datapath::abi::{Stage, XDP_STAGES, programs::IPSEC_TC};

use super::Hook;
use super::kernel::Loaded;

/// The committed figures, or those of this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// Major and minor version of the kernel.
    pub kernel: String,
    /// Figures by program.
    pub programs: BTreeMap<String, Size>,
}

/// One program's figures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Instructions that the verifier walked through.
    pub verified: u32,
    /// Bytes of machine code.
    pub machine: u32,
}

impl Size {
    fn of(info: &ProgramInfo) -> Self {
        Self {
            verified: info.verified_instruction_count().unwrap_or(0),
            machine: info.size_jitted(),
        }
    }
}

/// Verified instructions that no program may exceed on any kernel, of the verifier's million.
pub const VERIFIED_MAX: u32 = 350_000;

fn file(kernel: &str) -> PathBuf {
    crate::root().join(format!("ebpf/sizes/{kernel}.toml"))
}

/// The committed figures of a kernel, if there are any.
///
/// # Errors
/// A file that is not ours.
pub fn committed(kernel: &str) -> Result<Option<Sizes>> {
    let text = std::fs::read_to_string(file(kernel)).ok();
    text.map(|text| toml::from_str(&text)).transpose().context("a file in ebpf/sizes is invalid")
}

/// Writes the committed figures.
///
/// # Errors
/// The file system's.
pub fn commit(sizes: &Sizes) -> Result<()> {
    let mut text = format!(
        "# Verified instructions and bytes of machine code. A rise of more than a fifth fails the\n\
         # tests, which rewrite this file with SHOAL_BLESS=1.\nkernel = {:?}\n\n[programs]\n",
        sizes.kernel
    );
    for (name, Size { verified, machine }) in &sizes.programs {
        text += &format!("{name} = {{ verified = {verified}, machine = {machine} }}\n");
    }
    std::fs::write(file(&sizes.kernel), text).context("cannot write to ebpf/sizes")
}

/// Loads the programs as the daemon does and asks the kernel.
///
/// # Errors
/// A program that does not load.
pub fn measure() -> Result<Sizes> {
    measure_object("shoal")
}

/// The same for any object of the datapath.
///
/// # Errors
/// All programs that do not load.
pub fn measure_object(object: &str) -> Result<Sizes> {
    let mut loaded = Loaded::as_by_daemon(object)?;
    let (mut programs, mut refused) = (BTreeMap::new(), Vec::new());
    let stages = Stage::ALL.iter().flat_map(|stage| stage.programs()).map(|(_, name)| name);
    for name in
        Hook::ALL.map(Hook::program).into_iter().chain([IPSEC_TC]).chain(XDP_STAGES).chain(stages)
    {
        match loaded.info(name) {
            Ok(info) => _ = programs.insert(name.to_owned(), Size::of(&info)),
            Err(error) => refused.push(format!("{object}.o, {name}: {}", end_of(&error))),
        }
    }
    ensure!(refused.is_empty(), "{}", refused.join("\n\n"));
    Ok(Sizes { kernel: kernel_version()?, programs })
}

/// The last lines of the verifier's log, which may have megabytes.
fn end_of(error: &anyhow::Error) -> String {
    let log = format!("{error:#}");
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// What grew by more than a fifth, one sentence each.
pub fn growth(old: &Sizes, new: &Sizes) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, new) in &new.programs {
        let Some(old) = old.programs.get(name) else {
            complaints.push(format!("{name} is not in ebpf/sizes"));
            continue;
        };
        for (what, old, new) in [
            ("verified instructions", old.verified, new.verified),
            ("bytes of machine code", old.machine, new.machine),
        ] {
            if u64::from(new) * 5 > u64::from(old) * 6 {
                complaints.push(format!("{name}: {new} {what}, {old} before"));
            }
        }
    }
    complaints
}

fn kernel_version() -> Result<String> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    Ok(release.split('.').take(2).collect::<Vec<_>>().join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(verified: u32, machine: u32) -> Sizes {
        let programs = BTreeMap::from([("p".to_owned(), Size { verified, machine })]);
        Sizes { kernel: "6.18".to_owned(), programs }
    }

    #[test]
    fn a_rise_of_a_fifth_is_allowed_and_one_more_is_not() {
        assert!(growth(&sizes(100, 100), &sizes(120, 120)).is_empty());
        assert_eq!(growth(&sizes(100, 100), &sizes(121, 120)).len(), 1);
        assert_eq!(growth(&sizes(100, 100), &sizes(121, 121)).len(), 2);
    }

    #[test]
    fn a_program_that_the_file_does_not_know_is_told() {
        let old = Sizes { kernel: "6.18".to_owned(), programs: BTreeMap::new() };
        assert_eq!(growth(&old, &sizes(1, 1)), ["p is not in ebpf/sizes"]);
    }
}
