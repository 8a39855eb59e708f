//! The conditions of a measurement: how nodes forward, and whether their CPUs have other work.

use std::time::Duration;

use shoal_api::{Node, NodeProgress, OverviewRequest, Page};

use crate::client::Client;

/// Share of a host's CPU time from which other work distorts the figures.
const BUSY: f64 = 0.25;
/// For how long this host's CPUs are watched.
const SAMPLE: Duration = Duration::from_millis(500);

/// How a path's nodes forward, as they have reported it.
#[derive(Default)]
pub struct Datapath {
    /// The form between the two nodes; `UP/DOWN` if the directions differ.
    pub form: Option<String>,
    /// XDP mode of the node that the client connects to.
    pub xdp: Option<String>,
}

impl Datapath {
    /// Of the path to `server`, through `ingress` if there is one.
    pub fn of(kernels: &[NodeProgress], server: &Node, ingress: Option<&Node>) -> Self {
        let kernel = |node: &Node| kernels.iter().find(|it| it.node_id == node.id)?.kernel.as_ref();
        let form = |from: &Node, to: &Node| {
            let state = kernel(from).and_then(|it| it.bypass.as_ref()?.state_of(to.number));
            state.map_or("unknown", shoal_api::BypassState::form)
        };
        let form = ingress.map(|ingress| match (form(ingress, server), form(server, ingress)) {
            (up, down) if up == down => up.to_owned(),
            (up, down) => format!("{up}/{down}"),
        });
        let xdp = kernel(ingress.unwrap_or(server)).and_then(|kernel| kernel.setting("xdp"));
        Self { form, xdp: xdp.map(str::to_owned) }
    }
}

/// Checks this host and the other nodes that take part. Call it before the load starts.
pub async fn warn_if_busy(client: &Client, others: &[&Node]) {
    let stat = || std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let before = stat();
    tokio::time::sleep(SAMPLE).await;
    warn("this host", busy_share(&before, &stat()));
    for node in others {
        warn(&format!("node {}", node.hostname()), reported_share(client, node).await);
    }
}

fn warn(host: &str, share: Option<f64>) {
    if let Some(percent) = share.filter(|it| *it >= BUSY).map(|it| 100.0 * it.min(1.0)) {
        eprintln!(
            "WARNING: {host} is busy: {percent:.0}% of its CPU time was in use before the run. \
             Expect lower results and higher variance."
        );
    }
}

/// From the node's last sample.
async fn reported_share(client: &Client, node: &Node) -> Option<f64> {
    let nodes = Some(Page { limit: 1, ..Page::default() });
    let request = OverviewRequest { node_id: node.id.clone(), nodes, ..OverviewRequest::default() };
    let node = client.overview(request).await.ok()?.nodes.pop().filter(|it| it.nano_cpus != 0)?;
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
