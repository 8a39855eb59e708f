//! A host that shuts down, as the rest of its cluster sees it. The package's tests have a real
//! systemd; here a script plays `systemctl`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::ensure;
use nix::sys::signal::Signal;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;
use shoal_tests::needs_root;

use super::{PORT, create, hosts, none_failed};

#[test]
fn a_shutdown_loses_no_request_and_moves_only_the_tasks_that_do_not_wait_for_their_node() {
    needs_root!();
    let cluster = Cluster::up_with("sd", 1, 1);
    let lab = &cluster.lab;
    let restart = ["--replicas=2", "--restart-condition=on-failure", "--restart-delay=0s"];
    for (name, flag) in [
        ("web", "--publish=8080:80"),
        ("db", "--mount=type=volume,src=data{{.Task.Slot}},dst=/var/opt"),
        ("patient", "--reschedule-after=10m"),
    ] {
        create(&cluster, name, &[&restart[..], &[flag]].concat());
    }
    let await_tasks = |expected: &str| {
        cluster.wait(expected, 30, || {
            let tasks = lab.tasks().into_iter();
            let mut places: Vec<_> = tasks
                .map(|it| format!("{}@{}", it.name.split('.').next().unwrap(), it.host))
                .collect();
            places.sort();
            ensure!(places.join(" ") == expected, "{places:?}");
            Ok(())
        });
    };
    let dir = lab.host_dir("n2");
    fs::write(dir.join("systemctl"), "#!/bin/sh\necho stopping\n").unwrap();
    fs::set_permissions(dir.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap());
    let notify = dir.join("notify").display().to_string();
    cluster.must(lab.stop("n2", Signal::SIGTERM));
    cluster.must(lab.start_with("n2", &[("PATH", &path), ("NOTIFY_SOCKET", &notify)]));
    // It has a session again when it runs a new task.
    create(&cluster, "agent", &["--mode=global", restart[1], restart[2]]);
    await_tasks("agent@n1 agent@n2 db@n1 db@n2 patient@n1 patient@n2 web@n1 web@n2");

    let asker = Asker::start(lab, &hosts(&["n1", "n2"]), PORT, Duration::from_millis(10));
    cluster.must(lab.stop("n2", Signal::SIGTERM));
    await_tasks("agent@n1 db@n1 patient@n1 web@n1 web@n1");
    none_failed(&cluster.must(asker.stop()));
    cluster.must(lab.start("n2"));
    await_tasks("agent@n1 agent@n2 db@n1 db@n2 patient@n1 patient@n2 web@n1 web@n1");
}
