//! Caller authentication and authorization: the one place that reads certificates.
//!
//! A call is judged twice. Before anything of its message is read, by its path: [`CLASSES`] says
//! whose certificate opens which method. Then by the method itself, which starts with the check of
//! its class: a message may take long to arrive, and who sends it may have been removed meanwhile.
//! `tests/cluster/callers.rs` walks all that the protos name and fails for one that is not judged.
//! What counts is the certificate of the connection, or that the call came over the machine's own
//! socket, and the store.
//!
//! A removed node is refused in every class from the moment that this manager's store knows it, and
//! a connection in every class but the first two from the moment that its certificate is not valid
//! any more. A store that lags refuses nobody for what it does not know yet: the leader, whose
//! store is complete, looks again at who writes ([`may_write`](super::write_access::may_write)),
//! and a read looks again when it has caught up ([`still_manager`]).

use shoal_api::events::User;
use shoal_api::{Caller, Node, NodeRole};
use shoal_control::Store;
use shoal_identity::Identity;
use shoal_transport::{Peer, Stale};
use tonic::{Extensions, Request, Status};

use super::shared::Shared;
use super::write_access::{is_manager, was_removed};
use super::{status, to_leader};

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Anybody: [`stranger`].
    Stranger,
    /// A node of the cluster, also one whose certificate is not valid now: [`renewing`].
    Renewing,
    /// A node of the cluster: [`member`].
    Member,
    /// A manager that asks this one as the leader: [`colleague`].
    Colleague,
    /// A manager in its own name: [`raft_peer`].
    RaftPeer,
    /// A manager, or the local socket of this one: [`manager`].
    Manager,
}

/// Which class each method of the managers' port has. The first path that fits counts; what has
/// none is not served.
const CLASSES: [(&str, Class); 11] = [
    ("/shoal.v1.Ca/Join", Class::Stranger),
    ("/shoal.v1.Ca/Renew", Class::Renewing),
    ("/shoal.v1.Dispatcher/", Class::Member),
    ("/shoal.v1.LogBroker/", Class::Member),
    ("/shoal.v1.ProxyBroker/", Class::Member),
    ("/shoal.v1.Leader/Announce", Class::RaftPeer),
    ("/shoal.v1.Leader/", Class::Colleague),
    ("/shoal.v1.Raft/", Class::RaftPeer),
    ("/shoal.v1.Control/", Class::Manager),
    ("/shoal.v1.Logs/", Class::Manager),
    ("/shoal.v1.Proxy/", Class::Manager),
];

/// The call came over the machine's own socket: nothing on the network can say so.
#[derive(Clone)]
struct OverLocalSocket(Caller);

/// Marks every request on the local socket as this node's own.
pub fn local(node_id: String) -> impl FnMut(Request<()>) -> Result<Request<()>, Status> + Clone {
    move |mut request| {
        let caller = Caller {
            node_id: node_id.clone(),
            role: NodeRole::Manager.into(),
            user: String::new(),
        };
        request.extensions_mut().insert(OverLocalSocket(caller));
        Ok(request)
    }
}

/// Whether a call is worth reading.
///
/// * `connection` - what the server knows of where it came from.
///
/// # Errors
/// There is no such method, or the caller's certificate does not open it.
pub fn may_begin(shared: &Shared, path: &str, connection: &Extensions) -> Result<(), Status> {
    let class = CLASSES.iter().find(|(prefix, _)| path.starts_with(prefix));
    match class.ok_or_else(|| status::no_method(path))?.1 {
        Class::Stranger => Ok(()),
        Class::Renewing => renewing_identity(shared, connection).map(drop),
        Class::Member => member_identity(shared, connection).map(drop),
        Class::Colleague => colleague_identity(shared, connection).map(drop),
        Class::RaftPeer | Class::Manager => manager_identity(shared, connection).map(drop),
    }
}

/// The node whose certificate a connection has shown, whatever that is worth by now.
pub fn node_id(connection: &Extensions) -> Option<&str> {
    Some(&connection.get::<Peer>()?.identity.as_ref()?.node_id)
}

