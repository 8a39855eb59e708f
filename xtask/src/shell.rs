//! Small helpers around processes and the workspace's place.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// The workspace's root.
pub fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = own.parent().expect("xtask is a directory of the workspace");
    root.canonicalize().unwrap_or_else(|_| root.to_owned())
}

/// Runs a command to its end, its output where ours goes; a failure is an error.
pub fn run(command: &mut Command) -> Result<()> {
    let line = shown(command);
    let status = command.status().with_context(|| format!("cannot run {line}"))?;
    ensure!(status.success(), "`{line}`: {status}");
    Ok(())
}

/// The cargo that runs us, for a chore in the workspace. Crates that look at what it told us of
/// this package, such as `ring`, would be built anew after each command that a user runs directly.
pub fn cargo() -> Command {
    like_cargo(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// A program that calls cargo in the workspace, with the environment of [`cargo`].
pub fn like_cargo(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root()).envs(is_check().then(lint_wrapper));
    for name in told_by_cargo() {
        command.env_remove(name);
    }
    command
}

/// Whether `.ci/run` runs this program.
pub fn is_check() -> bool {
    std::env::var_os("SHOAL_CHECK").is_some()
}

/// What a build needs in its environment to lint what it compiles. All that follow it need the
/// same, or cargo compiles the workspace anew.
pub fn lint_wrapper() -> (&'static str, PathBuf) {
    ("RUSTC_WORKSPACE_WRAPPER", target().join("lints/compile-and-lint"))
}

/// The cargo and rustup of the user, free of what this run of cargo put into the environment:
/// another toolchain may be meant.
pub fn free(program: &str) -> Command {
    let mut command = Command::new(program);
    for name in told_by_cargo() {
        command.env_remove(name);
    }
    for name in ["CARGO", "RUSTUP_TOOLCHAIN", "RUSTC", "RUSTC_WORKSPACE_WRAPPER", "RUSTFLAGS"] {
        command.env_remove(name);
    }
    command
}

/// Names of what a run of cargo put into the environment about this package.
fn told_by_cargo() -> impl Iterator<Item = OsString> {
    std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG") || name.starts_with("CARGO_MANIFEST")
    })
}

/// The lines that git prints in a checkout; a failure is an error.
pub fn git(checkout: &Path, args: &[&str]) -> Result<Vec<String>> {
    let output = Command::new("git").current_dir(checkout).args(args).output();
    let output = output.context("cannot run git")?;
    ensure!(output.status.success(), "git: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

/// Finds a program as a shell would, cargo's own directory included.
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let home = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let usual = ["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(home.map(|home| home.join("bin")))
        .chain(usual)
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}

/// Whether this process is root.
pub fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}

/// Refuses a chore that makes things in the kernel, before it builds anything.
pub fn need_root(chore: &str) -> Result<()> {
    ensure!(is_root(), "{chore} needs root: it makes network namespaces and loads programs");
    Ok(())
}

fn shown(command: &Command) -> String {
    let mut line = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        line.push(' ');
        line += &arg.to_string_lossy();
    }
    line
}

/// Cargo's target directory.
pub fn target() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(directory) => root().join(directory),
        None => root().join("target"),
    }
}
