//! Former releases: their `shoal` binaries, built from git history for the upgrade tests.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result};

use crate::setup::pinned::Compiler;
use crate::shell::{free, git, root, run, target};

/// The releases from which a rolling upgrade is supported: 0.3.0.
pub const RELEASES: [&str; 1] = ["325ab480"];

/// The binary of a release. It is built once, by that release's own chore, and kept.
///
/// # Errors
/// The history lacks the commit, or it does not build.
pub fn shoal(commit: &str) -> Result<PathBuf> {
    let directory = target().join("former").join(commit);
    let (binary, source) = (directory.join("shoal"), directory.join("source"));
    if binary.exists() {
        return Ok(binary);
    }
    eprintln!("building release {commit}, once (some minutes)");
    fs::create_dir_all(&source)?;
    let archive = directory.join("source.tar");
    git(&root(), &["archive", "--output", &archive.to_string_lossy(), commit]).with_context(
        || format!("no release {commit}: fetch all history with `git fetch --unshallow`"),
    )?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    let mut build = free("cargo");
    build.args(["xtask", "build"]).current_dir(&source).env_remove("CARGO_TARGET_DIR");
    if !source.join("ebpf/objects").exists() {
        // Its own setup would install today's nightly, whose LLVM its linker cannot load.
        let linker = Compiler::provide()?.linker()?;
        let path = env::var_os("PATH").unwrap_or_default();
        let directory = linker.parent().map(PathBuf::from);
        build.env("PATH", env::join_paths(directory.into_iter().chain(env::split_paths(&path)))?);
    }
    run(build.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "0"))?;
    fs::rename(source.join("target/debug/shoal"), &binary)?;
    fs::remove_dir_all(source)?;
    fs::remove_file(archive)?;
    Ok(binary)
}
