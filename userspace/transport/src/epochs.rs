//! What a node knows of its cluster's forced recoveries.
//!
//! The invariant: no connection carries data to or from a manager of an epoch below the highest one
//! that either side knows of. In each handshake the client shows the newest recovery that it knows,
//! and the manager the one that its state descends from, so both learn from the other.

use std::io;

use rustls::pki_types::CertificateDer;
use shoal_identity::Recovery;

/// The recoveries that matter to a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Epochs {
    /// The one that this node's certificate, or its state as a manager, descends from.
    pub(crate) own: Option<Recovery>,
    /// The newest one that it knows of.
    pub(crate) known: Option<Recovery>,
}

impl Epochs {
    pub(crate) fn learn(self, recovery: Option<Recovery>) -> Self {
        Self { known: newer(self.known, recovery), ..self }
    }

    pub(crate) fn enter(self, recovery: Option<Recovery>) -> Self {
        Self { own: newer(self.own, recovery.clone()), known: newer(self.known, recovery) }
    }

    /// The known recovery, if it supersedes the managers of this epoch.
    pub(crate) fn superseding(&self, managers_epoch: u64) -> Option<&Recovery> {
        self.known.as_ref().filter(|known| known.epoch > managers_epoch)
    }

    /// Fails the reads of a connection with a manager of this epoch, once that is superseded.
    pub(crate) fn check(&self, managers_epoch: u64) -> io::Result<()> {
        match self.superseding(managers_epoch) {
            Some(_) => Err(io::Error::other("the manager is superseded by a forced recovery")),
            None => Ok(()),
        }
    }
}

pub(crate) fn epoch(recovery: Option<&Recovery>) -> u64 {
    recovery.map_or(0, |recovery| recovery.epoch)
}

/// The recovery that follows a peer's own certificate in its chain. Its signature is not checked.
pub(crate) fn shown(chain: &[CertificateDer<'_>]) -> Option<Recovery> {
    chain.iter().skip(1).find_map(|der| Recovery::from_der(der))
}

fn newer(old: Option<Recovery>, new: Option<Recovery>) -> Option<Recovery> {
    if epoch(new.as_ref()) > epoch(old.as_ref()) { new } else { old }
}
