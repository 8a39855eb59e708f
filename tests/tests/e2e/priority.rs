//! Hosts whose tasks take all of the CPU.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// Tasks that never rest, for each of three hosts.
const BUSY: usize = 12;
/// Three times as long as a node may be silent before it counts as down.
const WATCHED: Duration = Duration::from_secs(15);

/// What `nice` shows of a process's threads.
fn nice(pid: i32) -> BTreeSet<i32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
    let nice = |thread: fs::DirEntry| -> i32 {
        let stat = fs::read_to_string(thread.path().join("stat")).expect("a thread has it");
        // The name may hold spaces; field 19 of proc(5) is the 17th after it.
        let (_, fields) = stat.rsplit_once(") ").expect("a name in brackets");
        fields.split(' ').nth(16).and_then(|nice| nice.parse().ok()).expect("a number")
    };
    threads.map(|thread| nice(thread.expect("the threads stay"))).collect()
}

#[test]
fn a_daemon_comes_before_tasks_that_take_all_of_the_processor() {
    needs_root!();
    let cluster = Cluster::up("pr", 3);
    let lab = &cluster.lab;
    let replicas = (3 * BUSY).to_string();
    let create = ["service", "create", "--quiet", "--name", "busy", "--replicas", &replicas];
    let task = ["--update-monitor", "0s", lab.image_of_tools(), "sh", "-c", "while :; do :; done"];
    cluster.shoal(&[&create[..], &task].concat());
    let (leader, tasks) = (cluster.must(cluster.leader("n1")), lab.tasks());
    assert_eq!(tasks.len(), 3 * BUSY);

    let started = Instant::now();
    while started.elapsed() < WATCHED {
        let nodes = cluster.must(lab.shoal_json("n1", &["node", "ls", "--format", "json"]));
        let ready = nodes.iter().filter(|node| node["Status"] == "Ready").count();
        assert_eq!(ready, 3, "{nodes:?}");
        assert_eq!(cluster.must(cluster.leader("n1")), leader);
    }
    assert_eq!(lab.tasks(), tasks, "none was replaced");

    let daemon = lab.daemon_pid("n1").expect("it runs");
    assert_eq!((nice(daemon), nice(tasks[0].pid)), (BTreeSet::from([-10]), BTreeSet::from([0])));
}
