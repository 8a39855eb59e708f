//! Certificate policy: the contents of each node's certificate, and the roots that it should trust.
//!
//! A promotion, a demotion and the rotation of the root are the same to a node: its policy changes,
//! and it asks for another certificate.

use shoal_api::{NodeRole, RootCa};

use crate::store::Store;

/// What a session's node is told about its certificate. The manager adds the certificates of the
/// roots. On the wire this is the message `Standing`.
#[doc(alias = "standing")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificatePolicy {
    /// The session.
    pub session_id: String,
    /// Its node.
    pub node_id: String,
    /// The role that the certificate should say.
    pub role: NodeRole,
    /// The node's id in Raft; 0 for a worker.
    pub raft_id: u64,
    /// Digest in hex of the root that issues certificates now.
    pub issuer_digest: String,
    /// Digests in hex of all roots to trust.
    pub trusted: Vec<String>,
}

impl CertificatePolicy {
    /// What to tell a session's node. `None` if there is no such node, or no root.
    pub(crate) fn of(store: &Store, session_id: &str, node_id: &str) -> Option<Self> {
        let node = store.node(node_id)?;
        let root: &RootCa = store.cluster()?.root_ca.as_ref()?;
        Some(Self {
            session_id: session_id.to_owned(),
            node_id: node.id.clone(),
            role: node.certified_role(),
            raft_id: node.manager.as_ref().map_or(0, |manager| manager.raft_id),
            issuer_digest: root.issuer_digest().to_owned(),
            trusted: root.trusted_digests(),
        })
    }
}
