//! A manager whose clock was wrong.

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use super::{await_state, create};

#[test]
fn a_cluster_returns_from_the_future_once_its_clock_is_corrected() {
    needs_root!();
    let cluster = Cluster::up_with("rck", 1, 1);
    let lab = &cluster.lab;
    create(&cluster, "web", &["--constraint", "node.hostname==n1"]);
    let tasks = lab.tasks();
    let clock = lab.dir().join("clock");
    std::fs::write(&clock, "+1100d").unwrap();
    let faketime = [
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap()),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.must(lab.kill("n1").and_then(|()| lab.start_with("n1", &faketime)));
    let pid = lab.daemon_pid("n1").unwrap();
    // The worker's certificate has expired by that clock.
    cluster.wait("the worker to be missed", 40, || {
        ensure!(super::state(&cluster, "n1", "n2")? != "Ready");
        Ok(())
    });
    // libfaketime removes these only at a regular exit.
    cluster.must(lab.sh("n1", &format!("rm -f /dev/shm/*faketime_*_{pid}")));
    let job = "service create --detach --name job --mode replicated-job --schedule".split(' ');
    cluster.shoal(&Vec::from_iter(job.chain(["0 0 1 * *", lab.image_of_tools(), "true"])));
    let ahead = cluster.must(lab.sh("n1", "date -u -d '+1100 days' +'\"%Y-'"));
    let state = || lab.shoal("n1", &["service", "inspect", "job"]);
    assert!(cluster.must(state()).contains(ahead.trim()));

    std::fs::write(&clock, "+0").unwrap();
    cluster.wait("the cluster's time to be corrected", 90, || {
        let state = state()?;
        ensure!(!state.contains(ahead.trim()), "{state}");
        Ok(())
    });
    await_state(&cluster, "n2", "Ready");
    assert_eq!(lab.tasks(), tasks);
    create(&cluster, "new", &["--constraint", "node.hostname==n2"]);
}
