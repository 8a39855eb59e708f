//! The cluster's members: who joins, who is a manager, who is removed, leaves or moves.
//!
//! The role in a node's spec is what the operator wants. A node is a manager as long as
//! `Node.manager` is set: from its promotion, when it gets a Raft id that no node had before, until
//! Raft's committed membership no longer has it. So a demotion ends in [`member_removed`], and a
//! Raft id is never used twice.
//!
//! Source: `SwarmKit`, manager/controlapi/node.go, manager/state/raft, `CanRemoveMember`.

use std::collections::BTreeSet;

use shoal_api::duration::REMOVED_NODE_KEPT;
use shoal_api::time::Timestamp;
use shoal_api::{
    Cluster, JoinRequest, JoinTokens, Kind, ManagerAddress, ManagerStatus, Node, NodeCertificate,
    NodeRole, NodeSpec, NodeState, NodeStatus, RemoveNodeRequest, RenewWrite, UpdateNodeRequest,
    escape, validate,
};
use subtle::ConstantTimeEq;

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::id::ID_BYTES;
use crate::ipam::allocator;
use crate::nodes::data_path;
use crate::nodes::node_input;
use crate::refusal::Refusal;
use crate::store::{Claim, Store};

/// Node ids of the managers that answer the leader. `None` until they are known: then all count.
pub(crate) type Reachable = Option<BTreeSet<String>>;

/// A node with a valid join token becomes a member, with the token's role. A member that joins
/// again keeps its spec, its role and its number.
pub(crate) fn join(draft: &mut Draft<'_>, request: JoinRequest) -> Result<WriteAnswer, Refusal> {
    let Some(cluster) = draft.cluster() else { return Err(Refusal::NoCluster) };
    let root = cluster.root_ca.as_ref();
    let tokens = root.and_then(|root| root.tokens.as_ref()).ok_or(Refusal::Token)?;
    let role = role_of(tokens, &request.token).ok_or(Refusal::Token)?;
    if cluster.has_removed(&request.node_id) {
        return Err(Refusal::Removed { id: request.node_id });
    }
    admit(draft, node_input::join(request)?, role)
}

/// The role of a join token. Takes the same time for all texts of a token's length, so a token
/// cannot be guessed piece by piece.
fn role_of(tokens: &JoinTokens, presented: &str) -> Option<NodeRole> {
    let fits =
        |token: &str| !token.is_empty() && bool::from(token.as_bytes().ct_eq(presented.as_bytes()));
    let (worker, manager) = (fits(&tokens.worker), fits(&tokens.manager));
    match (worker, manager) {
        (_, true) => Some(NodeRole::Manager),
        (true, false) => Some(NodeRole::Worker),
        (false, false) => None,
    }
}

/// Stores a node that may join.
pub(crate) fn admit(
    draft: &mut Draft<'_>,
    request: JoinRequest,
    role: NodeRole,
) -> Result<WriteAnswer, Refusal> {
    let role = draft.node(&request.node_id).map_or(role, |node| node.role());
    check_join(&request, role)?;
    check_ports(draft, &request, role)?;
    crate::features::check_joining(draft, &request, role)?;
    crate::encryption::check_node(draft, request.description.as_ref())?;
    data_path::check(draft, &request.node_id, &request.data_path_addr)?;
    data_path::check_peers(draft, &request.node_id, &request.data_path_addr)?;
    let mut node = match draft.node(&request.node_id) {
        Some(node) => Node::clone(node),
        None => new_node(draft, &request)?,
    };
    node.spec.get_or_insert_default().set_role(role);
    if role == NodeRole::Manager {
        // A node that was never ready has not started Raft: the answer to its first join was lost.
        // It keeps its Raft id. Any other manager that joins again has lost its Raft log, so Raft
        // must take it for a new member.
        let known = node.manager.as_ref();
        let known =
            known.filter(|_| node.state() == NodeState::Unknown && node.silent_since().is_none());
        let known = known.map(|manager| manager.raft_id);
        let raft_id = known.unwrap_or_else(|| allocator::raft_id(draft));
        node.manager = Some(ManagerStatus { raft_id, addr: request.addr.clone() });
    }
    describe(&mut node, request);
    data_path::take(draft, &node);
    certify(draft, &mut node);
    let id = node.id.clone();
    draft.put(node);
    Ok(WriteAnswer::Joined(id))
}

