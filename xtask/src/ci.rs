//! Everything that must pass before a change lands, in the order from fast to slow.

use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::shell::{cargo, root, run};
use crate::{ebpf, format, lints, setup, test};

/// Runs the steps; the first that fails ends it.
pub fn run_all() -> Result<ExitCode> {
    // Now: the build puts another file in its place.
    let own = std::env::current_exe().context("cannot find this program")?;
    let how = [lints::environment()?];
    // Each finds built what it needs.
    let chore = |name| run(Command::new(&own).arg(name).envs(how.clone()));
    step("fmt", 15, || format::all(true))?;
    step("tidy", 15, || chore("tidy"))?;
    std::thread::scope(|scope| {
        // It waits for downloads and the disk, while the compiler has the CPUs.
        let tools = scope.spawn(|| step("setup", 420, test::install_for_check));
        let built = verify_ebpf().and_then(|()| {
            step("build and clippy", 660, || {
                let all = ["build", "--workspace", "--all-targets"];
                run(cargo().args(all).envs(how.clone()))
            })
        });
        tools.join().expect("it does not panic").and(built)
    })?;
    step("test", 1_500, || chore("test"))?;
    step("demo", 30, || chore("demo"))?;
    Ok(ExitCode::SUCCESS)
}

fn verify_ebpf() -> Result<()> {
    if setup::has_ebpf_compiler() {
        return step("ebpf", 90, || ebpf::verify(&root()));
    }
    eprintln!("== ebpf: SKIPPED: no compiler for these programs; tidy compared their source");
    Ok(())
}

/// * `budget` - seconds that it should take on two cores.
fn step(name: &str, budget: u64, work: impl FnOnce() -> Result<()>) -> Result<()> {
    eprintln!("== {name}");
    let started = Instant::now();
    work()?;
    eprintln!("== {name}: passed in {} s of a budget of {budget}", started.elapsed().as_secs());
    Ok(())
}
