//! Turning encryption on and off and rotating keys, under load and with daemons killed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::streams::STREAM_PORT;
use shoal_tests::lab::wrk::Loads;
use shoal_tests::needs_root;

use super::{has_mtu, info, up};

/// Drops WireGuard's handshakes at a port of `n3`, and with them the next step. Sessions go on.
fn handshakes(port: u16) -> String {
    format!("udp dport {port} @th,64,8 {{ 1, 2 }} drop")
}

fn hold(cluster: &Cluster, rule: &str) {
    let table = format!(
        "table inet hold {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    );
    cluster.must(
        cluster
            .lab
            .sh("n3", &format!("nft 'add table inet hold; delete table inet hold; {table}'")),
    );
}

/// Waits until all nodes have these fields in their `info`.
fn reach(cluster: &Cluster, fields: &Value) {
    for host in cluster.lab.nodes() {
        cluster.wait("a step", 60, || {
            let info = info(cluster, &host)?;
            let is_there =
                fields.as_object().unwrap().iter().all(|(key, value)| info[key] == *value);
            ensure!(is_there, "{host}: {info}");
            Ok(())
        });
    }
}

/// Kills the leader's daemon in a step, and starts it again when another leads.
///
/// * `finding` - what the doctor must say of the step then.
fn interrupt(cluster: &Cluster, fields: &Value, finding: &str) {
    reach(cluster, fields);
    let leader = cluster.wait("a leader", 30, || cluster.leader("n1"));
    cluster.must(cluster.lab.kill(&leader));
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.wait("another leader", 30, || {
        ensure!(cluster.leader(other)? != leader, "{leader} leads");
        Ok(())
    });
    cluster.must(cluster.lab.start(&leader));
    reach(cluster, fields);
    cluster.wait("the doctor's finding", 60, || {
        let said = cluster.lab.shoal_output("n1", &["network", "doctor"])?.stdout;
        let said = String::from_utf8_lossy(&said);
        ensure!(said.contains(finding), "{said}");
        Ok(())
    });
}

#[test]
fn no_request_fails_while_encryption_is_turned_on_rotated_and_turned_off() {
    needs_root!();
    let cluster = up("es", 3, 0);
    let lab = &cluster.lab;
    cluster.create("web", 3, "8080:80", &[]);
    let publish = format!("{STREAM_PORT}:{STREAM_PORT}");
    let server =
        cluster.must(lab.stream_service(&["-p", &publish, "--constraint", "node.hostname==n2"]));
    let through_n1 = SocketAddr::from((lab.addr("n1"), STREAM_PORT));
    let streams = cluster.wait("streams", 10, || server.open(lab, through_n1));
    let tasks = lab.tasks();
    let loads = cluster.must(Loads::start(lab, &[8080]));
    let update = |flags: &[&str]| cluster.shoal(&[&["update"], flags].concat());

    hold(&cluster, &handshakes(2377));
    update(&["--detach", "--encrypt", "all"]);
    interrupt(&cluster, &json!({ "Phase": "prepare" }), "handshake with n3: port 2377/udp");
    hold(&cluster, &handshakes(2378));
    assert!(update(&["--encrypt", "all"]).ends_with("All traffic between nodes is encrypted.\n"));
    has_mtu(&cluster, &tasks[0], 1_390);
    interrupt(&cluster, &json!({ "Phase": "enforce" }), "encrypts all traffic");

    update(&["--detach", "--rotate-node-keys"]);
    interrupt(&cluster, &json!({ "KeyGeneration": 0, "Rotating": true }), "n3: port 2378/udp");
    hold(&cluster, &handshakes(2377));
    interrupt(&cluster, &json!({ "KeyGeneration": 1, "Port": 2378 }), "n3: port 2377/udp");
    hold(&cluster, "udp dport 4789 drop");
    reach(&cluster, &json!({ "KeyGeneration": 2, "Port": 2377, "Rotating": false }));

    update(&["--detach", "--encrypt", "none"]);
    interrupt(&cluster, &json!({ "Phase": "send" }), "port 4789/udp");
    hold(&cluster, "accept");
    assert!(update(&["--encrypt", "none"]).ends_with("Traffic between nodes is not encrypted.\n"));
    has_mtu(&cluster, &tasks[0], 1_450);

    cluster.must(loads.none_failed());
    for stream in &streams {
        let pause = cluster.must(stream.longest_pause(Duration::from_secs(5)));
        assert!(pause < Duration::from_secs(2), "{:?} paused for {pause:?}", stream.direction);
    }
    assert_eq!(lab.tasks(), tasks, "no task was restarted");
    for host in lab.nodes() {
        assert!(!cluster.must(lab.sh(&host, "ip link")).contains("shoal-wg"), "{host}");
    }
}
