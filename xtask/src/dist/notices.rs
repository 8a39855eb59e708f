//! The licences of the third-party crates in the binary and in its BPF programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{list, output};
use crate::arch::Arch;
use crate::setup::glibc_version;
use crate::shell::cargo;

const INTRODUCTION: &str = "\
Shoal contains the Rust standard library (MIT OR Apache-2.0) and the crates below.
Two programs that it embeds, shoal-starter and shoal-init, are linked statically with
Debian 12's GNU C Library (LGPL-2.1-or-later), whose source is Debian's package glibc.
`cargo xtask dist` links them again from Shoal's source.

";

/// Where Debian and Ubuntu have the text of glibc's licence.
const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";

/// Lists the crates, then each distinct licence text with the crates that have it.
pub(super) fn collect(arch: Arch) -> Result<String> {
    let mut crates = linked("userspace/node/Cargo.toml", &arch.rust_target())?;
    crates.extend(linked("ebpf/programs/Cargo.toml", "bpfel-unknown-none")?);
    let (mut page, mut texts) = (INTRODUCTION.to_owned(), BTreeMap::<_, BTreeSet<&str>>::new());
    writeln!(page, "glibc {}: LGPL-2.1-or-later", glibc_version(arch)?)?;
    for (name, package) in &crates {
        let field =
            |key: &str| package[key].as_str().with_context(|| format!("{name} has no {key}"));
        writeln!(page, "{name}: {}", field("license")?)?;
        let directory = Path::new(field("manifest_path")?).with_file_name("");
        let mut files = Vec::new();
        list(&directory, Path::new(""), &mut files)?;
        files.retain(|it| is_notice(it));
        if files.is_empty() {
            writeln!(page, "    It has no licence file. Its authors: {}", package["authors"])?;
        }
        for file in files {
            let text = String::from_utf8_lossy(&fs::read(directory.join(file))?).trim().to_owned();
            texts.entry(text).or_default().insert(name);
        }
    }
    let lgpl = fs::read_to_string(LGPL).with_context(|| format!("cannot read {LGPL}"))?;
    texts.entry(lgpl.trim().to_owned()).or_default().insert("GNU C Library");
    for (text, names) in texts {
        writeln!(page, "\n{}\n{}\n\n{text}", "=".repeat(80), Vec::from_iter(names).join("\n"))?;
    }
    Ok(page)
}

/// Also in subdirectories, where crates keep the C libraries that they bundle.
fn is_notice(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path).to_uppercase();
    let is_source = Path::new(path).extension().is_some_and(|it| it == "rs");
    !is_source && ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|it| name.starts_with(it))
}

/// The metadata of a package's third-party dependencies, by name and version.
fn linked(manifest: &str, target: &str) -> Result<BTreeMap<String, Value>> {
    let ask =
        |args: &[&str]| output(cargo().args(args).args(["--locked", "--manifest-path", manifest]));
    // Unlike the metadata, the tree leaves out the features that only tests enable.
    let tree = ask(&["tree", "--prefix=none", "--edges=normal,no-proc-macro", "--target", target])?;
    let tree = String::from_utf8(tree)?;
    // The lines of the workspace's own crates end with a path, so they match no name.
    let names: BTreeSet<&str> = tree.lines().collect();
    let metadata = ask(&["metadata", "--format-version=1", "--filter-platform", target])?;
    let metadata: Value = serde_json::from_slice(&metadata)?;
    let packages = metadata["packages"].as_array().into_iter().flatten().filter_map(|it| {
        let name = format!("{} v{}", it["name"].as_str()?, it["version"].as_str()?);
        names.contains(&*name).then(|| (name, it.clone()))
    });
    Ok(packages.collect())
}