/// Anybody may call this, with or without a certificate.
pub fn stranger<T>(_request: &Request<T>) {}

/// A node of this cluster.
///
/// # Errors
/// It has no certificate, was removed, or is not known.
pub fn member<T>(shared: &Shared, request: &Request<T>) -> Result<Caller, Status> {
    member_identity(shared, request.extensions()).map(caller)
}

/// A node of this cluster that wants a new certificate, and whether the one that it shows has
/// expired: a node that was off for months has no other, and its key still says who it is. Nor has
/// a node whose certificate was issued while the managers' clocks were ahead.
///
/// # Errors
/// As [`member`].
pub fn renewing<T>(shared: &Shared, request: &Request<T>) -> Result<(Caller, bool), Status> {
    let (identity, expired) = renewing_identity(shared, request.extensions())?;
    Ok((caller(identity), expired))
}

/// Another manager that asks this one as the leader, and is told so where it is not.
///
/// # Errors
/// It has no manager's certificate, was removed, or is no manager any more.
pub fn colleague<T>(shared: &Shared, request: &Request<T>) -> Result<Caller, Status> {
    colleague_identity(shared, request.extensions()).map(caller)
}

/// A manager, or this machine's own socket.
///
/// # Errors
/// It has no manager's certificate, was removed, or is no manager any more; or this manager cannot
/// find out.
pub async fn manager<T: Sync>(shared: &Shared, request: &Request<T>) -> Result<Caller, Status> {
    if let Some(OverLocalSocket(caller)) = request.extensions().get() {
        return Ok(caller.clone());
    }
    let identity = manager_identity(shared, request.extensions())?;
    if !is_manager(&shared.view.store(), &identity.node_id) {
        to_leader::catch_up(shared).await?;
        if !is_manager(&shared.view.store(), &identity.node_id) {
            return Err(status::not_a_manager(&identity.node_id));
        }
    }
    Ok(caller(identity))
}

/// Who has sent a request to this daemon, as `NAME@NODE`; empty for the daemon itself.
pub fn user<T>(shared: &Shared, request: &Request<T>) -> String {
    let Some(User(name)) = request.extensions().get() else { return String::new() };
    let store = shared.view.store();
    format!("{name}@{}", store.node(&shared.node_id).map_or(&*shared.node_id, |it| it.hostname()))
}

/// Whether a request has come over this machine's own socket.
pub fn is_local<T>(request: &Request<T>) -> bool {
    request.extensions().get::<OverLocalSocket>().is_some()
}

/// A manager that is about to speak for a Raft member.
pub struct RaftPeer(Identity);

/// A manager that takes part in Raft; what it says counts only under its own Raft id, see
/// [`RaftPeer::speaks_for`].
///
/// # Errors
/// It has no manager's certificate, or was removed.
pub fn raft_peer<T>(shared: &Shared, request: &Request<T>) -> Result<RaftPeer, Status> {
    manager_identity(shared, request.extensions()).map(RaftPeer)
}

impl RaftPeer {
    /// The peer's node.
    pub fn node_id(&self) -> &str {
        &self.0.node_id
    }

    /// Whether the peer's node is the member with this Raft id, as far as this manager can know. An
    /// id that was not given yet, here, is news of the log that this manager does not have.
    ///
    /// # Errors
    /// The member was removed, or is another node.
    pub fn speaks_for(&self, shared: &Shared, raft_id: u64) -> Result<(), Status> {
        match self.claim(&shared.view.store(), raft_id)? {
            Claim::Holds => Ok(()),
            // Who leads, or hears a leader, does not lack that much. It is a manager that kept its
            // certificate and makes up an id, or one of a time that a restored cluster does not
            // know: its term would end the leader's, and its log would take the place of ours.
            Claim::News if shared.has_leader_beside(raft_id) => {
                Err(status::unknown_raft_id(raft_id))
            }
            Claim::News => Ok(()),
        }
    }

