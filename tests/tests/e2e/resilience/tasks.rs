//! Tasks outlive silent daemons, stalled disks and short cuts; they move when a user asks.

use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;
use shoal_tests::needs_root;

use super::{
    PORT, await_log, await_served_by, await_state, create, hosts, none_failed, tasks_stay,
};

const EVERY: Duration = Duration::from_millis(50);
/// Longer than three heartbeats, and than a replacement takes to start.
const A_WHILE: Duration = Duration::from_secs(4);

#[test]
fn a_silent_daemon_keeps_its_tasks_and_their_traffic() {
    needs_root!();
    let cluster = Cluster::up_with("ts", 1, 2);
    create(&cluster, "web", &["--replicas", "3"]);
    create(&cluster, "db", &["--replicas", "3", "--mount", "type=volume,src=data,dst=/var/opt"]);
    create(&cluster, "pinned", &["--constraint", "node.hostname==n3", "-p", "8080:80"]);
    let tasks = cluster.lab.tasks();
    let asker = Asker::start(&cluster.lab, &hosts(&["n1", "n3"]), PORT, EVERY);

    cluster.must(cluster.lab.kill("n3"));
    await_state(&cluster, "n3", "Unknown");
    await_log(&cluster, "n1", "node n3 is Unknown: no heartbeat, but the host responds to probes");
    tasks_stay(&cluster, &tasks, A_WHILE);
    let listed = cluster.shoal(&["service", "ps", "pinned"]);
    assert!(listed.contains("waits for its node: Unknown"), "{listed}");
    super::start(&cluster, "n3");
    await_state(&cluster, "n3", "Ready");

    // As when all its threads wait for a disk.
    let daemon = Pid::from_raw(cluster.lab.daemon_pid("n3").unwrap());
    kill(daemon, Signal::SIGSTOP).unwrap();
    await_state(&cluster, "n3", "Unknown");
    kill(daemon, Signal::SIGCONT).unwrap();
    await_state(&cluster, "n3", "Ready");

    cluster.must(cluster.lab.stop("n3", Signal::SIGTERM));
    await_log(&cluster, "n1", "the daemon of node n3 is restarting");
    tasks_stay(&cluster, &tasks, A_WHILE);
    assert_eq!(cluster.must(super::state(&cluster, "n1", "n3")), "Ready");
    none_failed(&cluster.must(asker.stop()));
}

#[test]
fn a_worker_whose_disk_stalls_stays_ready() {
    needs_root!();
    let cluster = Cluster::up_with("td", 1, 1);
    create(&cluster, "web", &["--constraint", "node.hostname==n2", "-p", "8080:80"]);
    create(&cluster, "other", &["--constraint", "node.hostname==n2"]);
    let tasks = cluster.lab.tasks();
    // Whoever opens a FIFO to write waits for a reader, as for a disk that does not respond.
    let other = tasks.iter().find(|task| task.name == "other.1").unwrap();
    let file = cluster.lab.state_dir("n2").join("tasks").join(&other.id).join("task.pb.new");
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
    cluster.shoal(&["service", "update", "--detach", "--force", "other"]);
    let asker = Asker::start(&cluster.lab, &hosts(&["n1"]), PORT, EVERY);
    let web = tasks.iter().find(|task| task.name == "web.1").unwrap();
    let end = Instant::now() + A_WHILE * 2;
    while Instant::now() < end {
        assert_eq!(cluster.must(super::state(&cluster, "n1", "n2")), "Ready");
        assert!(cluster.lab.tasks().contains(web));
    }
    none_failed(&cluster.must(asker.stop()));
    assert!(!std::fs::read(&file).unwrap().is_empty(), "the daemon was waiting to write");
    assert!(cluster.lab.tasks().contains(web));
}

