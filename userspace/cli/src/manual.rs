//! `shoal manual`: the manual pages, for whoever packages Shoal.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Command;
use clap_mangen::Man;

/// Arguments of `shoal manual`.
#[derive(clap::Args)]
pub struct Args {
    /// Output directory; must exist.
    dir: PathBuf,
}

/// Writes a page for each command.
pub fn run(args: &Args, shoal: &Command) -> anyhow::Result<()> {
    write(shoal, &args.dir)
        .with_context(|| format!("cannot write manual pages to {}", args.dir.display()))
}

fn write(command: &Command, dir: &Path) -> io::Result<()> {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        write(below, dir)?;
    }
    let page = Man::new(command.clone()).source(concat!("Shoal ", env!("CARGO_PKG_VERSION")));
    page.generate_to(dir).map(drop)
}
