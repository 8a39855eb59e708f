//! The default tier, which the README names: the same tests on every commit.
//!
//! It builds on the demo's artifacts and runs by `cargo test`, since compiling nextest would take a
//! third of its time.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::summary::{Outcome, Summary};
use super::{prepare_environment, threads};
use crate::shell::{cargo, is_check, is_root};
use crate::{build, setup};

/// Crates whose unit tests need further tools or a long build. The check runs them later.
const LATER_CRATES: [&str; 9] = [
    "shoal-agent",
    "shoal-dns",
    "shoal-fuzz",
    "shoal-images",
    "shoal-manager",
    "shoal-runtime",
    "shoal-shim",
    "shoal-simulation",
    "xtask",
];
/// A module of unit tests that takes over a minute.
const LATER_MODULE: &str = "tests::long_life::";
/// For how long tests may print nothing before they count as hung.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(10);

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
    if !is_check() {
        println!("docs/testing.md lists the other suites, and `.ci/run` is the whole check.");
    }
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
        let mut is_failure = false;
        let (status, output) = follow(&mut test, SILENCE_TIMEOUT, |line| {
            is_failure = line == "failures:" || is_failure && !line.starts_with("test result:");
            // Only slow tests are worth a line each.
            if is_failure
                || line.starts_with(if self.needs_root { "test " } else { "test result:" })
            {
                eprintln!("{line}");
            }
        })?;
        let mut outcome = Outcome { has_failed: !status.success(), ..Outcome::default() };
        outcome.report.add_libtest(&output);
        ensure!(!outcome.report.is_empty(), "no test has run");
        Ok(outcome)
    }
}

/// Runs `cargo test`, passes each line to `show`, and returns all of them.
///
/// * `timeout` - the longest pause after a line. Cargo compiles before the first.
fn follow(
    test: &mut Command,
    timeout: Duration,
    mut show: impl FnMut(&str),
) -> Result<(ExitStatus, String)> {
    let mut child = test.stdout(Stdio::piped()).spawn().context("cannot run cargo test")?;
    let stdout = BufReader::new(child.stdout.take().expect("it is a pipe"));
    let (sender, lines) = mpsc::channel::<String>();
    std::thread::spawn(move || {
        for line in stdout.split(b'\n').map_while(Result::ok) {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                break;
            }
        }
    });
    let mut output = String::new();
    let mut next = lines.recv().map_err(RecvTimeoutError::from);
    while let Ok(line) = &next {
        show(line);
        output.extend([line.as_str(), "\n"]);
        next = lines.recv_timeout(timeout);
    }
    if next == Err(RecvTimeoutError::Disconnected) {
        return Ok((child.wait()?, output));
    }
    kill_tree(Pid::from_raw(i32::try_from(child.id())?));
    child.wait()?;
    // With one thread, the name of the running test is on a line that has not ended.
    output.extend(lines.recv_timeout(Duration::from_secs(5)).ok());
    let running = match unfinished(&output)[..] {
        [] => format!("the last line was {:?}", output.lines().last().unwrap_or_default()),
        ref names => format!("still running: {}", names.join(", ")),
    };
    bail!("killed after {} s without output; {running}", timeout.as_secs())
}

/// The tests that libtest has named without a result.
fn unfinished(output: &str) -> Vec<&str> {
    let mut names = BTreeSet::new();
    for line in output.lines().filter_map(|line| line.strip_prefix("test ")) {
        let slow = line.strip_suffix(" has been running for over 60 seconds");
        if let Some(name) = slow.or_else(|| line.strip_suffix(" ... ")) {
            names.insert(name);
        } else if let Some((name, _)) = line.split_once(" ... ") {
            names.remove(name);
        }
    }
    names.into_iter().collect()
}

/// Kills a process and its descendants. They have no process group of their own, because Ctrl-C
/// would not reach it. Tasks that have left the tree end when the summary removes their lab.
fn kill_tree(root: Pid) {
    let (mut pending, mut stopped) = (vec![root], Vec::new());
    while let Some(pid) = pending.pop() {
        // A stopped process neither starts children nor frees their IDs for reuse.
        let _ = kill(pid, Signal::SIGSTOP);
        pending.extend(children(pid));
        stopped.push(pid);
    }
    for pid in stopped.into_iter().rev() {
        let _ = kill(pid, Signal::SIGKILL);
    }
}

/// Not every kernel has `/proc/PID/task/TID/children`.
fn children(parent: Pid) -> Vec<Pid> {
    let line = format!("\nPPid:\t{parent}\n");
    let child = |entry: std::fs::DirEntry| -> Option<Pid> {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        status.contains(&line).then_some(Pid::from_raw(pid))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}

#[cfg(test)]
mod tests {
    use shoal_tests::lab::wait_for;

    use super::*;
    use crate::shell::root;

    #[test]
    fn a_hung_test_is_named_and_killed_with_its_children() {
        let script = "sleep 600 & printf '%s\\ntest a::hangs ... ' $!; wait";
        let mut pid = String::new();
        let mut test = Command::new("sh");
        let hung = follow(test.args(["-c", script]), Duration::from_secs(1), |it| pid.push_str(it));
        let error = hung.unwrap_err().to_string();
        assert!(error.ends_with("still running: a::hangs"), "{error}");
        let path = format!("/proc/{}/status", pid.parse::<u32>().unwrap());
        let ended = wait_for("the child to end", Duration::from_secs(10), || {
            let status = std::fs::read_to_string(&path).ok();
            ensure!(status.is_none_or(|it| it.contains("\nState:\tZ")), "it runs");
            Ok(())
        });
        ended.unwrap();
    }

    #[test]
    fn the_time_before_the_first_line_does_not_count() {
        let mut test = Command::new("sh");
        test.args(["-c", "sleep 3; echo done"]);
        let (status, output) = follow(&mut test, Duration::from_secs(2), |_| {}).unwrap();
        assert!(status.success());
        assert_eq!(output, "done\n");
    }

    #[test]
    fn slow_tests_are_unfinished_until_they_have_a_result() {
        let output = "test a has been running for over 60 seconds\n\
            test b has been running for over 60 seconds\n\
            test a ... ok\n\
            test c ... FAILED\n";
        assert_eq!(unfinished(output), ["b"]);
    }

    #[test]
    fn every_cluster_test_of_the_tier_exists() {
        for test in CLUSTER {
            let (module, name) = test.split_once("::").unwrap();
            let read = |file| std::fs::read_to_string(root().join("tests/tests/e2e").join(file));
            let source = read(format!("{module}.rs")).or_else(|_| read(format!("{module}/mod.rs")));
            assert!(source.unwrap().contains(&format!("#[test]\nfn {name}(")), "{test}");
        }
    }
}
