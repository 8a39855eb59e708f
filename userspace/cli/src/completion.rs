//! `shoal completion`: the completion script of a shell.

use clap::Command;
use clap_complete::Shell;

/// Flags and arguments of `shoal completion`.
#[derive(clap::Args)]
pub struct Args {
    /// Shell to generate the script for.
    shell: Shell,
}

/// Prints the script.
///
/// * `shoal` - all that can be typed.
pub fn run(args: &Args, shoal: &mut Command) {
    clap_complete::generate(args.shell, shoal, "shoal", &mut std::io::stdout());
}
