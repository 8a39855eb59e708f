//! The check's steps before its tests, in the order from fast to slow.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::shell::{cargo, lint_wrapper, root, run};
use crate::{ebpf, format, lints, test};

/// Runs the steps; the first that fails ends it.
pub fn lint() -> Result<()> {
    let own = std::env::current_exe().context("cannot find this program")?;
    lints::install()?;
    step("fmt", || format::all(true))?;
    step("tidy", || run(Command::new(own).arg("tidy")))?;
    std::thread::scope(|scope| {
        // It waits for downloads and the disk, while the compiler has the CPUs.
        let tools = scope.spawn(|| step("setup", test::install_for_check));
        // The BPF linker keeps only one CPU busy.
        let programs = scope.spawn(|| step("ebpf", || ebpf::verify(&root())));
        let built = step("build and clippy", || {
            run(cargo().args(["build", "--workspace", "--all-targets"]).envs([lint_wrapper()]))
        });
        [tools, programs]
            .into_iter()
            .try_for_each(|it| it.join().expect("it does not panic"))
            .and(built)
    })
}

fn step(name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    eprintln!("== {name}");
    let started = Instant::now();
    work()?;
    eprintln!("== {name}: done in {} s", started.elapsed().as_secs());
    Ok(())
}
