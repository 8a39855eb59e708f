//! Node registration: stores what nodes report about themselves, in a new session and in
//! heartbeats.

use std::net::IpAddr;

use shoal_api::encryption::is_public;
use shoal_api::{Node, NodeState, NodeStatus, Obstacle, SessionRequest};

use crate::draft::Draft;
use crate::nodes::data_path;

/// Stores what a new session says about its node. The node is `READY` then.
pub(crate) fn register(draft: &mut Draft<'_>, request: &SessionRequest) {
    let Some(node) = draft.node(&request.node_id) else { return };
    let mut node = Node::clone(node);
    if request.description.is_some() {
        node.description.clone_from(&request.description);
    }
    if !request.data_path_addr.is_empty() {
        node.data_path_addr.clone_from(&request.data_path_addr);
    }
    // Managers change their own addresses by another request.
    if !request.addr.is_empty() && !node.is_manager() {
        node.addr.clone_from(&request.addr);
    }
    // The status shows the address that the session came from, even if the managers keep another
    // one.
    let addr = if request.addr.is_empty() { &node.addr } else { &request.addr };
    let host = addr.rsplit_once(':').map_or("", |(host, _)| host);
    let addr = host.trim_matches(['[', ']']).to_owned();
    // A private source says nothing: this leader may be behind the same NAT.
    if let Some(source) = request.source_addr.parse().ok().filter(|source| is_public(*source)) {
        let is_hidden = |own: IpAddr| !is_public(own) && own.is_ipv4() == source.is_ipv4();
        let is_translated =
            addr.parse() != Ok(source) && node.data_path_addr.parse().is_ok_and(is_hidden);
        node.nat_addr = if is_translated { source.to_string() } else { String::new() };
    }
    let returned_at = if node.silent_since().is_some() { draft.now() } else { node.returned_at() };
    node.status = Some(NodeStatus {
        state: NodeState::Ready.into(),
        returned_at_ns: returned_at.nanos(),
        addr,
        obstacle: request.obstacle,
        members_unchecked: request.members_unchecked,
        xdp_nics: node.xdp_nics().to_vec(),
        ..NodeStatus::default()
    });
    data_path::take(draft, &node);
    draft.put(node);
}

/// Stores what keeps a node from running new tasks, if that has changed.
pub(crate) fn meets(draft: &mut Draft<'_>, node_id: &str, obstacle: Obstacle) {
    let Some(node) = draft.node(node_id) else { return };
    if node.obstacle() != obstacle {
        let mut node = Node::clone(node);
        node.status.get_or_insert_default().set_obstacle(obstacle);
        draft.put(node);
    }
}

/// Stores on which of a node's NICs XDP runs, if that has changed.
pub(crate) fn runs_xdp(draft: &mut Draft<'_>, node_id: &str, nics: Vec<String>) {
    if let Some(node) = draft.node(node_id).filter(|node| node.xdp_nics() != nics) {
        let mut node = Node::clone(node);
        node.status.get_or_insert_default().xdp_nics = nics;
        draft.put(node);
    }
}

/// Stores whether a node has an IPv6 address for published ports, if that has changed.
pub(crate) fn serves_ipv6(draft: &mut Draft<'_>, node_id: &str, serves_ipv6: bool) {
    if let Some(node) = draft.node(node_id).filter(|node| node.serves_ipv6 != serves_ipv6) {
        draft.put(Node { serves_ipv6, ..Node::clone(node) });
    }
}

/// Stores that a node has reported which of its members still run.
pub(crate) fn has_checked_members(draft: &mut Draft<'_>, node_id: &str) {
    if let Some(node) = draft.node(node_id).filter(|node| node.has_unchecked_members()) {
        let mut node = Node::clone(node);
        node.status.get_or_insert_default().members_unchecked = false;
        draft.put(node);
    }
}

/// Stores which root issued the certificate that a node uses, if that has changed.
pub(crate) fn holds(draft: &mut Draft<'_>, node_id: &str, digest: &str) {
    if digest.is_empty() {
        return;
    }
    let Some(node) = draft.node(node_id) else { return };
    if node.certificate.as_ref().is_none_or(|given| given.held_digest == digest) {
        return;
    }
    let root = draft.cluster().and_then(|cluster| cluster.root_ca.as_ref());
    if root.is_some_and(|root| root.trusted_digests().iter().any(|trusted| trusted == digest)) {
        let mut node = Node::clone(node);
        digest.clone_into(&mut node.certificate.get_or_insert_default().held_digest);
        draft.put(node);
    }
}
