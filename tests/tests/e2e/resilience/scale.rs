//! A larger cluster: its leader's death, busy CPUs, and what probing costs.
//!
//! `SHOAL_FULL_LOAD` makes it 30 nodes with 300 tasks, and keeps the CPUs busy for ten
//! minutes.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

use super::{state, tasks_stay};

/// The time for which a daemon's probing thread has run. That includes the peers' responses:
/// over a veth, the kernel makes them in the sender's time.
fn probing_time(cluster: &Cluster, host: &str) -> Duration {
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.lab.daemon_pid(host).unwrap()));
    let mut threads = threads.unwrap().map(|thread| thread.unwrap().path());
    let is_it = |name: String| name.trim() == "reachability";
    let thread = threads.find(|it| fs::read_to_string(it.join("comm")).is_ok_and(is_it)).unwrap();
    let times = fs::read_to_string(thread.join("schedstat")).unwrap();
    Duration::from_nanos(times.split(' ').next().unwrap().parse().unwrap())
}

fn probing_is_cheap(cluster: &Cluster, tasks: &[Task], host: &str) {
    let (begun, before) = (Instant::now(), probing_time(cluster, host));
    tasks_stay(cluster, tasks, Duration::from_secs(4));
    let share = (probing_time(cluster, host) - before).div_duration_f64(begun.elapsed()) * 100.0;
    println!("probing takes {share:.2} % of a core");
    // The promise is for optimized daemons, which `SHOAL_BINARY` can name.
    let is_optimized = !cluster.lab.binary().ends_with("debug/shoal");
    assert!(share < if is_optimized { 0.5 } else { 1.25 }, "{share:.2} % of a core");
}

#[test]
fn probing_costs_one_of_three_nodes_under_half_a_percent_of_a_core() {
    needs_root!();
    probing_is_cheap(&Cluster::up_with("pc", 1, 2), &[], "n3");
}

#[test]
fn a_leaders_death_replaces_only_its_own_tasks_and_busy_processors_none() {
    needs_root!();
    let is_full = std::env::var_os("SHOAL_FULL_LOAD").is_some();
    let (nodes, each, busy) = if is_full { (30, 10, 600) } else { (10, 2, 4) };
    let cluster = Cluster::up_with("sc", 3, nodes - 3);
    let (lab, replicas) = (&cluster.lab, (nodes * each).to_string());
    let create = ["service", "create", "--quiet", "--name", "idle", "--replicas", &replicas];
    let task =
        ["--update-monitor", "0s", "--stop-signal", "KILL", lab.image_of_tools(), "sleep", "9999"];
    cluster.shoal(&[&create[..], &task].concat());
    let tasks = lab.tasks();
    assert_eq!(tasks.len(), nodes * each);

    probing_is_cheap(&cluster, &tasks, "n5");

    let spin = || {
        let mut spinning = Command::new("timeout");
        spinning.args([&busy.to_string(), "sh", "-c", "while :; do :; done"]).spawn().unwrap()
    };
    let processors = std::thread::available_parallelism().map_or(2, usize::from);
    let spinning: Vec<_> = (0..processors * 2).map(|_| spin()).collect();
    tasks_stay(&cluster, &tasks, Duration::from_secs(busy));
    for mut spinning in spinning {
        spinning.wait().unwrap();
    }

    let leader = cluster.must(cluster.leader("n1"));
    let manager = if leader == "n1" { "n2" } else { "n1" };
    cluster.must(lab.kill_host(&leader));
    let now = cluster.wait("its tasks to be replaced", 60, || {
        let now = lab.tasks();
        ensure!(
            now.len() == tasks.len() && state(&cluster, manager, &leader)? == "Down",
            "not yet"
        );
        Ok(now)
    });
    // Until the new leader has stopped waiting for agents.
    tasks_stay(&cluster, &now, Duration::from_secs(10));
    let lost: Vec<_> = tasks.iter().filter(|it| it.host != leader && !now.contains(it)).collect();
    assert!(lost.is_empty(), "{lost:?}");
}
