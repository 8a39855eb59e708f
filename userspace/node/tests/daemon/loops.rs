//! A loop that fails ends the daemon, and the next one goes on with all that was acknowledged.
//!
//! The daemon is a debug build, which lets a test choose the loop: see `shoal-loops`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

/// All that a manager with a task runs for as long as it lives.
const LOOPS: [&str; 37] = [
    "address",
    "announcer",
    "attached-containers",
    "backend-names",
    "certificates",
    "chronicle",
    "compaction",
    "data-path",
    "docker-user",
    "engine-api",
    "engine-api-tasks",
    "floating-ips",
    "flow-sweep",
    "host-checks",
    "host-dns",
    "images",
    "keeper",
    "kernel",
    "leader",
    "links",
    "local-socket",
    "manager",
    "name-server",
    "neighbours",
    "obstacles",
    "pacemaker",
    "port",
    "raft-log",
    "reachability",
    "recoveries",
    "room",
    "session",
    "tunnel-bypass",
    "volumes",
    "wireguard",
    "xdp-on-demand",
    "xdp-trial",
];

/// Starts a daemon whose loops can be made to fail; gives the directory with a file for each of
/// them.
fn start(hosts: &Hosts) -> PathBuf {
    let faults = hosts.lab.dir().join("faults");
    let _ = std::fs::remove_dir_all(&faults);
    std::fs::create_dir(&faults).expect("the directory is ours");
    hosts.start_with("n1", &[("SHOAL_TEST_FAULTS", faults.to_str().expect("UTF-8"))]);
    until("it leads", || hosts.shoal("n1", &["node", "ls"]).status.success().then_some(()));
    faults
}

fn names(faults: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(faults).expect("the directory is ours").flatten();
    files.filter_map(|file| file.file_name().into_string().ok()).collect()
}

/// What the daemon said last.
fn last_line(hosts: &Hosts) -> String {
    let log = std::fs::read_to_string(hosts.lab.log("n1")).expect("it has a log");
    log.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn whichever_loop_fails_the_daemon_ends_and_the_next_one_has_all_that_was_acknowledged() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    hosts.ok("n1", &["network", "create", "-d", "overlay", "inside"]);
    let (image, shoal) = hosts.image();
    let web = ["service", "create", "--name", "web", "-p", "8080:80", "--network", "inside"];
    hosts.ok("n1", &[&web[..], &[&image, &shoal, "responder"]].concat());
    let pid = |hosts: &Hosts| hosts.tasks("n1").first().map(|task| task["PID"].clone());
    let before = until("the task runs", || pid(&hosts));
    hosts.stop("n1", Signal::SIGTERM);

    for name in LOOPS {
        let faults = start(&hosts);
        until("the loop runs", || names(&faults).contains(name).then_some(()));
        hosts.ok("n1", &["node", "update", "--label-add", &format!("{name}=written"), "n1"]);
        std::fs::remove_file(faults.join(name)).unwrap();
        // The log's writer looks up when there is something to write; nobody promises this one.
        hosts.shoal("n1", &["node", "update", "--label-add", &format!("more={name}"), "n1"]);
        assert_eq!(hosts.ended("n1"), Some(1), "{name}");
        let said = last_line(&hosts);
        let expected =
            format!("the daemon has failed and must be restarted: background task {name:?}");
        assert!(said.contains(&expected), "{said}");
        assert!(hosts.get("n2", "10.88.0.1:8080").is_ok(), "the task serves without {name}");
    }
    let faults = start(&hosts);
    until("the task is known", || (pid(&hosts) == Some(before.clone())).then_some(()));
    let labels = hosts.ok("n1", &["node", "inspect", "n1"]);
    for name in LOOPS {
        assert!(labels.contains(&format!("\"{name}\": \"written\"")), "{name}: {labels}");
    }
    assert_eq!(names(&faults), LOOPS.map(str::to_owned).into(), "a loop that is not tried");
}

#[test]
fn a_leader_that_is_stuck_in_a_step_ends_its_daemon() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    hosts.stop("n1", Signal::SIGTERM);
    let faults = start(&hosts);
    std::fs::write(faults.join("leader"), "stuck").unwrap();
    assert_eq!(hosts.ended("n1"), Some(1));
    let said = last_line(&hosts);
    assert!(said.contains("the leader's control loop is stalled"), "{said}");
    start(&hosts);
}
