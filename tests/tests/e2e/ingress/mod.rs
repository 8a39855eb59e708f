//! How clients come in: ports on one address, floating IPs, BGP, deny lists and rate limits;
//! and how they are shared among tasks.

mod access;
mod affinity;
mod balancing;
mod bgp;
mod bound;
mod canary;
mod external;
mod floating;
mod floods;
mod least_connections;
mod limits;
mod listeners;
mod screening;
mod search;

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::http::{self, Answer};

use crate::crowd::Crowd;

/// Runs `shoal` on `n1` with the words of a line.
fn shoal(cluster: &Cluster, line: &str) -> String {
    cluster.shoal(&line.split_whitespace().collect::<Vec<_>>())
}

/// The error of a line that must fail.
fn refused(cluster: &Cluster, line: &str) -> String {
    let outcome = cluster.lab.shoal("n1", &line.split_whitespace().collect::<Vec<_>>());
    format!("{:#}", outcome.expect_err(line))
}

/// The service that responds to a host at an address.
fn service_at(cluster: &Cluster, from: &str, ip: IpAddr, port: u16) -> Result<String> {
    let answer = cluster.lab.inside(from, || http::ask(SocketAddr::new(ip, port), TIMEOUT))??;
    Ok(answer.task.split('.').next().context("the task has no name")?.to_owned())
}

/// The percentage of so many new connections through these hosts whose response passes a test.
/// None may fail.
fn share(
    cluster: &Cluster,
    hosts: &[&str],
    times: usize,
    test: impl Fn(&str, &Answer) -> bool,
) -> f64 {
    let passed = hosts.iter().flat_map(|host| {
        let answers = cluster.ask(host, 8080, times / hosts.len()).into_iter();
        answers.map(|answer| test(host, &cluster.must(answer)))
    });
    100.0 * passed.filter(|passed| *passed).count() as f64 / times as f64
}

/// Waits until each client has had another answer. None may have failed.
fn all_get_an_answer(cluster: &Cluster, crowd: &Crowd) {
    let before = crowd.answers();
    cluster.wait("every client to be answered", 60, || {
        let waiting = crowd.unanswered_since(&before);
        ensure!(waiting == 0, "{waiting} are not");
        Ok(())
    });
    cluster.must(crowd.none_failed());
}

/// Waits until a host's requests get this service, or an error with this text.
fn await_outcome(cluster: &Cluster, from: &str, (ip, port): (IpAddr, u16), wanted: &str) {
    cluster.wait(&format!("{wanted:?} for {from} at {ip} port {port}"), 20, || {
        for _ in 0..3 {
            let outcome =
                service_at(cluster, from, ip, port).unwrap_or_else(|it| format!("{it:#}"));
            ensure!(outcome.contains(wanted), "it gets {outcome:?}");
        }
        Ok(())
    });
}
