//! Checks chains of certificates outside of TLS: from files, restored backups and external CAs.
//!
//! Uses the library of `rustls`, so the rules are the same as for TLS.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use shoal_api::NodeRole;
use shoal_api::time::Timestamp;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert, ring};

use crate::certificate::{Certificate, CertificateError, date, digest_hex};
use crate::csr::Csr;
use crate::names::{Identity, role_name};
use crate::pem;

/// Why a chain is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The node's own certificate is missing or cannot be read.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// There is no root, or one that cannot be read.
    #[error("cannot read the trusted root certificates")]
    Roots,
    /// A certificate has expired.
    #[error("the certificate of node {node_id} has expired at {at}")]
    Expired {
        /// Name in the certificate.
        node_id: String,
        /// When it expired.
        at: String,
    },
    /// A certificate is not valid yet.
    #[error("the certificate of node {node_id} is not valid before {at}: check the clocks")]
    NotYet {
        /// Name in the certificate.
        node_id: String,
        /// When it becomes valid.
        at: String,
    },
    /// The certificate has another key than the request.
    #[error("the certificate does not match the requested key")]
    OtherKey,
    /// The certificate names another node, role or cluster, or lacks the DNS name of servers.
    #[error("the certificate does not have the requested subject")]
    OtherName,
    /// The chain leads to no trusted root, or a signature is wrong.
    #[error("the certificate of node {node_id} was not issued by this cluster")]
    NotIssued {
        /// Name in the certificate.
        node_id: String,
    },
}

/// Checks that `chain` (DER, the node's own first) leads to one of the roots and is valid now.
///
/// # Errors
/// [`VerifyError`].
pub fn verify(
    chain: &[Vec<u8>],
    roots_pem: &str,
    now: Timestamp,
) -> Result<Certificate, VerifyError> {
    let own = chain.first().ok_or(CertificateError::Missing)?;
    let certificate = Certificate::from_der(own)?;
    check(chain, roots_pem, now, KeyUsage::client_auth(), &certificate)?;
    Ok(certificate)
}

/// Checks a certificate from an external CA: it must be for this key and node, lead to one of the
/// roots, and be usable for everything that the role needs.
///
/// # Errors
/// [`VerifyError`].
pub fn verify_issued(
    chain_pem: &str,
    roots_pem: &str,
    request: &Csr,
    identity: &Identity,
    now: Timestamp,
) -> Result<Certificate, VerifyError> {
    let chain = pem::certificates(chain_pem).map_err(|_| CertificateError::Unreadable)?;
    let certificate = verify(&chain, roots_pem, now)?;
    if certificate.public_der != request.public_der() {
        return Err(VerifyError::OtherKey);
    }
    let known_as = |name: &str| {
        let own = CertificateDer::from(certificate.der.as_slice());
        let own = EndEntityCert::try_from(&own).map_err(|_| CertificateError::Unreadable)?;
        let name = ServerName::try_from(name).map_err(|_| VerifyError::OtherName)?;
        own.verify_is_valid_for_subject_name(&name).map_err(|_| VerifyError::OtherName)
    };
    if certificate.identity != *identity {
        return Err(VerifyError::OtherName);
    }
    known_as(role_name(identity.role))?;
    if identity.role == NodeRole::Manager {
        // Managers are servers, too. With a certificate for clients only, nobody could connect to
        // the node.
        check(&chain, roots_pem, now, KeyUsage::server_auth(), &certificate)?;
    }
    Ok(certificate)
}

/// Whether `rustls` accepts a certificate as a root. Its parser is stricter than ours.
pub(crate) fn is_anchor(der: &[u8]) -> bool {
    anchor_from_trusted_cert(&CertificateDer::from(der)).is_ok()
}

/// Signature algorithms of roots. Keys of nodes are always P-256.
const ALGORITHMS: &[&dyn rustls_pki_types::SignatureVerificationAlgorithm] = &[
    ring::ECDSA_P256_SHA256,
    ring::ECDSA_P384_SHA384,
    ring::ED25519,
    ring::RSA_PKCS1_2048_8192_SHA256,
    ring::RSA_PKCS1_2048_8192_SHA384,
    ring::RSA_PKCS1_2048_8192_SHA512,
];

/// Their public keys, as they begin in DER after the length: RSA, P-256, P-384 and Ed25519.
const KEYS: [&[u8]; 4] = [
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01",
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22",
    b"\x06\x03\x2b\x65\x70",
];

/// Whether signatures of this key can be checked: what a root of another kind signs, no node would
/// believe.
pub(crate) fn can_check(public_der: &[u8]) -> bool {
    // Two sequences with their lengths stand before it.
    let begins =
        |key: &&[u8]| (2..=8).any(|at| public_der.get(at..).is_some_and(|it| it.starts_with(key)));
    KEYS.iter().any(begins)
}

fn check(
    chain: &[Vec<u8>],
    roots_pem: &str,
    now: Timestamp,
    usage: KeyUsage,
    certificate: &Certificate,
) -> Result<(), VerifyError> {
    let roots = pem::certificates(roots_pem).map_err(|_| VerifyError::Roots)?;
    let roots: Vec<_> = roots.into_iter().map(CertificateDer::from).collect();
    let anchors: Result<Vec<_>, _> = roots.iter().map(anchor_from_trusted_cert).collect();
    let anchors = anchors.map_err(|_| VerifyError::Roots)?;
    if anchors.is_empty() {
        return Err(VerifyError::Roots);
    }
    let mut chain = chain.iter().map(|der| CertificateDer::from(der.as_slice()));
    let own = chain.next().ok_or(CertificateError::Missing)?;
    let own = EndEntityCert::try_from(&own).map_err(|_| CertificateError::Unreadable)?;
    let between: Vec<_> = chain.collect();
    let now = UnixTime::since_unix_epoch(Duration::from_nanos(now.nanos()));
    own.verify_for_usage(ALGORITHMS, &anchors, &between, now, usage, None, None)
        .map(drop)
        .map_err(|error| cause(&error, certificate))
}

fn cause(error: &webpki::Error, certificate: &Certificate) -> VerifyError {
    let node_id = certificate.identity.node_id.clone();
    match error {
        webpki::Error::CertExpired { .. } => {
            VerifyError::Expired { node_id, at: date(certificate.not_after) }
        }
        webpki::Error::CertNotValidYet { .. } => {
            VerifyError::NotYet { node_id, at: date(certificate.not_before) }
        }
        _ => VerifyError::NotIssued { node_id },
    }
}

/// The root that signed a node's certificate directly, as its digest in hex. `None` if none of
/// these did. The certificate may have expired.
#[must_use]
pub fn issuer_of(own_der: &[u8], roots_pem: &str) -> Option<String> {
    let begin = Certificate::from_der(own_der).ok()?.not_before;
    let own = [own_der.to_vec()];
    let roots = pem::certificates(roots_pem).ok()?;
    let root = roots.iter().find(|der| verify(&own, &pem::certificate(der), begin).is_ok())?;
    Some(digest_hex(root))
}

/// Like [`issuer_of`], for the first certificate of a chain.
#[must_use]
pub fn issued_under(chain_pem: &str, roots_pem: &str) -> Option<String> {
    issuer_of(&Certificate::from_pem(chain_pem).ok()?.der, roots_pem)
}
