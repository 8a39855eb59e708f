//! Every chore of the workspace, as `cargo xtask <chore>`.
//!
//! A newcomer compiles this first, so it is synchronous and leans on few crates. Each chore first
//! makes sure that the machine has what it needs (`setup.rs`), which costs nothing when it has.
#![allow(clippy::missing_errors_doc, reason = "a chore's errors are printed, never handled")]

mod arch;
mod audit;
pub mod build;
mod ci;
mod demo;
mod dist;
mod docs;
pub mod ebpf;
mod format;
mod fuzz;
pub mod guard;
mod lab;
mod lints;
mod made_from;
mod protos;
pub mod setup;
pub mod shell;
mod sim;
pub mod table;
mod test;
mod tidy;
mod vm;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

/// The chores of the Shoal workspace.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Make this machine ready: toolchain, linker, packages. Quiet when nothing is missing.
    Setup,
    /// Build the programs for the kernel anew, if their source has changed, and print their stack.
    BuildEbpf {
        /// Load them too, and hold their sizes against those recorded.
        #[arg(long)]
        sizes: bool,
    },
    /// Write the Rust types of the protobuf messages anew, if a proto has changed.
    BuildProtos,
    /// Write the reference in `docs/reference` anew, from the `shoal` binary.
    Docs,
    /// Build the programs for the kernel and the `shoal` binary.
    Build {
        /// Optimise, as benchmarks do.
        #[arg(long)]
        release: bool,
    },
    /// Build the Debian and RPM packages and the archives, in `target/dist`.
    Dist {
        /// Architectures to build for.
        #[arg(long, value_enum, value_delimiter = ',', default_values_t = arch::Arch::ALL)]
        arch: Vec<arch::Arch>,
    },
    /// Hosts on one switch, each with its daemon, and a client.
    Lab(lab::Args),
    /// Virtual machines on one switch, with kernels and NICs of their own.
    Vm(vm::Args),
    /// A cluster of three hosts, a service, two kills: the promises, shown on real packets.
    Demo(demo::Args),
    /// Run unit tests, packet cases and ten cluster tests; with `--all`, every test.
    Test(test::Args),
    /// Run a seeded sequence of commands and faults on a real cluster, and check the guarantees.
    #[command(disable_help_flag = true)]
    Chaos {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Give the readers of strangers' bytes to cargo-fuzz.
    Fuzz(fuzz::Args),
    /// Run a simulated cluster under many seeds, or under one with all that happens.
    Sim(sim::Args),
    /// Measure. The benchmarks are a program of their own, built on first use.
    #[command(disable_help_flag = true)]
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Format all sources, those of the programs for the kernel too.
    Fmt {
        /// Change nothing, and fail where something would change.
        #[arg(long)]
        check: bool,
    },
    /// Check what the compiler does not: imports, headers, sizes, the ABI's hash.
    Tidy(tidy::Args),
    /// Compare the lock files with the database of known vulnerabilities.
    Audit(audit::Args),
    /// The check's steps before its tests: fmt, tidy, the BPF objects, and a build with clippy.
    Lint,
    /// Everything that must pass before a change lands: `.ci/run`.
    Ci,
}

/// Runs the chore that the command line names.
pub fn main() -> ExitCode {
    lints::compile().map_or_else(|| parse_and_run(|cli: Cli| run(cli.chore)), end)
}

/// Parses the command line, does the work, and turns its error into a line and an exit code.
pub fn parse_and_run<P: Parser>(work: impl FnOnce(P) -> Result<ExitCode>) -> ExitCode {
    // `println!` panics when its reader has gone, as in `| head`.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.payload_as_str() {
        Some(text) if text.starts_with("failed printing to stdout") => {
            eprintln!("error: {text}");
            std::process::exit(1);
        }
        _ => report(panic),
    }));
    match P::try_parse() {
        Ok(parsed) => end(work(parsed)),
        Err(error) => {
            let _ = error.print();
            // Help and version are answers, not faults.
            if error.use_stderr() { ExitCode::from(125) } else { ExitCode::SUCCESS }
        }
    }
}

fn end(result: Result<ExitCode>) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(chore: Chore) -> Result<ExitCode> {
    match chore {
        Chore::Setup => setup::all()?,
        Chore::BuildEbpf { sizes } => {
            ebpf::build(&shell::root())?;
            ebpf::print_stacks(&shell::root())?;
            if sizes {
                ebpf::sizes()?;
            }
        }
        Chore::BuildProtos => protos::build(&shell::root())?,
        Chore::Docs => docs::write()?,
        Chore::Build { release } => drop(build::shoal(release)?),
        Chore::Dist { arch } => dist::make(&arch)?,
        Chore::Lab(args) => return lab::run(args),
        Chore::Vm(args) => return vm::run(args),
        Chore::Demo(args) => return demo::run(args),
        Chore::Test(args) => return test::run(&args),
        Chore::Chaos { args } => {
            let needs_no_daemon = |arg: &OsString| {
                ["--binary", "--dry-run", "--help", "-h"]
                    .iter()
                    .any(|it| arg.to_string_lossy().starts_with(it))
            };
            if shell::is_root() && !args.iter().any(needs_no_daemon) {
                build::shoal(false)?;
            }
            return Err(Command::new(build::debug("shoal-chaos")?).args(args).exec())
                .context("cannot run shoal-chaos");
        }
        Chore::Fuzz(args) => return fuzz::run_all(&args),
        Chore::Sim(args) => return sim::run(&args),
        Chore::Bench { args } => {
            // In this process's place, so that signals reach whoever has a lab to remove.
            let mut bench = shell::cargo();
            bench.args(["run", "--package", "shoal-bench", "--"]).args(args);
            return Err(bench.current_dir(std::env::current_dir()?).exec())
                .context("cannot run cargo");
        }
        Chore::Fmt { check } => format::all(check)?,
        Chore::Tidy(args) => return tidy::run(&args),
        Chore::Audit(args) => return audit::run(&args),
        Chore::Lint => ci::lint()?,
        Chore::Ci => {
            return Err(shell::like_cargo("bash").arg(".ci/run").exec()).context("cannot run bash");
        }
    }
    Ok(ExitCode::SUCCESS)
}