/// A node that the store does not have yet. It brings no labels: only operators set them, since
/// they decide which nodes run a service and so see its secrets.
pub(crate) fn new_node(draft: &mut Draft<'_>, request: &JoinRequest) -> Result<Node, Refusal> {
    let NodeSpec { name, availability, .. } = request.spec.clone().unwrap_or_default();
    Ok(Node {
        id: request.node_id.clone(),
        number: allocator::number_node(draft)?,
        status: Some(NodeStatus { state: NodeState::Unknown.into(), ..NodeStatus::default() }),
        spec: Some(NodeSpec { name, availability, ..NodeSpec::default() }),
        ..Node::default()
    })
}

/// Stores what a join says about its node.
pub(crate) fn describe(node: &mut Node, request: JoinRequest) {
    if request.description.is_some() {
        node.description = request.description;
    }
    node.data_path_addr = request.data_path_addr;
    node.data_path_port = request.data_path_port;
    node.addr = request.addr;
}

/// Notes that the node is given a certificate now.
fn certify(draft: &Draft<'_>, node: &mut Node) {
    let Some(cluster) = draft.cluster() else { return };
    let role = node.certified_role().into();
    let held = node.certificate.take().map(|certificate| certificate.held_digest);
    node.certificate = Some(NodeCertificate {
        issuer_digest: cluster.issuer_digest().to_owned(),
        role,
        not_after_ns: (draft.now() + cluster.node_cert_expiry()).nanos(),
        held_digest: held.unwrap_or_default(),
    });
}

/// Checks everything in a join that does not depend on other objects.
pub(crate) fn check_join(request: &JoinRequest, role: NodeRole) -> Result<(), Refusal> {
    if request.node_id.is_empty() {
        return Err(Refusal::NoNodeId);
    }
    check_id(&request.node_id)?;
    if let Some(spec) = &request.spec {
        validate::node_spec(spec)?;
    }
    if let Some(description) = &request.description {
        validate::node_description(description)?;
    }
    // A worker needs an address only when it is promoted.
    if role == NodeRole::Manager || !request.addr.is_empty() {
        check_addr(&request.addr)?;
    }
    data_path::parse(&request.data_path_addr).map(drop)
}

/// Checks that an id from outside is not too long for the store's keys.
pub(crate) fn check_id(id: &str) -> Result<(), Refusal> {
    if id.len() <= ID_BYTES {
        Ok(())
    } else {
        Err(Refusal::IdTooLong { length: id.len(), most: ID_BYTES })
    }
}

/// Checks that a joining node's own ports are not published.
pub(crate) fn check_ports(
    store: &Store,
    request: &JoinRequest,
    role: NodeRole,
) -> Result<(), Refusal> {
    let candidate = Node {
        manager: (role == NodeRole::Manager)
            .then(|| ManagerStatus { addr: request.addr.clone(), raft_id: 0 }),
        data_path_port: request.data_path_port,
        ..Node::default()
    };
    let (manager, data_path) = (candidate.manager_port(), candidate.data_path_port());
    allocator::check_own_ports(store, &request.node_id, manager, data_path)
}

/// Checks the address of a gRPC server.
pub(crate) fn check_addr(addr: &str) -> Result<(), Refusal> {
    let is_host = |host: &str| {
        (1..=validate::NAME_BYTES).contains(&host.len()) && !host.contains(escape::is_control)
    };
    // Any number of leading zeros would parse.
    let is_port = |port: &str| port.len() <= 5 && matches!(port.parse::<u16>(), Ok(1..));
    if addr.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && is_port(port)) {
        Ok(())
    } else {
        Err(Refusal::Address { addr: addr.to_owned(), expected: "use HOST:PORT" })
    }
}

