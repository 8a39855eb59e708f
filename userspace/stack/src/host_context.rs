//! The host context: the variables and files that this crate may read.

use std::io;
use std::path::Path;

/// Files and variables, as the caller hands them in.
#[derive(Clone, Copy)]
pub struct HostContext<'a> {
    /// Relative paths begin there: the directory of the first file, absolute.
    pub directory: &'a Path,
    /// Services that have one of these profiles are wanted, beside those without any.
    pub profiles: &'a [String],
    /// A variable of the user's environment.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
    /// A file, cut off behind so many bytes.
    pub read: &'a dyn Fn(&Path, u64) -> io::Result<Vec<u8>>,
}
