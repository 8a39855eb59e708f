//! Managers in different regions: 300 ms of round trip between each two.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

const MANAGERS: [&str; 3] = ["n1", "n2", "n3"];
const ROUND_TRIP: Duration = Duration::from_millis(300);

fn write(cluster: &Cluster, host: &str, name: &str, bytes: usize) -> Result<String> {
    cluster.lab.shoal_with_input(host, &["config", "create", name, "-"], &"x".repeat(bytes))
}

/// Lines of a host's log that hold `text`.
fn told(cluster: &Cluster, host: &str, text: &str) -> usize {
    let log = std::fs::read_to_string(cluster.lab.log(host)).unwrap();
    log.lines().filter(|line| line.contains(text)).count()
}

fn wait_until_told_once(cluster: &Cluster, host: &str, text: &str) {
    cluster.wait(&format!("{host} to log: {text}"), 30, || {
        ensure!(told(cluster, host, text) > 0, "it has not");
        Ok(())
    });
    assert_eq!(told(cluster, host, text), 1, "{text}\n{}", cluster.lab.log_tail(host));
}

#[test]
fn managers_300_ms_apart_join_write_and_replace_their_leader() {
    needs_root!();
    let cluster = Cluster::hosts("rg", 3);
    let lab = &cluster.lab;
    let _latency = cluster.must(lab.delay(&MANAGERS, ROUND_TRIP));
    cluster.must(lab.form());
    for host in MANAGERS {
        cluster.must(write(&cluster, host, &format!("small-{host}"), 1));
    }
    // Too long for the connection that heartbeats use.
    cluster.must(write(&cluster, "n2", "large", 400_000));
    assert_eq!(cluster.must(cluster.leader("n3")), "n1", "latency alone deposes nobody");

    let ended = told(&cluster, "n2", "session closed");
    cluster.must(lab.kill("n1"));
    let killed = Instant::now();
    // The news takes half a round trip. A write that is sent before has no known outcome.
    cluster.wait("n2 to see its connections to n1 end", 10, || {
        ensure!(told(&cluster, "n2", "session closed") > ended, "it has not");
        Ok(())
    });
    // One call: it waits for the election.
    cluster.must(write(&cluster, "n2", "since", 1));
    println!("a write was taken {:?} after the leader's death", killed.elapsed());
    let leader = cluster.must(cluster.leader("n3"));
    for host in ["n2", "n3"] {
        wait_until_told_once(&cluster, host, &format!("{leader} is the leader, replacing n1"));
    }

    cluster.must(lab.start("n1"));
    cluster.wait("the old leader to have all that was written", 30, || {
        let configs = lab.shoal("n1", &["config", "ls", "--quiet"])?;
        ensure!(configs.lines().count() == 5, "{configs}");
        Ok(())
    });
    cluster.must(write(&cluster, "n1", "back", 1));
    assert_eq!(cluster.must(cluster.leader("n1")), leader, "its return disturbs nobody");

    // The follower that stays alone tells of the quorum.
    let follower = if leader == "n2" { "n3" } else { "n2" };
    cluster.must(lab.kill("n1"));
    cluster.must(lab.kill(&leader));
    let lost = format!("no quorum, which requires 2 of 3: {follower} cannot reach n1, {leader}");
    wait_until_told_once(&cluster, follower, &lost);
    cluster.must(lab.start("n1"));
    wait_until_told_once(&cluster, follower, "the managers have a quorum again");
    assert_eq!(told(&cluster, follower, "no quorum"), 1);
}
