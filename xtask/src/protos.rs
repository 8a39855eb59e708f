//! The Rust types of the protobuf messages, in `mesh/api/generated`.
//!
//! They come with the source: whoever reads the code can open them, and only who changes a proto
//! builds the generator. Like the programs for the kernel, they say by a hash what they were made
//! from.

use std::path::Path;

use anyhow::{Context as _, Result};

use crate::made_from;
use crate::shell::{cargo, run, target};

/// What the types are made from, and the types: an edit by hand is noticed, too.
const DIRECTORIES: [&str; 3] = ["mesh/api/generated", "mesh/api/proto", "xtask/protos"];
/// Holds the hash of all that.
const MADE_FROM: &str = "mesh/api/generated/made-from";

/// Writes them anew where the protos are others than they were made from.
///
/// # Errors
/// A proto that does not compile.
pub fn build(root: &Path) -> Result<()> {
    if is_current(root)? {
        return Ok(());
    }
    let mut generate = cargo();
    generate.args(["run", "--quiet", "--locked", "--manifest-path", "xtask/protos/Cargo.toml"]);
    run(generate.arg("--target-dir").arg(target().join("protos")))?;
    std::fs::write(root.join(MADE_FROM), record(root)?)
        .with_context(|| format!("cannot write {MADE_FROM}"))
}

/// Whether the types are what today's protos say.
///
/// # Errors
/// The protos cannot be read.
pub fn is_current(root: &Path) -> Result<bool> {
    let recorded = std::fs::read_to_string(root.join(MADE_FROM));
    let now = record(root)?;
    Ok(recorded.is_ok_and(|recorded| recorded == now))
}

fn record(root: &Path) -> Result<String> {
    Ok(format!("source {:016x}\n", made_from::hash(root, &DIRECTORIES, &[])?))
}
