//! A manager whose clock was wrong.

use std::collections::BTreeMap;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::clock::Clock;
use shoal_tests::needs_root;

use super::{await_log, await_state, create};

/// Restarts a host's daemon with a clock that has this offset.
fn restart(cluster: &Cluster, host: &str, offset: &str) -> Clock {
    let clock = cluster.must(cluster.lab.restart_with_clock(host, offset));
    cluster.wait("the daemon to respond", 30, || cluster.lab.shoal(host, &["info"]));
    clock
}

fn stored_certificate(cluster: &Cluster, host: &str) -> String {
    std::fs::read_to_string(cluster.lab.state_dir(host).join("certificates/node.pem")).unwrap()
}

/// Waits until a manager can write, and these nodes are ready and, if they are managers, reachable.
fn await_working(cluster: &Cluster, manager: &str, hosts: &[&str]) {
    cluster.wait(&format!("{hosts:?} to work"), 40, || {
        let nodes = cluster.lab.shoal_json(manager, &["node", "ls", "--format", "json"])?;
        let working = nodes.iter().filter(|it| {
            let is_wanted = hosts.iter().any(|host| it["Hostname"] == *host);
            is_wanted && it["Status"] == "Ready" && it["ManagerStatus"] != "Unreachable"
        });
        ensure!(working.count() == hosts.len(), "{nodes:?}");
        cluster.lab.shoal(manager, &["node", "update", "--label-add", "a=b", manager])
    });
}

#[test]
fn a_manager_that_started_with_a_wrong_clock_keeps_its_certificate_and_returns() {
    needs_root!();
    let cluster = Cluster::up("rcs", 3);
    let stored = stored_certificate(&cluster, "n3");
    restart(&cluster, "n3", "+120d");
    await_log(&cluster, "n3", "uses a temporary one");
    await_working(&cluster, "n1", &["n1", "n2"]);
    cluster.must(cluster.lab.kill("n3"));
    assert_eq!(stored_certificate(&cluster, "n3"), stored);
    cluster.must(cluster.lab.start("n3"));
    await_working(&cluster, "n3", &["n1", "n2", "n3"]);
}

#[test]
fn a_leader_whose_clock_jumps_cuts_nobody_off_and_returns() {
    needs_root!();
    let cluster = Cluster::up_with("rcl", 3, 1);
    let clocks = BTreeMap::from(["n1", "n2", "n3"].map(|host| {
        let clock = restart(&cluster, host, "+0");
        await_working(&cluster, host, &["n1", "n2", "n3", "n4"]);
        (host, clock)
    }));
    for (name, offset) in [("ahead", "+400d"), ("behind", "-400d")] {
        let leader = cluster.must(cluster.leader("n1"));
        let others = Vec::from_iter(clocks.keys().copied().filter(|host| *host != leader));
        clocks[&*leader].set(offset).unwrap();
        cluster.wait("another leader", 30, || {
            ensure!(cluster.leader(others[0])? != leader, "{leader} leads");
            Ok(())
        });
        await_working(&cluster, others[0], &[others[0], others[1], "n4"]);
        let (image, binary) = cluster.must(cluster.lab.image());
        let create = format!(
            "service create --quiet --name {name} --update-monitor 0s --constraint \
             node.hostname==n4 {image} {binary} responder"
        );
        cluster.must(cluster.lab.shoal(others[0], &Vec::from_iter(create.split(' '))));
        clocks[&*leader].set("+0").unwrap();
        await_working(&cluster, &leader, &["n1", "n2", "n3", "n4"]);
    }
}

#[test]
fn nodes_replace_the_certificates_that_they_got_while_all_clocks_were_ahead() {
    needs_root!();
    let cluster = Cluster::up_with("rca", 1, 1);
    let hosts = ["n1", "n2"];
    for host in hosts {
        let stored = stored_certificate(&cluster, host);
        restart(&cluster, host, "+80d");
        cluster.wait("a renewal", 40, || {
            ensure!(stored_certificate(&cluster, host) != stored, "{host} has the old one");
            Ok(())
        });
    }
    let postdated = stored_certificate(&cluster, "n2");
    for host in hosts {
        cluster.must(cluster.lab.kill(host).and_then(|()| cluster.lab.start(host)));
    }
    cluster.wait("the worker to renew its certificate", 40, || {
        ensure!(stored_certificate(&cluster, "n2") != postdated, "it has the old one");
        Ok(())
    });
    await_working(&cluster, "n1", &hosts);
    create(&cluster, "new", &["--constraint", "node.hostname==n2"]);
}

#[test]
fn a_cluster_returns_from_the_future_once_its_clock_is_corrected() {
    needs_root!();
    let cluster = Cluster::up_with("rck", 1, 1);
    let lab = &cluster.lab;
    create(&cluster, "web", &["--constraint", "node.hostname==n1"]);
    let tasks = lab.tasks();
    let clock = restart(&cluster, "n1", "+1100d");
    // The worker's certificate has expired by that clock.
    cluster.wait("the worker to be missed", 40, || {
        ensure!(super::state(&cluster, "n1", "n2")? != "Ready");
        Ok(())
    });
    let job = "service create --detach --name job --mode replicated-job --schedule".split(' ');
    cluster.shoal(&Vec::from_iter(job.chain(["0 0 1 * *", lab.image_of_tools(), "true"])));
    let ahead = cluster.must(lab.sh("n1", "date -u -d '+1100 days' +'\"%Y-'"));
    let state = || lab.shoal("n1", &["service", "inspect", "job"]);
    assert!(cluster.must(state()).contains(ahead.trim()));

    clock.set("+0").unwrap();
    cluster.wait("the cluster's time to be corrected", 90, || {
        let state = state()?;
        ensure!(!state.contains(ahead.trim()), "{state}");
        Ok(())
    });
    await_state(&cluster, "n2", "Ready");
    assert_eq!(lab.tasks(), tasks);
    create(&cluster, "new", &["--constraint", "node.hostname==n2"]);
}
