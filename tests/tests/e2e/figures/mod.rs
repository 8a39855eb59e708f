//! What the kernel counts of connections, as `shoal metrics`, `top` and `flows` show it.

mod autoscale;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::Value;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, TIMEOUT};
use shoal_tests::lab::{CLIENT, CLIENT_ADDR, http};
use shoal_tests::needs_root;

const SERVED: u16 = 8080;
/// Its target port has no listener.
const REFUSING: u16 = 8081;

/// A manager and a worker, each with a task of `web`.
fn with_web() -> Cluster {
    let cluster = Cluster::up_with("fi", 1, 1);
    cluster.responders("web", &["--replicas", "2", "-p", "8080:80", "-p", "8081:81"]);
    cluster
}

/// Connects to both nodes by both IP versions in turn.
fn connect(cluster: &Cluster, port: u16, times: usize) -> Vec<std::io::Result<TcpStream>> {
    let addresses = ["n1", "n2"].into_iter().flat_map(|host| cluster.lab.addrs(host));
    let connect = |ip| TcpStream::connect_timeout(&SocketAddr::new(ip, port), TIMEOUT);
    let all = || addresses.cycle().take(times).map(connect).collect();
    cluster.must(cluster.lab.inside(CLIENT, all))
}

/// Connections that have had one response.
fn open(cluster: &Cluster, times: usize) -> Vec<TcpStream> {
    let mut streams: Vec<_> = connect(cluster, SERVED, times).into_iter().flatten().collect();
    assert_eq!(streams.len(), times);
    for stream in &mut streams {
        cluster.must(http::get_on(stream, "/", TIMEOUT, true));
    }
    streams
}

fn reset(streams: Vec<TcpStream>) {
    for stream in streams {
        setsockopt(&stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 }).unwrap();
    }
}

fn refuse(cluster: &Cluster, times: usize) {
    for outcome in connect(cluster, REFUSING, times) {
        assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    }
}

/// Each series, summed over the nodes.
fn series(cluster: &Cluster) -> Result<BTreeMap<String, f64>> {
    let mut sums = BTreeMap::new();
    for host in cluster.lab.nodes() {
        let text = cluster.lab.shoal(&host, &["metrics"])?;
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (name, value) = line.rsplit_once(' ').context("a series has a value")?;
            *sums.entry(name.to_owned()).or_default() += value.parse::<f64>()?;
        }
    }
    Ok(sums)
}

/// Waits for exactly these accepted, refused, reset and open connections.
fn counts(cluster: &Cluster, wanted: [u32; 4]) {
    let names = [
        r#"shoal_service_connections_total{service="web",result="accepted"}"#,
        r#"shoal_service_connections_total{service="web",result="refused"}"#,
        r#"shoal_service_resets_total{service="web",by="client"}"#,
        r#"shoal_service_open_connections{service="web"}"#,
    ];
    cluster.wait(&format!("the counts {wanted:?}"), 30, || {
        let series = series(cluster)?;
        let counted = names.map(|name| series.get(name).copied());
        ensure!(counted == wanted.map(|it| Some(f64::from(it))), "{counted:?}");
        Ok(())
    });
}

#[test]
fn connections_are_counted_exactly_across_a_daemon_restart_and_the_end_of_a_task() {
    needs_root!();
    let cluster = &with_web();
    drop(open(cluster, 40));
    refuse(cluster, 13);
    reset(open(cluster, 7));
    let held = open(cluster, 9);
    counts(cluster, [56, 13, 7, 9]);

    // The kernel goes on counting without a daemon.
    ["n1", "n2"].into_iter().for_each(|host| cluster.must(cluster.lab.kill(host)));
    drop(open(cluster, 20));
    refuse(cluster, 5);
    reset(held);
    ["n1", "n2"].into_iter().for_each(|host| cluster.must(cluster.lab.start(host)));
    counts(cluster, [76, 18, 16, 0]);

    cluster.wait("the leader", 30, || cluster.leader("n1"));
    cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    drop(open(cluster, 4));
    counts(cluster, [80, 18, 16, 0]);
    let series = cluster.must(series(cluster));
    for name in ["handshake_seconds_count", "cpu_seconds_total", "memory_bytes", "segments_total"] {
        assert!(series[&format!("shoal_service_{name}{{service=\"web\"}}")] > 0.0, "{name}");
    }
}

#[test]
fn flows_shows_the_connections_of_all_nodes_that_pass_its_filters() {
    needs_root!();
    let cluster = &with_web();
    let flows = |filter: &[&str]| {
        let mut shoal = cluster.lab.command("n1", "shoal");
        shoal.args(["flows", "--format", "json"]).args(filter);
        let flows = cluster.must(cluster.lab.background("n1", &mut shoal));
        cluster.must(flows.line_with("Watching 2 of 2 ready nodes"));
        move || serde_json::from_str::<Value>(&cluster.must(flows.line_with("{"))).unwrap()
    };
    drop(open(cluster, 4));
    let client = CLIENT_ADDR.to_string();
    let (failed, by_ipv4) =
        (flows(&["--failed"]), flows(&["--service", "web", "--client", &client]));
    let held = open(cluster, 40);
    let accepted: Vec<Value> = (0..20).map(|_| by_ipv4()).collect();
    for stream in held.iter().filter(|stream| stream.local_addr().unwrap().is_ipv4()) {
        let (from, to) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        let ingress = if to.ip() == cluster.lab.addr("n1") { "n1" } else { "n2" };
        let is_it = |it: &&Value| it["Client"] == *from.to_string() && it["IngressNode"] == ingress;
        let event = accepted.iter().find(is_it).unwrap_or_else(|| panic!("{from}: {accepted:?}"));
        assert_eq!([&event["Event"], &event["Destination"]], ["accepted", &to.to_string()]);
    }
    assert!(["n1", "n2"].iter().all(|node| accepted.iter().any(|it| it["Node"] == *node)));
    refuse(cluster, 1);
    assert_eq!(failed()["Event"], "refused");
    reset(held);
    assert_eq!(failed()["Event"], "client-reset");
}

#[test]
fn top_shows_the_rate_of_a_service_and_each_tasks_share() {
    needs_root!();
    let cluster = &with_web();
    let asker = Asker::start(&cluster.lab, &cluster.lab.nodes(), SERVED, Duration::from_millis(50));
    let rates = |list: &str| -> Result<Vec<f64>> {
        let rows = cluster.lab.shoal_json("n1", &["top", list, "--format", "json"])?;
        Ok(rows.iter().filter_map(|row| row["Usage"]["Rate"].as_f64()).collect())
    };
    cluster.wait("40 connections a second", 60, || {
        let (services, tasks) = (rates("services")?, rates("tasks")?);
        ensure!(matches!(services[..], [34.0..46.0]), "{services:?}");
        ensure!(matches!(tasks[..], [10.0..30.0, 10.0..30.0]), "{tasks:?}");
        Ok(())
    });
    cluster.must(asker.stop());
}
