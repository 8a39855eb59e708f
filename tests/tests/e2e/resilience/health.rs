//! The health port, as an outside load balancer sees it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, TIMEOUT};
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{PORT, await_refusal, await_served_by, await_state, create, hosts, none_failed};

const HEALTH: u16 = 8099;
/// HAProxy's own port, on the client's host.
const FRONT: u16 = 9000;

/// HAProxy before all nodes. It never retries, so that each failure reaches the client.
struct Balancer<'c> {
    cluster: &'c Cluster,
    process: Child,
}

impl<'c> Balancer<'c> {
    fn start(cluster: &'c Cluster) -> Self {
        let mut config = format!(
            "defaults\n mode http\n retries 0\n timeout connect 2s\n timeout client 5s\n \
             timeout server 5s\nlisten stats\n bind 127.0.0.1:9001\n stats enable\n stats uri /\n\
             listen web\n bind :::{FRONT} v4v6\n option httpchk\n"
        );
        for node in cluster.lab.nodes() {
            let addr = cluster.lab.addr(&node);
            writeln!(
                config,
                " server {node} {addr}:{PORT} check port {HEALTH} inter 1s fall 1 rise 1"
            )
            .unwrap();
        }
        let file = cluster.lab.dir().join("haproxy.cfg");
        std::fs::write(&file, config).unwrap();
        let mut haproxy = Command::new("setpriv");
        haproxy.args([
            "--pdeathsig",
            "KILL",
            "ip",
            "netns",
            "exec",
            &cluster.lab.netns_name(CLIENT),
        ]);
        haproxy.args(["haproxy", "-db", "-n", "500", "-f"]).arg(file).stderr(Stdio::null());
        let balancer = Self { cluster, process: haproxy.spawn().unwrap() };
        balancer.await_using(&["n1", "n2", "n3"]);
        balancer
    }

    fn await_using(&self, nodes: &[&str]) {
        self.cluster.wait(&format!("HAProxy to use {nodes:?}"), 20, || {
            let table =
                self.cluster.lab.run(CLIENT, &["curl", "-s", "http://127.0.0.1:9001/;csv"])?;
            let rows = table.lines().map(|line| line.split(',').collect::<Vec<_>>());
            let up = rows.filter(|row| row[0] == "web" && row[17] == "UP" && row[36] == "L7OK");
            let up: Vec<_> = up.map(|row| row[1]).collect();
            ensure!(up == nodes, "it uses {up:?}");
            Ok(())
        });
    }
}

impl Drop for Balancer<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn is_healthy(cluster: &Cluster, host: &str) -> bool {
    let addr = SocketAddr::new(cluster.lab.addr(host).into(), HEALTH);
    cluster.must(cluster.lab.inside(CLIENT, || http::get(addr, "/", TIMEOUT))).is_ok()
}

#[test]
fn haproxy_loses_no_request_through_a_restart_a_drain_and_a_reboot_and_leaves_an_isolated_node() {
    needs_root!();
    let cluster = Cluster::up_with("hh", 1, 2);
    let lab = &cluster.lab;
    cluster.shoal(&["update", "--health-port", &HEALTH.to_string()]);
    create(&cluster, "web", &["--replicas", "3", "-p", "8080:80", "--update-order", "start-first"]);
    let balancer = Balancer::start(&cluster);
    let asker = Asker::start(lab, &hosts(&[CLIENT]), FRONT, Duration::from_millis(5));
    let mut phases = vec![("restart", Instant::now())];

    cluster.must(lab.stop("n3", Signal::SIGTERM));
    assert!(is_healthy(&cluster, "n3"), "its kernel answers");
    super::start(&cluster, "n3");
    assert!(is_healthy(&cluster, "n3"));

    phases.push(("drain", Instant::now()));
    cluster.shoal(&["node", "update", "--availability", "drain", "n3"]);
    balancer.await_using(&["n1", "n2"]);
    let info = cluster.must(lab.shoal("n3", &["info"]));
    assert!(info.contains("Health Port: 8099, unhealthy: the node is drained"), "{info}");
    await_refusal(&cluster, "n3", HEALTH);
    cluster.wait("n3 to be empty", 30, || {
        ensure!(lab.tasks().iter().all(|task| task.host != "n3"), "it is not");
        Ok(())
    });
    phases.push(("reboot", Instant::now()));
    cluster.must(lab.kill_host("n3"));
    await_state(&cluster, "n3", "Down");
    cluster.must(lab.heal("n3"));
    cluster.must(lab.start("n3"));
    await_state(&cluster, "n3", "Ready");
    phases.push(("return", Instant::now()));
    cluster.shoal(&["node", "update", "--availability", "active", "n3"]);
    balancer.await_using(&["n1", "n2", "n3"]);
    await_served_by(&cluster, "n3", &["n1", "n2"]);
    println!("the phases began at {phases:?}");
    none_failed(&cluster.must(asker.stop()));

    // It loses the other nodes, and keeps its clients.
    for other in ["n1", "n2"] {
        cluster.must(lab.block("n3", other, Traffic::All));
    }
    let isolated = Instant::now();
    while is_healthy(&cluster, "n3") {
        assert!(isolated.elapsed() < Duration::from_secs(1), "longer than a check's interval");
    }
    balancer.await_using(&["n1", "n2"]);
    await_refusal(&cluster, "n3", PORT);
}

#[test]
fn a_node_without_managers_is_healthy_until_it_misses_a_change_and_then_refuses() {
    needs_root!();
    let cluster = Cluster::up_with("hs", 1, 2);
    cluster.shoal(&["update", "--health-port", &HEALTH.to_string()]);
    create(
        &cluster,
        "web",
        &["--replicas", "2", "--constraint", "node.hostname==n2", "-p", "8080:80"],
    );
    await_served_by(&cluster, "n3", &["n2"]);
    cluster.must(cluster.lab.block("n3", "n1", Traffic::Control));
    await_state(&cluster, "n3", "Unknown");
    assert!(is_healthy(&cluster, "n3"));

    cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    await_refusal(&cluster, "n3", PORT);
    await_refusal(&cluster, "n3", HEALTH);
    cluster.must(cluster.lab.unblock("n3", "n1"));
    await_served_by(&cluster, "n3", &["n2"]);
    cluster.wait("n3 to be healthy", 10, || {
        is_healthy(&cluster, "n3").then_some(()).context("it is not")
    });
}
