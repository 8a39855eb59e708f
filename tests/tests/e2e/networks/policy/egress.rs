//! Egress rules of a service and of the cluster.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

use super::{Connection, all_addresses, connects, counts, doctor, expect, update};

const PORTS: [u16; 2] = [7000, 7001];

#[test]
fn a_call_must_pass_the_egress_rules_of_its_service_and_of_the_cluster() {
    needs_root!();
    let cluster = Cluster::up_with("pe", 1, 1);
    let lab = &cluster.lab;
    let listen =
        |host, port| cluster.must(lab.inside(host, || TcpListener::bind(("::", port)))).unwrap();
    let outside = listen(CLIENT, PORTS[0]);
    let _second = listen(CLIENT, PORTS[1]);
    let [v4, v6] = lab.addrs(CLIENT);
    let targets: [SocketAddr; 5] = [
        (v4, PORTS[0]).into(),
        (v4, PORTS[1]).into(),
        (v6, PORTS[0]).into(),
        (v6, PORTS[1]).into(),
        (lab.addr("n2"), 8080).into(),
    ];
    let reached = |task: &Task| targets.map(|to| cluster.must(task.inside(|| connects(to))));
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let web = ["--network", "back", "--mode", "global", "--egress", "none", "-p", "8080:80"];
    cluster.responders("web", &web);
    let on_n2 = ["--network", "back", "--constraint", "node.hostname==n2"];
    let rules = format!("deny {v4}:{}, {v4}/32, [{v6}]:{}", PORTS[1], PORTS[1]);
    let api = cluster.shells("api", &[&on_n2[..], &["--egress", &rules]].concat()).remove(0);
    let other = cluster.shells("other", &on_n2[2..]).remove(0);
    assert_eq!(reached(&api), [true, false, false, true, false]);
    assert_eq!(reached(&other), [true; 5]);
    assert_eq!(counts(&cluster, ["api", &v4.to_string(), "7001/tcp"]), [0, 1, 0]);
    let (code, text) = doctor(&cluster, "api", &targets[1].to_string());
    assert!(code == Some(1) && text.contains(&format!("\"deny {v4}:7001\" refuses")), "{text}");

    // Services on its networks, and clients of its published ports, are not affected.
    expect(&cluster, std::slice::from_ref(&api), &all_addresses(&cluster, &api, "web"), true);
    assert_eq!(cluster.answering("n1", 8080, 40).len(), 2);

    // The earlier attempts wait in the old listener's queue.
    drop(outside);
    let open = cluster.must(Connection::open(&other, targets[0], &listen(CLIENT, PORTS[0])));
    let _outside = listen(CLIENT, PORTS[0]);
    cluster.must(open.carries(0, 1 << 20));
    cluster.shoal(&["update", "--egress", &format!("deny {v4}, all")]);
    assert_eq!(reached(&api), [false, false, false, true, false]);
    assert_eq!(reached(&other), [false, false, true, true, true]);
    cluster.wait("the open connection to end", 5, || {
        ensure!((&open.0[0]).write_all(b"late").is_err(), "it is still open");
        Ok(())
    });

    // A service cannot exempt itself from the cluster's rules.
    update(&cluster, "api", &["--policy-mode", "log"]);
    assert_eq!(reached(&api), [false, false, true, true, true]);
    cluster.shoal(&["update", "--egress", "all"]);
    assert_eq!(reached(&other), [true; 5]);
}
