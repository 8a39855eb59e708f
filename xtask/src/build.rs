//! Builds the `shoal` binary, and before it what is generated from a source that has changed.

use std::path::PathBuf;

use anyhow::Result;

use crate::shell::{cargo, root, run, target};
use crate::{ebpf, protos};

/// Builds everything a daemon needs and gives the binary's path.
///
/// The demo and the tests use the debug build, which keeps the way from an edit to an answer
/// short; benchmarks use the release build.
pub fn shoal(release: bool) -> Result<PathBuf> {
    ebpf::build(&root())?;
    protos::build(&root())?;
    if !release {
        return debug("shoal");
    }
    run(cargo().args(["build", "--bin", "shoal", "--release", "--package", "shoal-node"]))?;
    Ok(target().join("release/shoal"))
}

/// Builds a binary with the features that tests enable, so that both share all artifacts.
pub fn debug(binary: &str) -> Result<PathBuf> {
    // There are no examples. The flag makes the features of dev-dependencies count.
    run(cargo().args(["build", "--bin", binary, "--workspace", "--examples"]))?;
    Ok(target().join("debug").join(binary))
}
