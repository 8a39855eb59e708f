//! Readiness checks, and tasks that a user drains.

use std::time::Duration;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;
use shoal_tests::needs_root;

use super::faulty::{self, ALL, await_listed, cluster, events, is_avoided, make, shoal};
use super::{PORT, await_served_by, create, hosts, none_failed};
use crate::crowd::Crowd;

const READY: &str = "--ready http:80/healthz";

#[test]
fn a_task_that_hangs_or_responds_500_is_avoided_with_and_without_quorum() {
    needs_root!();
    let cluster = cluster("ya", READY);
    is_avoided(&cluster, faulty::HANGING);
    await_listed(&cluster, "not ready: timeout after 1s", 1);
    assert_eq!(events(&cluster, "unready").lines().count(), 1);
    cluster.must(cluster.lab.kill("n1"));
    make(&cluster, "n3", faulty::WELL);
    await_served_by(&cluster, "n2", &ALL);
    is_avoided(&cluster, faulty::FAILING);
}

#[test]
fn if_all_tasks_fail_their_check_all_get_traffic_also_those_that_never_passed() {
    needs_root!();
    let cluster = cluster("yb", READY);
    let asker = Asker::patient(&cluster.lab, &hosts(&ALL), PORT, Duration::from_millis(50));
    let tasks = cluster.lab.tasks();
    ALL.into_iter().for_each(|host| make(&cluster, host, faulty::FAILING_CHECKS));
    await_listed(&cluster, "(not ready)", 3);
    await_served_by(&cluster, "n2", &ALL);
    none_failed(&cluster.must(asker.stop()));
    assert_eq!(cluster.lab.tasks(), tasks);

    cluster.must(shoal(&cluster, "service update -q --replicas 0 --env-add MODE=SIGALRM web"));
    cluster.must(shoal(&cluster, "service scale -d web=3"));
    await_served_by(&cluster, "n2", &ALL);
    await_listed(&cluster, "Starting", 3);
    make(&cluster, "n1", faulty::WELL);
    await_served_by(&cluster, "n2", &["n1"]);
}

#[test]
fn a_version_that_responds_500_gets_no_request_and_is_rolled_back() {
    needs_root!();
    let flags =
        "--ready-start-period 3s --update-order start-first --update-failure-action rollback";
    let cluster = cluster("yc", &format!("{READY} {flags}"));
    let asker = Asker::patient(&cluster.lab, &hosts(&ALL), PORT, Duration::from_millis(50));
    let tasks = cluster.lab.tasks();
    for canary in ["none", "30%"] {
        let update = format!("service update -q --canary {canary} --env-add MODE=SIGINT web");
        let error = format!("{:#}", shoal(&cluster, &update).unwrap_err());
        assert!(error.contains("rolled back"), "{error}");
        cluster.wait("only the former tasks to run", 20, || {
            ensure!(cluster.lab.tasks() == tasks, "others do");
            Ok(())
        });
    }
    none_failed(&cluster.must(asker.stop()));
}

#[test]
fn a_drained_task_keeps_its_connections_and_gets_no_new_ones() {
    needs_root!();
    let cluster = Cluster::up_with("yd", 1, 1);
    create(&cluster, "web", &["--replicas", "2", "-p", "8080:80", "--ready", "tcp"]);
    let crowd = cluster.must(Crowd::start(&cluster.lab, PORT, 100));
    let all_are_answered = || {
        let before = crowd.answers();
        cluster.wait("a response to each client", 60, || {
            ensure!(crowd.unanswered_since(&before) == 0, "some wait");
            crowd.none_failed()
        });
    };
    all_are_answered();
    cluster.must(shoal(&cluster, "task drain web.1"));
    for answer in ALL[..2].iter().flat_map(|host| cluster.ask(host, PORT, 30)) {
        assert_eq!(cluster.must(answer).task, "web.2");
    }
    await_listed(&cluster, "(drained)", 1);
    let error = format!("{:#}", shoal(&cluster, "task drain web.2").unwrap_err());
    assert!(error.contains("no other task"), "{error}");
    all_are_answered();
    cluster.must(shoal(&cluster, "task resume web.1"));
    await_served_by(&cluster, "n2", &ALL[..2]);
    all_are_answered();
}

#[test]
fn a_server_that_listens_only_on_ipv6_becomes_ready() {
    needs_root!();
    let cluster = Cluster::up_with("y6", 1, 1);
    for (name, port, check) in [("syn", "8080:80", "tcp"), ("get", "8081:80", "http:80/")] {
        let ipv6_only = "net.ipv6.bindv6only=1";
        cluster.responders(name, &["-p", port, "--ready", check, "--sysctl", ipv6_only]);
    }
    let listed = cluster.must(shoal(&cluster, "service ls"));
    assert_eq!(listed.matches(" 1/1 ").count(), 2, "{listed}");
}
