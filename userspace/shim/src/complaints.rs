//! The shim's own error log: its standard error, which is a file in the task's directory.

use std::io::{self, Write as _};

/// Notes what goes wrong, for people. `eprintln!` would end the shim, and its task, where the disk
/// that standard error lies on is full.
pub(crate) fn complain(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
