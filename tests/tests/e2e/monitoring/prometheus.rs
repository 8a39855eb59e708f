//! Prometheus with the configuration, the alert rules and the queries of `examples/monitoring`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::asker::Asker;
use shoal_tests::lab::background::Background;
use shoal_tests::{needs_root, root};

const TOKEN: &str = "a-token-of-this-test-alone";

fn example(file: &str) -> String {
    fs::read_to_string(root().join("examples/monitoring").join(file)).unwrap()
}

/// Three managers and a worker that serve metrics, and Prometheus in the network of `n1`.
fn monitored(cluster: &mut Cluster) -> Result<Background> {
    let dir = cluster.lab.dir().display().to_string();
    let token = format!("{dir}/token");
    fs::write(&token, TOKEN)?;
    cluster.lab.set("SHOAL_METRICS_ADDR", "0.0.0.0:9377");
    cluster.must(cluster.lab.open_port(9377));
    cluster.lab.set("SHOAL_METRICS_TOKEN_FILE", &token);
    cluster.lab.set("SHOAL_FLOWS_MAX", "4096");
    cluster.lab.form_with(3, 1)?;
    let config = example("prometheus.yml").replace("/run/secrets/metrics-token", &token);
    fs::write(format!("{dir}/prometheus.yml"), config)?;
    fs::write(format!("{dir}/alerts.yml"), example("alerts.yml"))?;
    cluster.lab.run("n1", &["promtool", "check", "config", &format!("{dir}/prometheus.yml")])?;
    let mut prometheus = Command::new("prometheus");
    prometheus.args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]);
    prometheus.arg("--web.listen-address=127.0.0.1:9090").current_dir(dir);
    cluster.lab.background("n1", &mut prometheus)
}

fn query(cluster: &Cluster, query: &str) -> Result<Vec<Value>> {
    let (query, url) = (format!("query={query}"), "http://127.0.0.1:9090/api/v1/query");
    let curl = ["curl", "-sS", "--noproxy", "*", "--data-urlencode", &query, url];
    let response: Value = serde_json::from_str(&cluster.lab.run("n1", &curl)?)?;
    response["data"]["result"].as_array().cloned().with_context(|| format!("{query}: {response}"))
}

/// Waits until exactly these labels are on the series of a query.
fn finds(cluster: &Cluster, series: &str, label: &str, wanted: &[&str]) {
    cluster.wait(series, 180, || {
        let series = query(cluster, series)?;
        let found: BTreeSet<_> =
            series.iter().filter_map(|it| it["metric"][label].as_str()).collect();
        ensure!(found.iter().eq(wanted), "{found:?}");
        Ok(())
    });
}

fn fires(cluster: &Cluster, alert: &str, label: &str, wanted: &[&str]) {
    finds(cluster, &format!("ALERTS{{alertstate='firing',alertname='{alert}'}}"), label, wanted);
}

/// Only a client with the token is served, and promtool has no objection.
fn check_metrics(cluster: &Cluster, host: &str) -> Result<()> {
    let url = format!("http://{}:9377/metrics", cluster.lab.addr(host));
    let curl = format!("curl -sS --noproxy '*' {url}");
    let status = cluster.lab.sh(CLIENT, &format!("{curl} -o /dev/null -w '%{{http_code}}'"))?;
    ensure!(status == "401", "{status} without a token");
    let scrape = format!(
        "{curl} -f -H 'Authorization: Bearer {TOKEN}' -o '{}/scrape'",
        cluster.lab.dir().display()
    );
    let check = format!("promtool check metrics <'{}/scrape'", cluster.lab.dir().display());
    cluster.lab.sh(CLIENT, &format!("{scrape} && {check}")).map(drop)
}

/// Every panel of the Grafana dashboard has data.
fn check_panels(cluster: &Cluster) -> Result<()> {
    let dashboard: Value = serde_json::from_str(&example("dashboard.json"))?;
    let panels = dashboard["panels"].as_array().context("it has panels")?;
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array()).flatten() {
        let variables =
            [("$job", "shoal"), ("$service", ".*"), ("$node", ".*"), ("$__rate_interval", "5m")];
        let written = target["expr"].as_str().context("a query")?.to_owned();
        let expr = variables.iter().fold(written, |expr, (name, value)| expr.replace(name, value));
        ensure!(!query(cluster, &expr)?.is_empty(), "no data for {expr}");
    }
    Ok(())
}

/// Keeps more UDP flows alive than the flow table of the task's node holds.
fn fill_flows(to: SocketAddr, stop: &AtomicBool) {
    for port in (20_000..28_000).cycle().take_while(|_| !stop.load(Relaxed)) {
        let socket = UdpSocket::bind(("0.0.0.0", port)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(2))).unwrap();
        // The second datagram makes it a conversation.
        for _ in 0..2 {
            socket.send_to(b"?", to).unwrap();
            let _ = socket.recv(&mut [0; 512]);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn prometheus_finds_all_nodes_and_each_fault_raises_its_alert() {
    needs_root!();
    let mut cluster = Cluster::hosts("pr", 4);
    let prometheus = monitored(&mut cluster);
    let (cluster, _prometheus) = (&cluster, cluster.must(prometheus));
    let on_n2 = ["--constraint", "node.hostname==n2", "-p", "8080:80", "-p", "8080:80/udp"];
    cluster.responders("web", &on_n2);
    cluster.shells("worker", &["--constraint", "node.hostname==n3"]);
    let asker = Asker::start(&cluster.lab, &["n1".into()], 8080, Duration::from_millis(100));
    finds(cluster, "up == 1", "node", &["n1", "n2", "n3", "n4"]);
    cluster.lab.nodes().iter().for_each(|host| cluster.must(check_metrics(cluster, host)));
    cluster.wait("no alert to be pending", 60, || {
        let alerts = query(cluster, "ALERTS")?;
        ensure!(alerts.is_empty(), "{alerts:?}");
        Ok(())
    });

    cluster.must(cluster.lab.cut("n4").and_then(|()| cluster.lab.kill_host("n4")));
    cluster.shoal(&["service", "update", "-d", "--update-monitor=30s", "--args=false", "worker"]);
    let (to, stop) = (SocketAddr::new(cluster.lab.addr("n1").into(), 8080), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.must(cluster.lab.inside(CLIENT, || fill_flows(to, &stop))));
        let alerts = scope.spawn(|| {
            fires(cluster, "ShoalNodeUnreachable", "node", &["n4"]);
            fires(cluster, "ShoalNodeDown", "job", &["shoal"]);
            fires(cluster, "ShoalUpdateFailed", "service", &["worker"]);
            fires(cluster, "ShoalMapAlmostFull", "node", &["n2"]);
        });
        let raised = alerts.join();
        stop.store(true, Relaxed);
        raised.expect("all alerts fire");
    });
    cluster.must(asker.stop());
    cluster.wait("all panels to have data", 30, || check_panels(cluster));

    fires(cluster, "ShoalNoLeader", "job", &[]);
    ["n2", "n3"].into_iter().for_each(|host| cluster.must(cluster.lab.kill(host)));
    fires(cluster, "ShoalNoLeader", "job", &["shoal"]);
}
