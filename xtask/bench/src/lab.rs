//! The lab that a benchmark runs in, which is removed however the benchmark ends.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use shoal_tests::lab::Lab;
use xtask::guard;
use xtask::shell::root;

const PREFIX: &str = "bench";

/// Runs `work` with so many hosts, whose daemons will be this `shoal`.
pub fn with_lab(
    hosts: usize,
    shoal: PathBuf,
    work: impl FnOnce(Lab) -> Result<ExitCode>,
) -> Result<ExitCode> {
    guard::guarded(PREFIX, || work(Lab::owned(&root(), PREFIX, hosts)?.with_binary(shoal)))
}
