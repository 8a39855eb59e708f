//! The default tier, which the README names: the same tests on every commit.
//!
//! It builds on the demo's artifacts and runs by `cargo test`, since compiling nextest would take a
//! third of its time.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::summary::{Outcome, Summary};
use super::{prepare_environment, threads};
use crate::shell::{cargo, is_check, is_root};
use crate::{build, setup};

/// Crates whose unit tests need further tools or a long build. The check runs them later.
const LATER_CRATES: [&str; 7] = [
    "shoal-agent",
    "shoal-fuzz",
    "shoal-images",
    "shoal-manager",
    "shoal-shim",
    "shoal-simulation",
    "xtask",
];
/// A module of unit tests that takes over a minute.
const LATER_MODULE: &str = "tests::long_life::";

/// Cluster tests that need no Docker and no registry.
pub const CLUSTER: [&str; 10] = [
    "egress::tasks_reach_the_outside_unless_they_are_on_internal_networks_alone",
    "files::tasks_read_their_secrets_on_every_host_and_no_other_host_has_them",
    "lifecycle::a_backup_of_a_running_manager_brings_the_cluster_back",
    "mesh::a_cut_host_is_replaced_and_welcome_again",
    "mesh::every_host_answers_for_every_task_and_scaling_is_followed",
    "mesh::forwarding_outlives_all_daemons_and_their_return_changes_nothing",
    "mesh::only_allowed_clients_are_answered_and_others_hear_nothing",
    "networks::tasks_find_a_service_by_its_name_and_reach_all_of_it_from_every_host",
    "refusals::a_port_without_tasks_refuses_and_counts_its_clients_behind_the_firewall",
    "update::a_crashing_version_replaces_no_task_that_works",
];

/// The tier's part of a suite.
struct Part {
    suite: &'static str,
    needs_root: bool,
    /// Arguments for cargo, and for the test executables.
    args: [Vec<&'static str>; 2],
    /// The same tests as a nextest filter.
    filter: String,
}

fn parts() -> [Part; 3] {
    let excluded = LATER_CRATES.into_iter().flat_map(|name| ["--exclude", name]);
    [
        Part {
            suite: "unit",
            needs_root: false,
            args: [
                excluded.chain(["--lib", "--test", "datapath"]).collect(),
                vec!["--skip", LATER_MODULE],
            ],
            filter: format!(
                "(kind(lib) | binary(=datapath)) - package(/^({})$/) - test({LATER_MODULE})",
                LATER_CRATES.join("|")
            ),
        },
        Part {
            suite: "packets",
            needs_root: true,
            args: [vec!["--test", "datapath_kernel"], vec!["--skip", "est_kernel"]],
            filter: "all()".to_owned(),
        },
        Part {
            suite: "cluster",
            needs_root: true,
            args: [vec!["--test", "e2e"], [&["--exact"][..], &CLUSTER].concat()],
            filter: format!("test(/^({})$/)", CLUSTER.join("|")),
        },
    ]
}

/// The tests of a suite that this tier runs, as a nextest filter.
pub fn covered(suite: &str) -> String {
    let part = parts().into_iter().find(|part| part.suite == suite);
    part.map_or_else(|| "none()".to_owned(), |part| part.filter)
}

/// Runs what this user can run.
pub fn run() -> Result<ExitCode> {
    ensure!(is_root() || !is_check(), "the check needs root: its tests load BPF programs");
    let shoal = match is_root() {
        true => Some(setup::for_default_tests().and_then(|()| build::shoal(false))?),
        false => None,
    };
    let mut summary = Summary::new();
    for part in parts() {
        if part.needs_root && !is_root() {
            summary.omit(part.suite, "it needs root");
            continue;
        }
        summary.run(part.suite, None, || part.run(shoal.as_deref()));
    }
    let code = summary.finish()?;
    if !is_root() {
        println!(
            "The kernel and cluster tests were left out. Run `cargo xtask test` as root for them."
        );
    }
    Ok(code)
}

impl Part {
    fn run(&self, shoal: Option<&Path>) -> Result<Outcome> {
        let mut test = cargo();
        test.args(["test", "--workspace", "--no-fail-fast"]).args(&self.args[0]);
        // A test that skips itself says so only in its output.
        test.args(["--", "--show-output", "--test-threads", &threads(2).to_string()]);
        prepare_environment(test.args(&self.args[1]), shoal);
        let mut child = test.stdout(Stdio::piped()).spawn().context("cannot run cargo test")?;
        let (mut output, mut is_failure) = (String::new(), false);
        for line in BufReader::new(child.stdout.take().expect("it is a pipe")).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            is_failure = line == "failures:" || is_failure && !line.starts_with("test result:");
            // Only slow tests are worth a line each.
            if is_failure
                || line.starts_with(if self.needs_root { "test " } else { "test result:" })
            {
                eprintln!("{line}");
            }
            output.extend([&line, "\n"]);
        }
        let mut outcome = Outcome { has_failed: !child.wait()?.success(), ..Outcome::default() };
        outcome.report.add_libtest(&output);
        ensure!(!outcome.report.is_empty(), "no test has run");
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::root;

    #[test]
    fn every_cluster_test_of_the_tier_exists() {
        for test in CLUSTER {
            let (module, name) = test.split_once("::").unwrap();
            let source =
                std::fs::read_to_string(root().join(format!("tests/tests/e2e/{module}.rs")));
            assert!(source.unwrap().contains(&format!("#[test]\nfn {name}(")), "{test}");
        }
    }
}
