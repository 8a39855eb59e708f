//! Root CA rotation: ends it once every node uses a certificate of the new root.
//!
//! During a rotation the next root issues the certificates. Both roots are trusted, and a
//! cross-signed certificate connects them. That a node was given a new certificate is not enough,
//! since the answer may have been lost: each node must report that it uses one. A node that never
//! does so holds the rotation up until a user removes it, as in Docker.
//!
//! Source: `SwarmKit`, ca/reconciler.go.

use std::collections::BTreeSet;

use shoal_api::{Cluster, NodeCertificate, RootCa};

use crate::draft::{Draft, Touched};
use crate::role::{Role, StepContext};
use crate::store::Store;
use crate::writes::cluster::tokens_under;

/// Ends rotations of the root certificate.
#[doc(alias = "CA")]
#[derive(Debug, Default)]
pub(crate) struct RootRotationReconciler {
    /// The next turn must check, whatever was touched.
    due: bool,
}

impl Role for RootRotationReconciler {
    fn reset(&mut self, _: &Store) {
        self.due = true;
    }

    fn step(&mut self, draft: &mut Draft<'_>, news: &BTreeSet<Touched>, _: &mut StepContext<'_>) {
        let concerns = |touched: &Touched| matches!(touched, Touched::Node(_) | Touched::Cluster);
        if !(std::mem::take(&mut self.due) || news.iter().any(concerns)) {
            return;
        }
        let Some(cluster) = draft.cluster() else { return };
        let Some(root) = cluster.root_ca.as_ref() else { return };
        let Some(rotation) = &root.rotation else { return };
        let holds = |given: Option<&NodeCertificate>| {
            given.is_some_and(|given| given.is_held_under(&rotation.digest))
        };
        if !draft.nodes().all(|node| holds(node.certificate.as_ref())) {
            return;
        }
        let tokens = root.tokens.as_ref();
        let done = RootCa {
            signing: rotation.next.clone(),
            digest: rotation.digest.clone(),
            tokens: tokens.and_then(|tokens| tokens_under(tokens, &rotation.digest)),
            rotation: None,
            last_forced: root.last_forced,
        };
        draft.put(Cluster { root_ca: Some(done), ..Cluster::clone(cluster) });
    }
}
