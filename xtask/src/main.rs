//! Every chore of the workspace, as `cargo xtask <chore>`.
//!
//! A newcomer compiles this first, so it is synchronous and leans on few crates. Each chore first
//! makes sure that the machine has what it needs (`setup.rs`), which costs nothing when it has.

mod audit;
mod bench;
mod build;
mod ci;
mod demo;
mod dist;
mod docs;
mod ebpf;
mod format;
mod fuzz;
mod guard;
mod lab;
mod lints;
mod made_from;
mod protos;
mod setup;
mod shell;
mod sim;
mod table;
mod test;
mod tidy;
mod vm;

use std::process::ExitCode;

use anyhow::Result;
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
    /// Build the programs for the kernel anew, if their source has changed.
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
    /// Make what people install, in `target/dist`: an archive, and a Debian package.
    Dist,
    /// Hosts on one switch, each with its daemon, and a client.
    Lab(lab::Args),
    /// Virtual machines on one switch, with kernels and network cards of their own.
    Vm(vm::Args),
    /// A cluster of three hosts, a service, two kills: the promises, shown on real packets.
    Demo(demo::Args),
    /// Run the tests of the check; with `--changed` fewer, with `--all` every one.
    Test(test::Args),
    /// Give the readers of strangers' bytes to cargo-fuzz.
    Fuzz(fuzz::Args),
    /// Run a simulated cluster under many seeds, or under one with all that happens.
    Sim(sim::Args),
    /// Measure.
    Bench(bench::Args),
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
    /// Everything that must pass before a change lands: fmt, clippy, tidy, test, demo.
    Ci,
}

fn main() -> ExitCode {
    if let Some(compiled) = lints::compile() {
        return end(compiled);
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let _ = error.print();
            // Help and version are answers, not faults.
            return if error.use_stderr() { ExitCode::from(125) } else { ExitCode::SUCCESS };
        }
    };
    end(run(cli.chore))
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
            if sizes {
                ebpf::sizes()?;
            }
        }
        Chore::BuildProtos => protos::build(&shell::root())?,
        Chore::Docs => docs::write()?,
        Chore::Build { release } => drop(build::shoal(release)?),
        Chore::Dist => dist::make()?,
        Chore::Lab(args) => return lab::run(args),
        Chore::Vm(args) => return vm::run(args),
        Chore::Demo(args) => return demo::run(args),
        Chore::Test(args) => return test::run(&args),
        Chore::Fuzz(args) => return fuzz::run_all(&args),
        Chore::Sim(args) => return sim::run(&args),
        Chore::Bench(args) => return bench::run(args),
        Chore::Fmt { check } => format::all(check)?,
        Chore::Tidy(args) => return tidy::run(&args),
        Chore::Audit(args) => return audit::run(&args),
        Chore::Ci => return ci::run_all(),
    }
    Ok(ExitCode::SUCCESS)
}
