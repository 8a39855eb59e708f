//! Kernel status of each node, as its agent last reported it.
//!
//! Nothing is decided by it, so neither the control plane nor the store knows of it: a new leader
//! hears it anew with each node's first heartbeat.

use std::collections::BTreeMap;

use prost::Message as _;
use shoal_api::escape::terminal;
use shoal_api::xdp::NICS_MAX;
use shoal_api::{KernelReport, NodeProgress};

/// Bytes of one report: some words of the data plane, ten sentences, and the floating IPs.
const REPORT_BYTES: usize = 32 << 10;

/// What each node said last.
#[derive(Debug, Default)]
pub struct Kernels(BTreeMap<String, KernelReport>);

impl Kernels {
    /// A node said how its kernel is. Passed over where it says more than anybody needs to.
    pub fn heard(&mut self, node_id: &str, mut report: KernelReport) {
        if report.encoded_len() <= REPORT_BYTES {
            report.bypass.take_if(|bypass| !bypass.is_within_limits());
            report.nics.truncate(NICS_MAX);
            report.xdp_percent.take_if(|percent| *percent > 100);
            let KernelReport {
                dataplane,
                dataplane_pairs,
                troubles,
                warnings,
                silent_nodes,
                narrow_nodes,
                lost_nodes,
                floating,
                nics,
                kernel_release,
                docker_user_rules,
                ..
            } = &mut report;
            let lists = [
                dataplane_pairs,
                troubles,
                warnings,
                silent_nodes,
                narrow_nodes,
                lost_nodes,
                docker_user_rules,
            ];
            let floating =
                floating.iter_mut().flat_map(|it| [&mut it.ip, &mut it.mac, &mut it.interface]);
            let nics = nics
                .iter_mut()
                .flat_map(|it| [&mut it.name, &mut it.driver, &mut it.bond, &mut it.reason]);
            let status = dataplane.iter_mut().flat_map(|it| {
                let modes = [&mut it.xdp, &mut it.xdp_setting, &mut it.replies];
                it.uplinks.iter_mut().chain(modes).chain([&mut it.vxlan_device, &mut it.not_served])
            });
            let nested = floating.chain(nics).chain(status);
            for text in lists.into_iter().flatten().chain(nested).chain([kernel_release]) {
                *text = terminal(text).into_owned();
            }
            self.0.insert(node_id.to_owned(), report);
        }
    }

    /// Adds it to what is known of the nodes, and forgets the nodes that are there no more.
    pub fn join(&mut self, mut nodes: Vec<NodeProgress>) -> Vec<NodeProgress> {
        let mut known = std::mem::take(&mut self.0);
        for node in &mut nodes {
            if let Some((node_id, report)) = known.remove_entry(&node.node_id) {
                node.kernel = Some(report.clone());
                self.0.insert(node_id, report);
            }
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_word_of_each_node_that_is_there_is_kept() {
        let report = |repairs| KernelReport { repairs, ..KernelReport::default() };
        let mut kernels = Kernels::default();
        kernels.heard("a", report(1));
        kernels.heard("a", report(2));
        kernels.heard("gone", report(3));
        let endless = vec!["x".repeat(REPORT_BYTES)];
        kernels.heard("a", KernelReport { troubles: endless, ..KernelReport::default() });
        let nodes = ["a", "b"].map(|id| NodeProgress { node_id: id.into(), ..<_>::default() });
        let nodes = kernels.join(nodes.into());
        assert_eq!((nodes[0].kernel.clone(), nodes[1].kernel.clone()), (Some(report(2)), None));
        assert_eq!(kernels.0.len(), 1);
        kernels.heard("a", KernelReport { troubles: vec!["\u{1b}".into()], ..report(4) });
        assert_eq!(kernels.0["a"].troubles, [r"\u{1b}"]);
        let status = shoal_api::DataplaneStatus { not_served: "\u{1b}".into(), ..<_>::default() };
        kernels.heard("a", KernelReport { dataplane: Some(status), ..report(4) });
        assert_eq!(kernels.0["a"].dataplane_status().unwrap().not_served, r"\u{1b}");
        let nic = shoal_api::NicReport { reason: "\u{1b}".into(), ..<_>::default() };
        kernels
            .heard("a", KernelReport { nics: vec![nic; 99], xdp_percent: Some(101), ..report(5) });
        let KernelReport { nics, xdp_percent, .. } = &kernels.0["a"];
        assert_eq!((nics.len(), &*nics[0].reason, *xdp_percent), (NICS_MAX, r"\u{1b}", None));
    }
}
