//! Lints each crate of the workspace right after it is compiled, by what was compiled for it.
//!
//! `cargo clippy` would look at all outside crates once more, which takes longer than the lints
//! themselves, and `clippy-driver` in rustc's place leaves out the compiler's own optimisations. So
//! cargo calls this program in rustc's place for the workspace's own crates: it runs rustc, and
//! then clippy on the same arguments.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result};

use crate::shell::lint_wrapper;

/// Puts a copy of this program where cargo calls it: the build replaces the original.
pub fn install() -> Result<()> {
    let (_, wrapper) = lint_wrapper();
    std::fs::create_dir_all(wrapper.parent().expect("it is in the target directory"))?;
    std::fs::copy(std::env::current_exe()?, wrapper)?;
    Ok(())
}

/// Compiles, then lints; `None` where this program was not called for that.
pub fn compile() -> Option<Result<ExitCode>> {
    let mut call = std::env::args_os();
    let own = PathBuf::from(call.next()?);
    if own.file_name() != lint_wrapper().1.file_name() {
        return None;
    }
    let call: Vec<OsString> = call.collect();
    Some(compile_and_lint(&call, own.parent()?))
}

/// * `call` - rustc and its arguments, as cargo gives them.
/// * `directory` - for what clippy writes.
fn compile_and_lint(call: &[OsString], directory: &Path) -> Result<ExitCode> {
    let (rustc, args) = call.split_first().context("cargo names rustc")?;
    let mut status = Command::new(rustc).args(args).status().context("cannot run rustc")?;
    // Without this, cargo only asks rustc about itself.
    if status.success() && args.iter().any(|arg| arg == "--out-dir") {
        let mut clippy = Command::new("clippy-driver");
        clippy.arg(rustc).args(for_clippy(args, directory)).arg("--deny=warnings");
        status = clippy.status().context("cannot run clippy-driver")?;
    }
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The same arguments for a run whose results nobody uses: cargo hears of no file from it.
fn for_clippy(args: &[OsString], directory: &Path) -> Vec<OsString> {
    let mut out = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let text = arg.to_string_lossy();
        if text == "--out-dir" {
            args.next();
            out.extend([arg.clone(), directory.into()]);
        } else if text.starts_with("--emit=") {
            out.push("--emit=metadata".into());
        } else if text.starts_with("--json=") {
            out.push(text.replace(",artifacts", "").into());
        } else {
            out.push(arg.clone());
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clippy_writes_elsewhere_and_tells_cargo_of_no_file() {
        let given = [
            "--crate-name",
            "a",
            "--json=diagnostic-rendered-ansi,artifacts,future-incompat",
            "--emit=dep-info,metadata,link",
            "--out-dir",
            "target/debug/deps",
            "--extern",
            "b=libb.rmeta",
        ];
        let expected = [
            "--crate-name",
            "a",
            "--json=diagnostic-rendered-ansi,future-incompat",
            "--emit=metadata",
            "--out-dir",
            "lints",
            "--extern",
            "b=libb.rmeta",
        ];
        assert_eq!(for_clippy(&given.map(OsString::from), Path::new("lints")), expected);
    }
}
