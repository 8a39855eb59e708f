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
    let mut build = cargo();
    build.args(["build", "--bin", "shoal"]);
    match release {
        true => build.args(["--release", "--package", "shoal-node"]),
        // With the features that tests want of what both use, which would be made twice else.
        // Those of dev-dependencies count only where a target needs these, as an example does.
        false => build.args(["--workspace", "--examples"]),
    };
    run(&mut build)?;
    let profile = if release { "release" } else { "debug" };
    Ok(target().join(profile).join("shoal"))
}
