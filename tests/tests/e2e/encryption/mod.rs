//! Encryption between nodes, with `wireguard-go`. The kernel's WireGuard is in `machines`.

mod nodes;
mod switching;
mod wire;

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::Value;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;

fn hosts(letter: &str, count: usize) -> Cluster {
    let mut cluster = Cluster::hosts(letter, count);
    cluster.lab.set("SHOAL_WIREGUARD", "userspace");
    cluster
}

fn up(letter: &str, managers: usize, workers: usize) -> Cluster {
    let cluster = hosts(letter, managers + workers);
    cluster.must(cluster.lab.form_with(managers, workers));
    cluster
}

/// What a node's `info` says of encryption.
fn info(cluster: &Cluster, host: &str) -> Result<Value> {
    let info = cluster.lab.shoal_json(host, &["info", "--format", "json"])?;
    Ok(info[0]["Swarm"]["Encryption"].clone())
}

/// Waits until a node has just these peers, in these states.
fn has_peers(cluster: &Cluster, host: &str, expected: &[(&str, &str)]) {
    cluster.wait("the peers' states", 30, || {
        let info = info(cluster, host)?;
        let peers = info["Peers"].as_array().into_iter().flatten();
        let peers: BTreeMap<_, _> =
            peers.filter_map(|it| it["Name"].as_str().zip(it["State"].as_str())).collect();
        ensure!(peers == expected.iter().copied().collect(), "{host}: {info}");
        Ok(())
    });
}

/// The one task of a new service that sleeps on a host.
fn shell(cluster: &Cluster, name: &str, host: &str, flags: &[&str]) -> Task {
    let on = format!("node.hostname=={host}");
    cluster.shells(name, &[&["--constraint", &on], flags].concat()).remove(0)
}

/// Waits until a task's first interface has this MTU.
fn has_mtu(cluster: &Cluster, task: &Task, expected: u32) {
    cluster.wait("the task's MTU", 10, || {
        let link = cluster.lab.run_in(task, &["ip", "link", "show", "eth0"])?;
        ensure!(link.contains(&format!(" mtu {expected} ")), "{link}");
        Ok(())
    });
}