    fn claim(&self, store: &Store, raft_id: u64) -> Result<Claim, Status> {
        // A newcomer that knows nothing yet takes everything from whoever leads.
        let Some(given) = store.cluster().and_then(|cluster| cluster.last.as_ref()) else {
            return Ok(Claim::Holds);
        };
        match holder(store, raft_id) {
            Some(node) if node.id == self.0.node_id => Ok(Claim::Holds),
            Some(_) => Err(status::another_raft_id(&self.0.node_id, raft_id)),
            None if raft_id > given.raft_id => Ok(Claim::News),
            None => Err(status::removed_raft_id(raft_id)),
        }
    }
}

/// What a store knows of a peer's Raft id.
#[derive(Debug, PartialEq, Eq)]
enum Claim {
    /// It is the peer's, or there is nothing to judge by.
    Holds,
    /// It was not given yet.
    News,
}

/// Whether the connection of a long stream is still worth something; the machine's own socket
/// always is.
pub fn connection<T>(
    shared: &Shared,
    request: &Request<T>,
) -> impl Fn() -> Result<(), Status> + Send + 'static + use<T> {
    let (peer, credentials) =
        (request.extensions().get::<Peer>().cloned(), shared.credentials.clone());
    move || match &peer {
        Some(peer) => peer.still_passes(&credentials).map_err(|reason| status::stale(&reason)),
        None => Ok(()),
    }
}

/// The same for a node's stream, which ends with its membership, too.
pub fn still_member<T>(
    shared: &Shared,
    request: &Request<T>,
    node_id: &str,
) -> impl Fn() -> Result<(), Status> + Send + 'static + use<T> {
    let (connection, view) = (connection(shared, request), shared.view.clone());
    let node_id = node_id.to_owned();
    move || {
        connection()?;
        if was_removed(&view.store(), &node_id) { Err(status::removed(&node_id)) } else { Ok(()) }
    }
}

/// The caller of a watch, another long stream, or a read that had to wait may still have it.
///
/// # Errors
/// It was removed, or is no manager any more.
pub fn still_manager(store: &Store, caller: &Caller) -> Result<(), Status> {
    if was_removed(store, &caller.node_id) {
        return Err(status::removed(&caller.node_id));
    }
    let demoted = store.node(&caller.node_id).is_some_and(|node| node.manager.is_none());
    if demoted { Err(status::not_a_manager(&caller.node_id)) } else { Ok(()) }
}

fn caller(identity: Identity) -> Caller {
    Caller { node_id: identity.node_id, role: identity.role.into(), user: String::new() }
}

/// The certificate's words; the handshake has checked that a root of ours stands behind them.
fn identity(shared: &Shared, connection: &Extensions) -> Result<Identity, Status> {
    let (identity, stale) = shown(shared, connection)?;
    stale.map_err(|reason| status::stale(&reason))?;
    Ok(identity)
}

/// Also of a certificate that is worth no more, and why it is not.
fn shown(
    shared: &Shared,
    connection: &Extensions,
) -> Result<(Identity, Result<(), Stale>), Status> {
    let peer = connection.get::<Peer>().ok_or_else(status::no_certificate)?;
    let identity = peer.identity.clone().ok_or_else(status::no_certificate)?;
    let own = shared.credentials.identity().cluster_id;
    if identity.cluster_id != own {
        return Err(status::another_cluster(&identity.cluster_id, &own));
    }
    Ok((identity, peer.still_passes(&shared.credentials)))
}

fn member_identity(shared: &Shared, connection: &Extensions) -> Result<Identity, Status> {
    known(shared, identity(shared, connection)?)
}

fn renewing_identity(shared: &Shared, connection: &Extensions) -> Result<(Identity, bool), Status> {
    let (identity, stale) = shown(shared, connection)?;
    let expired = match stale {
        Ok(()) | Err(Stale::Postdated) => false,
        Err(Stale::Expired) => true,
        Err(reason) => return Err(status::stale(&reason)),
    };
    Ok((known(shared, identity)?, expired))
}

fn known(shared: &Shared, identity: Identity) -> Result<Identity, Status> {
    let store = shared.view.store();
    allowed(&store, &identity)?;
    // Only a leader's store is surely as new as the certificate; it is asked in the end.
    if shared.mailbox.is_open() && store.node(&identity.node_id).is_none() {
        return Err(status::not_a_member(&identity.node_id));
    }
    Ok(identity)
}

