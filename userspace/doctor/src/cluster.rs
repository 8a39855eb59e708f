//! Findings about quorum, certificates, nodes, network, addresses, volumes and dropped packets.

use std::time::Duration;

use shoal_api::{Cluster, DropSample, Node, NodeState, Obstacle, VolumeLocation};
use shoal_datapath::Reason;
use shoal_docker_model::document::{Managers, Reachability, Roots};
use shoal_docker_model::human::{ago, ahead};

use crate::finding::{Area, Finding};
use crate::local::change_runtime;
use crate::snapshot::Snapshot;
use crate::{docker_user, floods, network, services};

const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(90 * 24);
/// Drops that cost clients their connections, and that no filter has asked for.
const HARMFUL_DROPS: [Reason; 11] = [
    Reason::TcNoTask,
    Reason::TcNoNode,
    Reason::TaskNoBackend,
    Reason::TaskNoPort,
    Reason::TaskNoRoute,
    Reason::FlowLost,
    Reason::ExternalNoPort,
    Reason::ExternalNoRoute,
    Reason::WireguardMissing,
    Reason::MeshNotEncrypted,
    Reason::IpsecCleartext,
];

/// Returns all findings about the cluster, its nodes and its services.
pub fn examine(state: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::from_iter(quorum(state));
    let nodes = state.listed.nodes.iter();
    findings.extend(nodes.filter_map(|it| certificate(&state.cluster, it, state.now_ns)));
    findings.extend(network::findings(state).into_iter().map(|it| classify(state, it)));
    findings.extend(state.copies.iter().filter_map(|it| volume(state, it, &state.copies)));
    findings.extend(state.progress.iter().filter_map(|it| floods::old_kernel(state, it)));
    findings.extend(docker_user::findings(state));
    findings.extend(state.overview.drops.iter().filter_map(drops));
    findings.extend(state.services.iter().flat_map(|it| services::examine(state, it)));
    findings
}

fn quorum(state: &Snapshot) -> Option<Finding> {
    let (managers, nodes) = (Managers::of(&state.listed), &state.listed.nodes);
    let seen = Vec::from_iter(nodes.iter().filter_map(|it| managers.reachability(it)));
    let (all, up) =
        (seen.len(), seen.iter().filter(|it| **it != Reachability::Unreachable).count());
    (all > 1 && up <= all / 2 + 1).then(|| {
        let message =
            format!("{up} of {all} managers are reachable: one more failure loses the quorum");
        Area::Quorum
            .warning("", message)
            .fix("Keep three or five managers running; `shoal node promote` adds one.")
    })
}

fn certificate(cluster: &Cluster, node: &Node, now_ns: u64) -> Option<Finding> {
    let (name, expiry) = (node.hostname(), node.certificate.as_ref()?.not_after_ns);
    let lifetime = cluster.spec.as_ref().and_then(|it| it.ca.as_ref()?.node_cert_expiry_ns);
    // A longer lifetime may have been set after it was issued.
    let margin =
        lifetime.map_or(CERTIFICATE_LIFETIME, Duration::from_nanos).min(CERTIFICATE_LIFETIME) / 10;
    let finding = match expiry.checked_sub(now_ns).map(Duration::from_nanos) {
        _ if expiry == 0 => return None,
        None => Area::Certificate.error(name, format!("it expired {}", ago(expiry, now_ns))),
        Some(left) if left < margin => {
            Area::Certificate.warning(name, format!("it expires {}", ahead(expiry, now_ns)))
        }
        _ if Roots::of(cluster).is_current(node)? => return None,
        _ => Area::Certificate.warning(name, "the root CA rotation waits for this node"),
    };
    Some(finding.fix("Check that the node's daemon runs and reaches the managers, and its clock."))
}