#[test]
fn a_manager_that_is_cut_off_replaces_nothing_and_says_so() {
    needs_root!();
    let cluster = Cluster::up_with("tb", 1, 3);
    create(&cluster, "web", &["--replicas", "8", "-p", "8080:80"]);
    let tasks = cluster.lab.tasks();
    cluster.must(cluster.lab.cut("n1"));
    await_log(
        &cluster,
        "n1",
        "3 of 4 nodes are missing heartbeats: the managers may be partitioned",
    );
    await_served_by(&cluster, "n2", &["n2", "n3", "n4"]);
    await_log(&cluster, "n2", "this node is disconnected from the managers");
    tasks_stay(&cluster, &tasks, A_WHILE);
    cluster.must(cluster.lab.heal("n1"));
    for worker in ["n2", "n3", "n4"] {
        await_state(&cluster, worker, "Ready");
    }
    await_served_by(&cluster, "n2", &["n1", "n2", "n3", "n4"]);
    assert_eq!(cluster.lab.tasks(), tasks);
}

#[test]
fn a_node_that_returns_keeps_the_tasks_that_could_not_be_replaced_and_a_rebalance_gives_it_more() {
    needs_root!();
    let cluster = Cluster::up_with("tr", 1, 2);
    create(&cluster, "web", &["--replicas", "6", "-p", "8080:80", "--update-order", "start-first"]);
    create(&cluster, "db", &["--replicas", "3", "--mount", "type=volume,src=data,dst=/var/opt"]);
    create(&cluster, "pinned", &["--constraint", "node.hostname==n3"]);
    create(&cluster, "patient", &["--replicas", "3", "--label", "shoal.reschedule-after=never"]);
    let of_web = |is_web: bool| {
        let tasks = cluster.lab.tasks().into_iter();
        tasks.filter(|task| task.name.starts_with("web.") == is_web).collect::<Vec<_>>()
    };
    let others = of_web(false);

    // A cut of less than two heartbeats changes nothing.
    let tasks = cluster.lab.tasks();
    cluster.must(cluster.lab.cut("n3"));
    await_log(&cluster, "n1", "node n3 does not respond on the data path");
    cluster.must(cluster.lab.heal("n3"));
    tasks_stay(&cluster, &tasks, A_WHILE);

    cluster.must(cluster.lab.cut("n3"));
    await_state(&cluster, "n3", "Down");
    cluster.must(cluster.lab.heal("n3"));
    await_state(&cluster, "n3", "Ready");
    let await_on_n3 = |count: usize| {
        cluster.wait(&format!("n3 to run {count} of 6 tasks"), 30, || {
            let web = of_web(true);
            let on_n3 = web.iter().filter(|task| task.host == "n3").count();
            ensure!((on_n3, web.len()) == (count, 6), "{web:?}");
            Ok(web)
        })
    };
    let before = await_on_n3(0);
    assert_eq!(of_web(false), others);

    let said = cluster.shoal(&["service", "rebalance", "--quiet", "web"]);
    assert_eq!(said.lines().next(), Some("web: 2 tasks move"));
    assert_eq!(await_on_n3(2).iter().filter(|task| before.contains(task)).count(), 4);
    let said = cluster.shoal(&["service", "rebalance", "web"]);
    assert_eq!(said.trim(), "web is balanced: no task moves");
    let refusal = cluster.lab.shoal("n1", &["service", "rebalance", "db"]).unwrap_err();
    assert!(
        format!("{refusal:#}").contains("use local volumes, which are not migrated"),
        "{refusal:#}"
    );
}

#[test]
fn the_node_of_a_dead_leader_is_down_three_seconds_after_its_death() {
    needs_root!();
    let cluster = Cluster::up("tl", 3);
    let leader = cluster.must(cluster.leader("n1"));
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.must(cluster.lab.cut(&leader));
    let cut = Instant::now();
    cluster.wait("its node to be down", 30, || {
        ensure!(super::state(&cluster, other, &leader)? == "Down", "it is not");
        Ok(())
    });
    let down = cut.elapsed();
    println!("the dead leader's node was down {down:?} after its death");
    assert!(down > Duration::from_secs(2), "not before three heartbeats are missed: {down:?}");
    assert!(down < Duration::from_secs(5), "{down:?}");
}