fn manager_identity(shared: &Shared, connection: &Extensions) -> Result<Identity, Status> {
    let identity = identity(shared, connection)?;
    allowed(&shared.view.store(), &identity)?;
    if identity.role != NodeRole::Manager {
        return Err(status::not_a_manager(&identity.node_id));
    }
    Ok(identity)
}

fn colleague_identity(shared: &Shared, connection: &Extensions) -> Result<Identity, Status> {
    let identity = manager_identity(shared, connection)?;
    if shared.mailbox.is_open() && !is_manager(&shared.view.store(), &identity.node_id) {
        return Err(status::not_a_manager(&identity.node_id));
    }
    Ok(identity)
}

fn allowed(store: &Store, identity: &Identity) -> Result<(), Status> {
    if was_removed(store, &identity.node_id) {
        return Err(status::removed(&identity.node_id));
    }
    Ok(())
}

fn holder(store: &Store, raft_id: u64) -> Option<&Node> {
    let node_id = store.holder(&shoal_control::Claim::RaftId(raft_id))?;
    store.node(node_id).map(|node| &**node)
}

#[cfg(test)]
mod tests {
    use shoal_api::{Batch, Cluster, Cursors, ManagerStatus};
    use tonic::Code;

    use super::*;

    fn store() -> Store {
        let last = Some(Cursors { raft_id: 5, ..Cursors::default() });
        let removed_nodes = [("gone".to_owned(), 9)].into();
        let cluster = Cluster { id: "c".into(), last, removed_nodes, ..Cluster::default() };
        let manager = |raft_id| Some(ManagerStatus { raft_id, ..ManagerStatus::default() });
        let node = |id: &str, manager| Node { id: id.into(), manager, ..Node::default() };
        let nodes = [node("a", manager(1)), node("b", manager(5)), node("w", None)];
        let changes = nodes.into_iter().map(Node::put).chain([cluster.put()]).collect();
        let mut store = Store::default();
        store.apply(1, &Batch { changes, now_ns: 1, ..Batch::default() }).unwrap();
        store
    }

    fn peer(node_id: &str) -> RaftPeer {
        let (node_id, cluster_id) = (node_id.into(), "c".into());
        RaftPeer(Identity { node_id, cluster_id, role: NodeRole::Manager })
    }

    #[test]
    fn a_raft_id_speaks_only_for_the_node_that_holds_it() {
        let store = store();
        assert_eq!(peer("a").claim(&store, 1).unwrap(), Claim::Holds);
        let stolen = peer("b").claim(&store, 1).unwrap_err();
        assert_eq!(stolen.code(), Code::PermissionDenied, "{stolen}");
        let worker = peer("w").claim(&store, 5).unwrap_err();
        assert_eq!(worker.code(), Code::PermissionDenied, "{worker}");
    }

    #[test]
    fn a_removed_raft_id_is_refused_and_one_that_is_news_is_known_as_such() {
        let store = store();
        let removed = peer("a").claim(&store, 3).unwrap_err();
        assert_eq!(removed.code(), Code::PermissionDenied, "{removed}");
        assert_eq!(peer("new").claim(&store, 6).unwrap(), Claim::News);
        assert_eq!(peer("anybody").claim(&Store::default(), 1).unwrap(), Claim::Holds);
    }

    #[test]
    fn a_stream_ends_for_one_that_was_removed_or_demoted_and_for_nobody_else() {
        let store = store();
        let is = |id: &str| {
            let caller =
                Caller { node_id: id.into(), role: NodeRole::Manager.into(), user: String::new() };
            still_manager(&store, &caller).map_err(|status| status.code())
        };
        assert_eq!(is("a"), Ok(()));
        assert_eq!(is("news"), Ok(()), "this store may lag");
        assert_eq!(is("w"), Err(Code::PermissionDenied));
        assert_eq!(is("gone"), Err(Code::PermissionDenied));
    }
}