/// Attributes a network finding to the node itself if that is down or unschedulable.
fn classify(state: &Snapshot, finding: Finding) -> Finding {
    let Some(node) = finding.node.as_deref().and_then(|(id, _)| state.node(id)) else {
        return finding;
    };
    let id = &node.id;
    let remedy = match (node.state(), node.obstacle()) {
        (NodeState::Ready, Obstacle::None) => return finding,
        (NodeState::Ready, Obstacle::NoRuntime) => {
            format!(
                "Start its Docker Engine: a node keeps its runtime. {}",
                change_runtime("docker")
            )
        }
        (NodeState::Ready, _) => String::new(),
        _ if has_rejoined(&state.listed.nodes, node) => format!(
            "The host has joined again. Move this entry's volumes first, then run `shoal node rm \
             {id}`."
        ),
        _ => format!(
            "Check the host and `systemctl status shoal` there. If it is gone: `shoal node rm \
             {id}`."
        ),
    };
    Finding { area: Area::Node, remedy, ..finding }
}

fn volume(state: &Snapshot, copy: &VolumeLocation, all: &[VolumeLocation]) -> Option<Finding> {
    let is_used = |name: &&String| state.services.iter().any(|it| it.name() == *name);
    let service =
        copy.bindings.iter().map(|it| &it.service).find(is_used).filter(|_| !copy.remote)?;
    let (name, node) = (&copy.name, state.node(&copy.node_id));
    let hostname = |id: &str| state.node(id).map_or(id, Node::hostname).to_owned();
    let host = hostname(&copy.node_id);
    let [problem, mut remedy] = match copy.fault(node.is_some(), all.iter()) {
        Some(fault) => fault.describe(copy, hostname),
        None if node?.state() == NodeState::Down => [
            format!("is on node {host}, which is down"),
            format!(
                "recover the node, or start without the data with `shoal volume abandon {name}`"
            ),
        ],
        None if copy.moving.is_some() => {
            return Some(Area::Volume.warning(name, format!("it is being moved from {host}")));
        }
        None => return None,
    };
    // Only a node that has had this very copy can know its stamp.
    let has_it = |it: &&VolumeLocation| {
        it.name == *name && it.id != copy.id && it.found.is_some() && it.found == copy.stamp
    };
    if let Some(VolumeLocation { node_id, .. }) = all.iter().find(has_it) {
        remedy = format!(
            "node {} has the same copy, so continue there with `shoal volume move --use-existing \
             {name} {node_id}`",
            hostname(node_id)
        );
    }
    let message = format!("it {problem}, and service {service} needs its data");
    Some(Area::Volume.error(name, message).fix(format!("To resolve this, {remedy}.")))
}

/// Whether a ready node has the hostname and the address of one that is down. Any worker can report
/// any hostname, but one with a false address receives no traffic.
fn has_rejoined(nodes: &[Node], old: &Node) -> bool {
    let is_same_host =
        |it: &Node| it.hostname() == old.hostname() && it.data_path_addr == old.data_path_addr;
    old.state() == NodeState::Down
        && nodes.iter().any(|it| it.state() == NodeState::Ready && is_same_host(it))
}

fn drops(sample: &DropSample) -> Option<Finding> {
    let reason =
        HARMFUL_DROPS.iter().find(|it| it.name() == sample.reason && sample.packets >= 1.0)?;
    let message = format!(
        "{:.0} packets per second are dropped. {}",
        sample.packets,
        reason.meaning().trim()
    );
    Some(
        Area::Traffic
            .warning(&sample.reason, message)
            .fix("`shoal trace` on a node shows the packets."),
    )
}

#[cfg(test)]
mod tests {
    use shoal_api::{NodeDescription, NodeStatus};

    use super::*;

    fn node(hostname: &str, addr: &str, state: NodeState) -> Node {
        Node {
            description: Some(NodeDescription { hostname: hostname.into(), ..<_>::default() }),
            data_path_addr: addr.into(),
            status: Some(NodeStatus { state: state.into(), ..NodeStatus::default() }),
            ..Node::default()
        }
    }

    #[test]
    fn a_hostname_alone_does_not_make_a_node_the_successor_of_a_dead_one() {
        let dead = node("db", "192.0.2.1", NodeState::Down);
        let succeeds = |hostname, addr| {
            has_rejoined(&[dead.clone(), node(hostname, addr, NodeState::Ready)], &dead)
        };
        assert!(succeeds("db", "192.0.2.1"));
        assert!(!succeeds("db", "192.0.2.9"));
        assert!(!succeeds("web", "192.0.2.1"));
    }
}
