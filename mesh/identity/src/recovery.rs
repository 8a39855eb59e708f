//! The evidence of a forced recovery, and the order of recoveries.
//!
//! It has the form of a certificate, so that nodes can show it in the chain of every TLS handshake.
//! No chain leads through it, so a release that does not know it ignores it. It never expires.

use p256::ecdsa::signature::Verifier as _;
use p256::ecdsa::{DerSignature, VerifyingKey};
use shoal_api::Cluster;
use shoal_api::time::Timestamp;
use x509_cert::der::oid::db::rfc4519::{CN, L, O, OU, SERIAL_NUMBER};

use crate::ca::Root;
use crate::certificate::{only, parse};
use crate::csr::p256_key;
use crate::{pem, x509};

/// Organizational unit of the certificate. It is no node's role.
const UNIT: &str = "swarm-recovery";

/// A forced recovery: from then on, the cluster's managers are one node and those that join it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// A recovery with a higher epoch supersedes this one. A cluster begins in epoch 0.
    pub epoch: u64,
    /// The cluster that was recovered.
    pub cluster_id: String,
    /// The manager that it was recovered from.
    pub node_id: String,
    /// That manager's `host:port` at the time.
    pub addr: String,
    /// When, by that manager's clock.
    pub at: Timestamp,
    /// The certificate's DER.
    pub der: Vec<u8>,
}

impl Recovery {
    /// Declares that a manager goes on alone. The cluster's root signs this. If an external CA has
    /// the root's key, a key that nobody trusts does.
    ///
    /// The epoch follows the clock, because a backup does not know of the recoveries after it.
    ///
    /// * `known_epoch` - the highest one that the manager's node has heard of.
    /// * `seed` - 32 random bytes.
    #[must_use]
    pub fn declare(
        cluster: &Cluster,
        node_id: &str,
        addr: &str,
        known_epoch: u64,
        now: Timestamp,
        seed: &[u8; 32],
    ) -> Self {
        let own_epoch = Self::of(cluster).map_or(0, |recovery| recovery.epoch);
        // Two managers whose clocks are behind must not choose the same epoch.
        let step = 1 + u64::from(u16::from_le_bytes([seed[0], seed[1]]));
        let epoch = now.nanos().max(known_epoch).max(own_epoch).saturating_add(step);
        let signing = cluster.root_ca.as_ref().and_then(|root_ca| root_ca.signing.as_ref());
        let root = signing.and_then(|signing| Root::open(signing, now).ok());
        let subject = x509::name(&[
            (O, &cluster.id),
            (OU, UNIT),
            (CN, node_id),
            (L, addr),
            (SERIAL_NUMBER, &epoch.to_string()),
        ]);
        let mut serial = [0; 16];
        serial[8..].copy_from_slice(&epoch.to_be_bytes());
        let der = root.unwrap_or_else(|| Root::found(seed, now)).attest(subject, now, serial);
        Self::from_der(&der).expect("a cluster, a node and an address have names")
    }

    /// The last recovery in the history of a cluster's state.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Option<Self> {
        Self::from_pem(&cluster.recovery_pem)
    }

    /// Reads a certificate, whoever signed it. `None` if it is not that of a recovery.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let certificate = parse(der).ok()?;
        let body = certificate.tbs_certificate();
        let part = |kind| only(body.subject(), kind);
        part(OU).filter(|unit| unit == UNIT)?;
        Some(Self {
            epoch: part(SERIAL_NUMBER)?.parse().ok()?,
            cluster_id: part(O)?,
            node_id: part(CN)?,
            addr: part(L)?,
            at: x509::instant(body.validity().not_before),
            der: der.to_vec(),
        })
    }

    /// Finds the recovery in a chain.
    #[must_use]
    pub fn from_pem(chain_pem: &str) -> Option<Self> {
        pem::certificates(chain_pem).ok()?.iter().find_map(|der| Self::from_der(der))
    }

    /// The certificate as PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::certificate(&self.der)
    }

    /// Whether one of these roots has signed it.
    #[must_use]
    pub fn is_signed_by(&self, roots_pem: &str) -> bool {
        let verify = |root: &Vec<u8>| {
            let (own, root) = (parse(&self.der).ok()?, parse(root).ok()?);
            let key = p256_key(&x509::der(root.tbs_certificate().subject_public_key_info()))?;
            let signature = DerSignature::try_from(own.signature().as_bytes()?).ok()?;
            VerifyingKey::from(key).verify(&x509::der(own.tbs_certificate()), &signature).ok()
        };
        pem::certificates(roots_pem).is_ok_and(|roots| roots.iter().find_map(verify).is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_api::{RootCa, SigningCa};

    use super::*;
    use crate::Certificate;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
    const MINUTE: Duration = Duration::from_secs(60);

    fn cluster(signing: SigningCa) -> Cluster {
        let root_ca = Some(RootCa { signing: Some(signing), ..RootCa::default() });
        Cluster { id: "c".into(), root_ca, ..Cluster::default() }
    }

    fn declare(cluster: &Cluster, known_epoch: u64, now: Timestamp, seed: u8) -> Recovery {
        Recovery::declare(cluster, "n", "[fd00::1]:2377", known_epoch, now, &[seed; 32])
    }

    #[test]
    fn only_the_roots_key_signs_a_recovery_and_it_is_no_nodes_certificate() {
        let root = Root::found(&[1; 32], NOW);
        let signed = declare(&cluster(root.signing_ca()), 0, NOW, 2);
        assert_eq!((&*signed.node_id, &*signed.addr, signed.at), ("n", "[fd00::1]:2377", NOW));
        assert_eq!(Recovery::from_pem(&(root.cert_pem() + &signed.pem())), Some(signed.clone()));
        assert!(signed.is_signed_by(&root.cert_pem()));
        assert!(!signed.is_signed_by(&Root::found(&[3; 32], NOW).cert_pem()));
        assert!(Certificate::from_der(&signed.der).is_err());

        let external = cluster(SigningCa { cert_pem: root.cert_pem(), key_pem: String::new() });
        assert!(!declare(&external, 0, NOW, 2).is_signed_by(&root.cert_pem()));
    }

    #[test]
    fn a_recovery_supersedes_earlier_ones_and_all_that_its_manager_knows_of() {
        let backup = cluster(Root::found(&[1; 32], NOW).signing_ca());
        let first = declare(&backup, 0, NOW + MINUTE, 9);
        assert!(declare(&backup, 0, NOW + MINUTE * 2, 1).epoch > first.epoch);

        // The clock is behind from here on.
        let recovered = Cluster { recovery_pem: first.pem(), ..backup.clone() };
        let (heard, stored) =
            (declare(&backup, first.epoch, NOW, 1), declare(&recovered, 0, NOW, 2));
        assert!(heard.epoch > first.epoch && stored.epoch > first.epoch);
        assert_ne!(heard.epoch, stored.epoch);
    }
}
