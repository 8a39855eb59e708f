//! Notes on the tunnel bypass. None is a fault, since VXLAN carries the traffic.

use std::collections::BTreeMap;

use shoal_api::{BypassGroup, BypassReport, BypassState, Node, NodeProgress, NodeState};

use super::{Finding, State};
use crate::firewall::bypass_advice;

/// Peers that a note names for one state.
const NAMED_MAX: usize = 5;

/// Each node by number, with the reason why it answers no probes, if it has one.
type Peers<'a> = BTreeMap<u32, (&'a Node, Option<&'static str>)>;

/// Adds the peers' forms to the finding of each node without a fault. Returns the firewall rule if
/// nothing else explains a blocked path.
///
/// * `findings` - those of each node.
pub(super) fn annotate(
    nodes: &[Node],
    progress: &[NodeProgress],
    findings: &mut [Vec<Finding>],
) -> Option<String> {
    let reports: BTreeMap<&String, &BypassReport> = progress
        .iter()
        .filter_map(|it| Some((&it.node_id, it.kernel.as_ref()?.bypass.as_ref()?)))
        .collect();
    let peers: Peers<'_> = nodes
        .iter()
        .map(|it| (it.number, (it, obstacle(it, reports.get(&it.id).copied()))))
        .collect();
    let explained = peers.values().filter(|(_, why)| why.is_some()).count();
    let is_filtered = |group: &BypassGroup| {
        let mut named = group.nodes.iter().filter_map(|number| peers.get(number));
        group.state() == BypassState::Blocked
            && (group.count as usize > explained || named.any(|(_, why)| why.is_none()))
    };
    let mut port = None;
    for (node, findings) in nodes.iter().zip(findings) {
        let Some(report) = reports.get(&node.id) else { continue };
        let [(State::Ok | State::Mended, text)] = findings.as_mut_slice() else { continue };
        text.extend(report.groups.iter().map(|group| note(group, &peers)));
        text.extend(report.tagged_percent.zip(report.slow_path_percent).map(|(tagged, slow)| {
            format!("; packets from nodes: {tagged}% tagged, {slow}% by the slow path")
        }));
        if report.groups.iter().any(is_filtered) {
            port = Some(node.data_path_port());
        }
    }
    port.map(bypass_advice)
}

fn obstacle(node: &Node, report: Option<&BypassReport>) -> Option<&'static str> {
    if node.state() != NodeState::Ready {
        return Some("not ready");
    }
    report?.groups.iter().any(|it| it.state() == BypassState::PortInUse).then_some("port in use")
}

fn note(group: &BypassGroup, peers: &Peers<'_>) -> String {
    let state = group.state();
    let named = group.nodes.iter().filter_map(|number| peers.get(number)).take(NAMED_MAX);
    let mut names: Vec<_> = named
        .map(|(node, why)| match why {
            Some(why) if state == BypassState::Blocked => format!("{} [{why}]", node.hostname()),
            _ => node.hostname().to_owned(),
        })
        .collect();
    names.sort();
    let more = match (group.count as usize).saturating_sub(names.len()) {
        _ if names.is_empty() => return String::new(),
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let reason = state.reason().map(|it| format!(" ({it})")).unwrap_or_default();
    format!("; {} to {}{more}{reason}", state.form(), names.join(", "))
}

#[cfg(test)]
mod tests {
    use shoal_api::bypass::Received;

    use super::super::tests::{node, progress};
    use super::*;

    #[test]
    fn a_blocked_bypass_is_no_fault_and_a_peer_that_is_down_needs_no_rule() {
        for (state, why) in [(NodeState::Ready, ""), (NodeState::Down, " [not ready]")] {
            let mut nodes = ["a", "b"].map(|id| node(id, NodeState::Ready));
            nodes[1].number = 2;
            nodes[1].status.as_mut().unwrap().set_state(state);
            let mut told = progress("a", 1500);
            told.kernel.as_mut().unwrap().bypass =
                Some(BypassReport::new([(2, BypassState::Blocked)], Received::default()));
            let mut findings = [vec![(State::Ok, String::new())]];
            assert_eq!(annotate(&nodes, &[told], &mut findings).is_some(), why.is_empty());
            let text = format!("; vxlan to host-b{why} (bypass probes get no response)");
            assert_eq!(findings[0], [(State::Ok, text)]);
        }
    }
}
