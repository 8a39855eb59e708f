//! Hosts, links, daemons and tasks that fail: traffic leaves them at once, and no healthy task is
//! stopped for it.

mod clock;
mod faulty;
mod health;
mod outages;
mod outliers;
mod readiness;
mod scale;
mod shutdown;
mod tasks;
mod traffic;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Ask;
use shoal_tests::lab::tasks::Task;

const PORT: u16 = 8080;

fn hosts(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Creates a service of responders with further flags.
fn create(cluster: &Cluster, name: &str, flags: &[&str]) {
    let (image, binary) = cluster.must(cluster.lab.image());
    let create = ["service", "create", "--quiet", "--name", name, "--update-monitor", "0s"];
    cluster.shoal(&[&create[..], flags, &[&image, &binary, "responder"]].concat());
}

/// A node's state, as a manager sees it.
fn state(cluster: &Cluster, manager: &str, host: &str) -> Result<String> {
    let nodes = cluster.lab.shoal_json(manager, &["node", "ls", "--format", "json"])?;
    let node = nodes.iter().find(|node| node["Hostname"] == host).context("it is not listed")?;
    Ok(node["Status"].as_str().unwrap_or_default().to_owned())
}

fn await_state(cluster: &Cluster, host: &str, wanted: &str) {
    cluster.wait(&format!("{host} to be {wanted}"), 30, || {
        let state = state(cluster, "n1", host)?;
        ensure!(state == wanted, "it is {state}");
        Ok(())
    });
}

/// Starts a daemon, and waits until its agent runs.
fn start(cluster: &Cluster, host: &str) {
    cluster.must(cluster.lab.start(host));
    cluster.must(cluster.lab.shoal(host, &["info"]));
}

fn await_log(cluster: &Cluster, host: &str, text: &str) {
    cluster.wait(&format!("{host} to log {text:?}"), 30, || {
        ensure!(std::fs::read_to_string(cluster.lab.log(host))?.contains(text), "it has not");
        Ok(())
    });
}

/// Waits until requests through a host are all answered, by tasks on just these nodes.
fn await_served_by(cluster: &Cluster, through: &str, nodes: &[&str]) {
    cluster.wait(&format!("{nodes:?} to answer through {through}"), 20, || {
        let mut seen = BTreeSet::new();
        for _ in 0..20 {
            for answer in cluster.ask(through, PORT, 2) {
                seen.insert(answer?.node);
            }
        }
        ensure!(seen.iter().eq(nodes), "{seen:?} answer");
        Ok(())
    });
}

/// Waits until a host refuses connections, instead of leaving them to time out.
fn await_refusal(cluster: &Cluster, host: &str, port: u16) {
    cluster.wait(&format!("{host} to refuse connections"), 20, || {
        for answer in cluster.ask(host, port, 2) {
            let error = format!("{:#}", answer.err().context("it answers")?);
            ensure!(error.contains("refused"), "{error}");
        }
        Ok(())
    });
}

/// Checks for so long that the same tasks run.
fn tasks_stay(cluster: &Cluster, tasks: &[Task], time: Duration) {
    let end = Instant::now() + time;
    cluster.wait("the time to be over", time.as_secs() + 30, || {
        assert_eq!(cluster.lab.tasks(), tasks);
        ensure!(Instant::now() >= end, "it is not");
        Ok(())
    });
}

fn none_failed(asks: &[Ask]) {
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty() && asks.len() > 20, "{failed:?} of {}", asks.len());
}