/// Gives a member a new certificate for its present role. It may show an expired one if that is the
/// last that it was given. So a node that was switched off for long gets one, but an old copy of
/// its state directory does not.
pub(crate) fn renew(draft: &mut Draft<'_>, write: &RenewWrite) -> Result<WriteAnswer, Refusal> {
    let node_id = &write.node_id;
    let Some(cluster) = draft.cluster() else { return Err(Refusal::NoCluster) };
    if cluster.has_removed(node_id) {
        return Err(Refusal::Removed { id: node_id.clone() });
    }
    let mut node = find(draft, node_id)?;
    let last = node.certificate.as_ref().map(|last| Timestamp(last.not_after_ns));
    if write.expired && last.is_some_and(|last| last > draft.now()) {
        return Err(Refusal::OldCertificate { id: node_id.clone() });
    }
    certify(draft, &mut node);
    draft.put(node);
    Ok(WriteAnswer::Joined(node_id.clone()))
}

/// A user changes a node's labels, availability or role.
pub(crate) fn update(
    draft: &mut Draft<'_>,
    request: UpdateNodeRequest,
    reachable: &Reachable,
) -> Result<WriteAnswer, Refusal> {
    let id = request.node_id;
    let mut node = find(draft, &id)?;
    let before = draft.committed().node(&id).and_then(|node| node.spec.as_ref());
    if node.version() != request.version || node.spec.as_ref() != before {
        return Err(Refusal::OutOfSequence);
    }
    let spec = request.spec.ok_or(Refusal::Empty)?;
    validate::node_spec(&spec)?;
    match (node.role(), spec.role()) {
        (NodeRole::Worker, NodeRole::Manager) => promote(draft, &mut node)?,
        (NodeRole::Manager, NodeRole::Worker) => check_demotion(draft, &node, reachable)?,
        _ => {}
    }
    node.spec = Some(spec);
    draft.put(node);
    Ok(WriteAnswer::Node(id))
}

/// Makes a worker a manager in the store. The manager's reconciler of Raft members and the node
/// itself do the rest.
fn promote(draft: &mut Draft<'_>, node: &mut Node) -> Result<(), Refusal> {
    if node.is_manager() {
        return Err(Refusal::StillDemoting { id: node.id.clone() });
    }
    crate::features::check_manager(draft, node.feature_level())?;
    if check_addr(&node.addr).is_err() {
        return Err(Refusal::NoAddr { id: node.id.clone() });
    }
    let port = node.addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    allocator::check_own_ports(draft, &node.id, port, node.data_path_port())?;
    let raft_id = allocator::raft_id(draft);
    node.manager = Some(ManagerStatus { raft_id, addr: node.addr.clone() });
    Ok(())
}

/// Checks that the cluster can do without this manager.
fn check_demotion(store: &Store, node: &Node, reachable: &Reachable) -> Result<(), Refusal> {
    let others = store.nodes().filter(|other| other.id != node.id);
    if !others.into_iter().any(|other| other.role() == NodeRole::Manager) {
        return Err(Refusal::LastManager);
    }
    check_quorum(store, node, reachable)
}

/// Checks that the remaining managers keep a quorum, both among all that Raft may still count and
/// among those that are to stay managers.
fn check_quorum(store: &Store, node: &Node, reachable: &Reachable) -> Result<(), Refusal> {
    let answers = |other: &&Node| reachable.as_ref().is_none_or(|ids| ids.contains(&other.id));
    let others = || store.nodes().map(|other| &**other).filter(|other| other.id != node.id);
    let counted = || others().filter(|other| other.is_manager());
    let stay = || counted().filter(|other| other.role() == NodeRole::Manager);
    let enough = |answer: usize, all: usize| answer > all / 2;
    if enough(counted().filter(answers).count(), counted().count())
        && enough(stay().filter(answers).count(), stay().count())
    {
        Ok(())
    } else {
        Err(Refusal::LossOfQuorum)
    }
}

