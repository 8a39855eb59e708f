//! Reads a node's certificate: the node, the validity and the key.
//!
//! This does not check who issued the certificate. TLS does that, or [`crate::verify()`].

use std::fmt;

use sha2::{Digest as _, Sha256};
use shoal_api::time::Timestamp;
use x509_cert::certificate::CertificateInner;
use x509_cert::der::asn1::{ObjectIdentifier, PrintableStringRef, Utf8StringRef};
use x509_cert::der::oid::db::rfc4519::{CN, O, OU};
use x509_cert::der::{DateTime, Decode as _};
use x509_cert::name::Name;

use crate::csr::p256_key;
use crate::names::{self, Identity};
use crate::{key, pem, x509};

/// Longer certificates are refused before they are parsed. Ours have about 500 bytes.
pub(crate) const MAX_CERTIFICATE: usize = 16 << 10;

/// Why bytes are not a node's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// No certificate in the text.
    #[error("there is no certificate in PEM format")]
    Missing,
    /// Not X.509, or far too long.
    #[error("the certificate cannot be read")]
    Unreadable,
    /// The names are not those of a node.
    #[error("the certificate's subject lacks a node ID, role or cluster ID")]
    NotANode,
    /// The key has another algorithm.
    #[error("the certificate does not use an ECDSA P-256 key")]
    Algorithm,
}

/// A node's certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The node.
    pub identity: Identity,
    /// Not valid before.
    pub not_before: Timestamp,
    /// Not valid after.
    pub not_after: Timestamp,
    /// The certificate's DER.
    pub der: Vec<u8>,
    /// `SubjectPublicKeyInfo`.
    pub public_der: Vec<u8>,
}

impl Certificate {
    /// Reads the certificate of a node.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let certificate = parse(der)?;
        let body = certificate.tbs_certificate();
        let public = p256_key(&x509::der(body.subject_public_key_info()))
            .ok_or(CertificateError::Algorithm)?;
        Ok(Self {
            identity: identity(body.subject()).ok_or(CertificateError::NotANode)?,
            not_before: x509::instant(body.validity().not_before),
            not_after: x509::instant(body.validity().not_after),
            der: der.to_vec(),
            public_der: key::public_der(public),
        })
    }

    /// Whether its period of validity includes `now`.
    #[must_use]
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    /// Reads the first certificate of a chain, which is the node's own. The whole chain's DER is
    /// [`pem::certificates`].
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn from_pem(chain_pem: &str) -> Result<Self, CertificateError> {
        let chain = pem::certificates(chain_pem).map_err(|_| CertificateError::Unreadable)?;
        Self::from_der(chain.first().ok_or(CertificateError::Missing)?)
    }
}

/// Omits the bytes.
impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate")
            .field("identity", &self.identity)
            .field("not_before", &date(self.not_before))
            .field("not_after", &date(self.not_after))
            .finish_non_exhaustive()
    }
}

/// SHA-256 of a certificate, by which tokens name the root.
#[must_use]
pub fn digest(der: &[u8]) -> [u8; 32] {
    Sha256::digest(der).into()
}

/// SHA-256 of a certificate in hex.
#[must_use]
pub fn digest_hex(der: &[u8]) -> String {
    hex::encode(digest(der))
}

/// An instant for users: `2026-11-21T12:31:38Z`.
#[must_use]
pub fn date(at: Timestamp) -> String {
    let at = std::time::Duration::from_secs(at.nanos() / 1_000_000_000);
    DateTime::from_unix_duration(at).map_or_else(|_| "never".to_owned(), |at| at.to_string())
}

/// Reads any certificate that is not too long.
pub(crate) fn parse(der: &[u8]) -> Result<CertificateInner, CertificateError> {
    if der.len() > MAX_CERTIFICATE {
        return Err(CertificateError::Unreadable);
    }
    CertificateInner::from_der(der).map_err(|_| CertificateError::Unreadable)
}

