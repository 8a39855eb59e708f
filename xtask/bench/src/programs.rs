//! Nanoseconds per packet of each BPF program.

use anyhow::Result;
use xtask::ebpf;
use xtask::shell::{self, cargo, root};

use super::report::Format;

/// The programs' cost needs the packet test bed, which is a program of its own.
pub fn run(format: Format) -> Result<()> {
    ebpf::build(&root())?;
    let mut nspp = cargo();
    nspp.args(["run", "--release", "--package", "shoal-tests", "--bin", "programs"]);
    nspp.args(["--", "nspp", "--format", if format == Format::Json { "json" } else { "table" }]);
    shell::run(&mut nspp)
}
