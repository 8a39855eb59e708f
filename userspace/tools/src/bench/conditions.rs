//! The conditions of a measurement: how nodes forward, and whether their CPUs have other work.

use std::time::Duration;

use shoal_api::{KernelReport, Node, escape};
use shoal_client::Client;

use super::cpu;

/// Share of a host's CPU time from which other work distorts the figures.
const BUSY: f64 = 0.25;
/// For how long this host's CPUs are watched.
const SAMPLE: Duration = Duration::from_millis(500);

/// A node with its last report.
pub type Reported<'n> = (&'n Node, &'n KernelReport);

/// How a path's nodes forward, as they have reported it.
#[derive(Default)]
pub struct Datapath {
    /// The form between the two nodes; `UP/DOWN` if the directions differ.
    pub form: Option<String>,
    /// XDP mode of the node that the client connects to.
    pub xdp: Option<String>,
}

impl Datapath {
    /// Of the path that enters the cluster at one node, and is forwarded to `server` if it is set.
    pub fn of(entry: Reported<'_>, server: Option<Reported<'_>>) -> Self {
        let form = |(_, from): Reported<'_>, (to, _): Reported<'_>| {
            let state = from.bypass.as_ref().and_then(|it| it.state_of(to.number));
            state.map_or("unknown", shoal_api::BypassState::form)
        };
        let form = server.map(|server| match (form(entry, server), form(server, entry)) {
            (up, down) if up == down => up.to_owned(),
            (up, down) => format!("{up}/{down}"),
        });
        Self {
            form,
            xdp: entry.1.dataplane_status().map(|it| it.xdp).filter(|xdp| !xdp.is_empty()),
        }
    }
}

/// Checks this host and the other nodes that take part. Call it before the load starts.
///
/// Returns whether any of them is busy.
pub async fn warn_if_busy(client: &Client, others: &[&Node]) -> bool {
    let stat = || std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let before = stat();
    tokio::time::sleep(SAMPLE).await;
    let mut is_busy = warn("this host", busy_share(&before, &stat()));
    for node in others {
        let name = format!("node {}", escape::terminal(node.hostname()));
        is_busy |= warn(&name, reported_share(client, node).await);
    }
    is_busy
}

fn warn(host: &str, share: Option<f64>) -> bool {
    let percent = share.filter(|it| *it >= BUSY).map(|it| 100.0 * it.min(1.0));
    if let Some(percent) = percent {
        eprintln!(
            "WARNING: {host} is busy: {percent:.0}% of its CPU time was in use before the run. \
             Expect lower results and higher variance."
        );
    }
    percent.is_some()
}

/// From the node's last sample.
async fn reported_share(client: &Client, node: &Node) -> Option<f64> {
    let node = cpu::overview(client, &node.id).await.filter(|it| it.nano_cpus != 0)?;
    Some(node.host?.cpu * 1e9 / node.nano_cpus as f64)
}

/// Between two readings of `/proc/stat`. Steal time counts as busy.
fn busy_share(before: &str, after: &str) -> Option<f64> {
    let read = |stat: &str| {
        // The guests' times follow, and are part of the first two.
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = fields.map_while(|it| it.parse().ok()).collect();
        Some((ticks.get(3)? + ticks.get(4)?, ticks.iter().sum::<f64>()))
    };
    let ((idle_before, all_before), (idle, all)) = (read(before)?, read(after)?);
    (all > all_before).then(|| 1.0 - (idle - idle_before) / (all - all_before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_busy_and_waiting_for_a_disk_is_not() {
        let before = "cpu  10 0 0 10 0 0 0 0 0 0";
        assert_eq!(busy_share(before, "cpu  40 0 0 50 10 0 0 20 30 0"), Some(0.5));
        assert_eq!([before, ""].map(|after| busy_share(before, after)), [None; 2]);
    }
}