/// Reads the three names. Each must occur exactly once, and the role must be known.
fn identity(subject: &Name) -> Option<Identity> {
    Some(Identity {
        node_id: only(subject, CN)?,
        role: names::role_of(&only(subject, OU)?)?,
        cluster_id: only(subject, O)?,
    })
}

/// The only name of that kind. `None` if there is none, an empty one, or several.
pub(crate) fn only(subject: &Name, kind: ObjectIdentifier) -> Option<String> {
    let mut parts = subject.iter().filter(|part| part.oid == kind);
    let part = parts.next()?;
    if parts.next().is_some() {
        return None;
    }
    let text = match part.value.decode_as::<Utf8StringRef<'_>>() {
        Ok(text) => text.as_str().to_owned(),
        Err(_) => part.value.decode_as::<PrintableStringRef<'_>>().ok()?.as_str().to_owned(),
    };
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    use shoal_api::NodeRole;

    use crate::x509::{Template, Use};
    use crate::{Csr, Key, Root, request};

    const NOW: Timestamp = Timestamp(1_800_000_000_123_456_789);

    fn signed(subject: Name) -> Vec<u8> {
        let key = Key::from_seed(&[1; 32]);
        let template = Template {
            serial: [1; 16],
            issuer: x509::root_name("x"),
            issuer_key_id: vec![1],
            not_before: NOW,
            not_after: NOW,
            subject,
            public_der: &key.public_der(),
            usage: Use::Authority,
        };
        template.sign(&key)
    }

    #[test]
    fn a_certificate_says_whose_it_is_and_for_how_long() {
        let key = Key::from_seed(&[1; 32]);
        let csr = Csr::parse(&request(&key)).unwrap();
        let identity =
            Identity { node_id: "n1".into(), role: NodeRole::Manager, cluster_id: "c1".into() };
        let life = Duration::from_secs(7200);
        let chain = Root::found(&[2; 32], NOW).issue(&csr, &identity, NOW, life, [3; 16], "");
        let read = Certificate::from_pem(&chain).unwrap();
        assert_eq!(read.identity, identity);
        assert_eq!(read.public_der, key.public_der());
        // Whole seconds; an hour before the issue already.
        assert_eq!(date(read.not_before), "2027-01-15T07:00:00Z");
        assert_eq!(date(read.not_after), "2027-01-15T10:00:00Z");
        assert_eq!(digest_hex(&read.der).len(), 64);
        assert!(!format!("{read:?}").contains("der"));
    }

    #[test]
    fn a_name_that_is_not_a_nodes_is_refused() {
        let read = |subject| Certificate::from_der(&signed(subject)).map(|read| read.identity);
        assert!(read(x509::node_name("c", "swarm-worker", "n")).is_ok());
        let twice = x509::name(&[(O, "c"), (OU, "swarm-worker"), (CN, "n"), (CN, "other")]);
        for subject in [
            x509::root_name("swarm-ca"),
            x509::node_name("c", "swarm-boss", "n"),
            x509::node_name("", "swarm-worker", "n"),
            x509::node_name("c", "swarm-worker", ""),
            twice,
        ] {
            assert_eq!(read(subject), Err(CertificateError::NotANode));
        }
    }

    #[test]
    fn what_is_no_certificate_is_refused() {
        let good = signed(x509::node_name("c", "swarm-worker", "n"));
        let unreadable = |der: &[u8]| {
            assert_eq!(Certificate::from_der(der), Err(CertificateError::Unreadable));
        };
        unreadable(&[]);
        unreadable(&good[..good.len() - 1]);
        unreadable(&[&good[..], &[0]].concat());
        unreadable(&vec![0x30; MAX_CERTIFICATE + 1]);
        assert_eq!(Certificate::from_pem("hello"), Err(CertificateError::Missing));
        let broken = pem::certificate(&good).replace('M', "*");
        assert_eq!(Certificate::from_pem(&broken), Err(CertificateError::Unreadable));
    }
}
