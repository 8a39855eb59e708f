//! The reference in `docs/reference`: what the `shoal` binary says of itself.
//!
//! A test of its command line fails where the pages are old (`userspace/node/tests/daemon/cli.rs`).

use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::build;
use crate::shell::{root, run};

/// Writes the pages anew; one that there is no more goes.
///
/// # Errors
/// The binary cannot be built.
pub fn write() -> Result<()> {
    let shoal = build::shoal(false)?;
    let directory = root().join("docs/reference");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    run(Command::new(shoal).arg("reference").arg(directory))
}
