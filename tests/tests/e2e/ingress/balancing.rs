//! Node weights, locality and slow start.

use std::net::SocketAddr;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{all_get_an_answer, refused, share, shoal};
use crate::crowd::Crowd;

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

/// Waits until a share is in this range.
fn await_share(cluster: &Cluster, what: &str, (low, high): (f64, f64), share: impl Fn() -> f64) {
    cluster.wait(what, 40, || {
        let share = share();
        println!("{what}: {share:.1} %");
        ensure!((low..=high).contains(&share), "it is {share:.1} %");
        Ok(())
    });
}

#[test]
fn shares_follow_weights_and_ten_thousand_connections_survive_200_changes() {
    needs_root!();
    let cluster = Cluster::up_with("iw", 1, 2);
    cluster.responders("web", &["-p", "8080:80", "--replicas", "6"]);
    assert!(refused(&cluster, "node update --label-add shoal.weight=5 n1").contains("50 to 200"));
    shoal(&cluster, "node update --weight 200 n2");
    await_share(&cluster, "the heavy node's share", (45.0, 55.0), || {
        share(&cluster, &HOSTS, 900, |_, answer| answer.node == "n2")
    });

    let crowd = cluster.must(Crowd::start(&cluster.lab, 8080, 10_000));
    all_get_an_answer(&cluster, &crowd);
    for change in 0..200 {
        let (host, weight) = (HOSTS[change % 3], 50 + change * 83 % 151);
        shoal(&cluster, &format!("node update --weight {weight} {host}"));
    }
    all_get_an_answer(&cluster, &crowd);
}

#[test]
fn even_load_stays_on_its_node_and_skewed_load_spills_over() {
    needs_root!();
    let cluster = Cluster::up_with("ip", 1, 2);
    cluster.responders("web", &["-p", "8080:80", "--mode", "global"]);
    let crowd = cluster.must(Crowd::start(&cluster.lab, 8080, 300));
    all_get_an_answer(&cluster, &crowd);
    let local = |hosts: &[&str]| share(&cluster, hosts, 300, |host, answer| answer.node == host);
    let even = || {
        // Short turns, so that every report sees all hosts under the same load.
        let turn = |_| share(&cluster, &HOSTS, 30, |host, answer| answer.node == host);
        (0..30).map(turn).sum::<f64>() / 30.0
    };
    shoal(&cluster, "service update --quiet --prefer node web");
    for _ in 0..3 {
        let local = even();
        println!("under even load: {local:.1} %");
        assert!(local >= 95.0, "{local:.1} % stay on their node");
    }
    let way = shoal(&cluster, "trace --explain 10.88.0.100:4000 10.88.0.1:8080");
    assert!(way.contains("--prefer node") && way.contains("this node's local ring"), "{way}");
    // At a fixed rate: on a busy host, one request after another is light traffic, which stays.
    let lone = [(cluster.lab.addr("n1"), 8080).into()];
    let skew = cluster.must(Crowd::start_at(&cluster.lab, &lone, 2_000));
    // A third of the capacity, and a fifth more.
    await_share(&cluster, "what a lone ingress node keeps", (33.0, 55.0), || local(&["n1"]));
    all_get_an_answer(&cluster, &skew);
    drop(skew);
    await_share(&cluster, "what stays under even load again", (95.0, 100.0), even);

    for (host, zone) in HOSTS.into_iter().zip(["a", "b", "b"]) {
        shoal(&cluster, &format!("node update --label-add zone={zone} {host}"));
    }
    shoal(&cluster, "service update --quiet --prefer node.labels.zone web");
    await_share(&cluster, "what stays in its zone", (95.0, 100.0), || {
        share(&cluster, &HOSTS, 300, |host, answer| (answer.node == "n1") == (host == "n1"))
    });
    shoal(&cluster, "service update --quiet --prefer none web");
    assert!(local(&HOSTS) < 45.0);
    all_get_an_answer(&cluster, &crowd);
}

#[test]
fn a_floating_ip_reaches_all_tasks_of_a_service_that_prefers_its_node() {
    needs_root!();
    let cluster = Cluster::up_with("iq", 1, 1);
    shoal(&cluster, "address create front 10.88.0.80");
    cluster.responders("web", &["-p", "8080:80", "--mode", "global", "--prefer", "node"]);
    let target = SocketAddr::from(([10, 88, 0, 80], 8080));
    let ask = |_| cluster.lab.inside(CLIENT, || http::ask(target, TIMEOUT))?.map(|it| it.node);
    let nodes =
        cluster.wait("the IP to respond", 20, || (0..30).map(ask).collect::<Result<Vec<_>, _>>());
    assert!(nodes.iter().any(|node| *node != nodes[0]), "{nodes:?}");
}

#[test]
fn a_new_task_gets_its_share_gradually() {
    needs_root!();
    let cluster = Cluster::up_with("is", 1, 1);
    cluster.responders("web", &["-p", "8080:80"]);
    let new = || share(&cluster, &HOSTS[..2], 400, |_, answer| answer.task == "web.2");
    // The first task is warm by the time that this slow start counts.
    let began = std::time::Instant::now();
    cluster.wait("the first task to be 15 s old", 30, || {
        anyhow::ensure!(began.elapsed().as_secs() >= 15, "it is not");
        Ok(())
    });
    shoal(&cluster, "service update --detach --slow-start 14s --replicas 2 web");
    await_share(&cluster, "the new task's first share", (1.0, 25.0), new);
    await_share(&cluster, "a later share", (25.0, 42.0), new);
    await_share(&cluster, "its whole share", (46.0, 60.0), new);
}
