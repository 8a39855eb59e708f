//! `shoal reference`: the pages of `docs/reference`, from what the program knows of itself.
//!
//! `cargo xtask docs` calls it; a test of the command line compares what is there with what it
//! writes.

mod commands;
mod counters;
mod markdown;
mod metrics;
mod settings;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Command;

/// Arguments of `shoal reference`.
#[derive(clap::Args)]
pub struct Args {
    /// Output directory; must exist.
    dir: PathBuf,
}

/// Writes the pages.
pub fn run(args: &Args, shoal: &Command) -> anyhow::Result<()> {
    let pages = [
        ("cli.md", commands::page(shoal)),
        ("configuration.md", settings::page(shoal)),
        ("counters.md", counters::page()),
        ("metrics.md", metrics::page()),
    ];
    for (name, page) in pages {
        let path = args.dir.join(name);
        std::fs::write(&path, page).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