/// Raft's committed membership no longer has this id: its node is a worker from now on.
pub(crate) fn member_removed(draft: &mut Draft<'_>, raft_id: u64) {
    let Some(id) = draft.holder(&Claim::RaftId(raft_id)) else { return };
    let Some(node) = draft.node(id) else { return };
    // A node that was just promoted is not in the membership yet.
    if node.role() == NodeRole::Worker {
        draft.put(Node { manager: None, ..Node::clone(node) });
    }
}

/// A user removes a node from the cluster for good.
pub(crate) fn remove(
    draft: &mut Draft<'_>,
    request: &RemoveNodeRequest,
) -> Result<WriteAnswer, Refusal> {
    let node = find(draft, &request.node_id)?;
    if node.is_manager() || node.role() == NodeRole::Manager {
        return Err(Refusal::IsManager { id: node.id });
    }
    if node.state() == NodeState::Ready && !request.force {
        return Err(Refusal::NotDown { id: node.id });
    }
    if !request.force {
        crate::volumes::check_node_removal(draft, &node)?;
    }
    let Some(cluster) = draft.cluster() else { return Err(Refusal::NoCluster) };
    let mut cluster = Cluster::clone(cluster);
    let given = node.certificate.as_ref().map(|given| Timestamp(given.not_after_ns));
    let until = given.unwrap_or_default().max(draft.now()) + REMOVED_NODE_KEPT;
    cluster.removed_nodes.insert(node.id.clone(), until.nanos());
    draft.put(cluster);
    draft.remove(Kind::Node, &node.id);
    Ok(WriteAnswer::Removed)
}

/// Forgets removed nodes whose certificates expired long enough ago.
pub(crate) fn forget_removed(draft: &mut Draft<'_>) {
    let Some(cluster) = draft.cluster() else { return };
    let (mut cluster, now) = (Cluster::clone(cluster), draft.now());
    cluster.removed_nodes.retain(|_, until| Timestamp(*until) > now);
    draft.put(cluster);
}

/// When the next removed node may be forgotten.
pub(crate) fn next_forgotten(store: &Store) -> Option<Timestamp> {
    store.cluster()?.removed_nodes.values().min().copied().map(Timestamp)
}

/// A node leaves by itself. It is down then and, if it was a manager, is being demoted.
pub(crate) fn leave(
    draft: &mut Draft<'_>,
    node_id: &str,
    reachable: &Reachable,
) -> Result<WriteAnswer, Refusal> {
    let mut node = find(draft, node_id)?;
    if node.role() == NodeRole::Manager {
        if draft.nodes().count() == 1 {
            // The cluster ends with its last node.
            return Ok(WriteAnswer::Removed);
        }
        let others = draft.nodes().filter(|other| other.id != node.id);
        if !others.into_iter().any(|other| other.role() == NodeRole::Manager) {
            return Err(Refusal::LastManagerLeaves);
        }
        check_quorum(draft, &node, reachable)?;
        node.spec.get_or_insert_default().set_role(NodeRole::Worker);
    }
    node.status = Some(NodeStatus {
        state: NodeState::Down.into(),
        message: "node left the swarm".into(),
        silent_since_ns: 0,
        ..node.status.unwrap_or_default()
    });
    draft.put(node);
    Ok(WriteAnswer::Removed)
}

/// A manager has another address now.
pub(crate) fn moved(draft: &mut Draft<'_>, at: ManagerAddress) -> Result<WriteAnswer, Refusal> {
    let mut node = find(draft, &at.node_id)?;
    let Some(manager) = node.manager.as_mut().filter(|manager| manager.raft_id == at.raft_id)
    else {
        return Err(Refusal::NotInRaft);
    };
    check_addr(&at.addr)?;
    manager.addr.clone_from(&at.addr);
    node.addr = at.addr;
    allocator::check_own_ports(draft, &node.id, node.manager_port(), node.data_path_port())?;
    let id = node.id.clone();
    draft.put(node);
    Ok(WriteAnswer::Node(id))
}

fn find(store: &Store, id: &str) -> Result<Node, Refusal> {
    let missing = || Refusal::NotFound { what: "node", id: id.to_owned() };
    store.node(id).map(|node| Node::clone(node)).ok_or_else(missing)
}
