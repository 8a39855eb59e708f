//! Findings about WireGuard: peers without a handshake, and nodes that hold up a change.

use std::collections::BTreeMap;

use shoal_api::constraint::abridged;
use shoal_api::encryption::is_public;
use shoal_api::{Encryption, EncryptionPhase, Node, NodeProgress, NodeState};

use super::check::Check;
use crate::finding::State;

/// * `findings` - those of each node.
pub(super) fn examine(
    nodes: &[Node],
    progress: &BTreeMap<&str, &NodeProgress>,
    now: &Encryption,
    findings: &mut [Vec<Check>],
) {
    // Of one that is down or has no device, that is said.
    let peers = nodes.iter().filter(|it| it.state() == NodeState::Ready && it.wireguard.is_some());
    let peers: BTreeMap<u32, &Node> = peers.map(|node| (node.number, node)).collect();
    let names = |numbers: &[u32]| {
        let names: Vec<_> =
            numbers.iter().filter_map(|it| Some(peers.get(it)?.hostname())).collect();
        (!names.is_empty()).then(|| abridged(names.into_iter().map(str::to_owned)))
    };
    for (node, findings) in nodes.iter().zip(findings) {
        let Some(progress) = progress.get(node.id.as_str()) else { continue };
        let before = findings.len();
        let report = progress.kernel.as_ref().and_then(|kernel| kernel.encryption.as_ref());
        if let Some(report) = report.filter(|_| peers.contains_key(&node.number)) {
            let standby = now.standby.map(|it| (it, &report.unreached_by_standby));
            for (generation, unreached) in
                [(now.generation, &report.unreached)].into_iter().chain(standby)
            {
                let port = now.port_of(generation);
                findings.extend(names(unreached).map(|names| {
                    let finding = format!(
                        "no WireGuard handshake with {names}: port {port}/udp is blocked between \
                         them, or both are behind NAT"
                    );
                    (State::Closed(port, "udp"), finding)
                }));
            }
            findings.extend(names(&report.narrow).map(|names| {
                let finding = format!(
                    "its full-size encrypted packets are dropped on the path to {names}: lower the \
                     MTU of the nodes' data path interfaces to that of the path"
                );
                (State::Late, finding)
            }));
        }
        let why = &progress.holds_up_encryption;
        if !why.is_empty() && findings.len() == before {
            findings.push((State::Late, format!("it blocks an encryption change: {why}")));
        }
    }
}

/// Whether nodes may differ in their MTUs: tasks use the least, and routers fragment the rest.
pub(super) fn spans_the_internet(nodes: &[Node], now: &Encryption) -> bool {
    let is_out = |node: &Node| node.data_path_addr.parse().is_ok_and(is_public);
    now.phase() == EncryptionPhase::Enforce && nodes.iter().any(is_out)
}

/// What to add about a node that is well.
pub(super) fn note(node: &Node, now: &Encryption) -> Option<String> {
    let note = match now.phase() {
        _ if now.port == 0 => return None,
        _ if !node.has_wireguard() => {
            "lacks WireGuard support, so tasks on encrypted networks are not scheduled on it"
        }
        EncryptionPhase::Send | EncryptionPhase::Enforce => "encrypts all traffic to other nodes",
        EncryptionPhase::Off | EncryptionPhase::Prepare => "encrypts only encrypted networks",
    };
    Some(format!("; {note}"))
}
