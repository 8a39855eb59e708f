//! The cluster's root: creates or reads one, issues certificates, and rotates to a new root.
//!
//! During a rotation there are two roots. The next root issues certificates. Their chain contains
//! the next root's key once more, signed by the old root. With this link, nodes that trust only the
//! old root accept the certificates, too, so no node is cut off.

use std::ops::Range;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{IssuedCertificate, RootCa, RootRotation, SigningCa};
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, NameConstraints, SubjectKeyIdentifier};
use x509_cert::name::Name;

use crate::certificate::{Certificate, date, digest, digest_hex, parse};
use crate::csr::{Csr, p256_key};
use crate::key::{Key, KeyError};
use crate::names::{Identity, role_name};
use crate::renewal::BACKDATE;
use crate::x509::{self, Template, Use};
use crate::{pem, verify};

/// Name of a root that the cluster created.
const ROOT_NAME: &str = "swarm-ca";

/// 20 years, as in Swarm, so that a root does not expire if it is never rotated.
const ROOT_LIFE: Duration = Duration::from_secs(20 * 365 * 24 * 60 * 60);

/// Why a root cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CaError {
    /// Not PEM, not X.509, or empty.
    #[error("the root certificate cannot be read: it must be one certificate in PEM format")]
    Unreadable,
    /// More than one certificate.
    #[error("expected one root CA certificate, found {count}")]
    Several {
        /// How many.
        count: usize,
    },
    /// The certificate may not sign others.
    #[error("the root certificate is not a CA certificate")]
    NotAuthority,
    /// The certificate may sign only some names.
    #[error("the root certificate has name constraints: it could not sign for every node")]
    Constrained,
    /// The root has expired.
    #[error("the root certificate has expired at {at}")]
    Expired {
        /// When it expired.
        at: String,
    },
    /// The root is not valid yet.
    #[error("the root certificate is not valid before {at}: check the clock")]
    NotYet {
        /// When it becomes valid.
        at: String,
    },
    /// The key cannot be read or used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The key has another algorithm or curve than ECDSA over P-256.
    #[error("the root certificate does not use an ECDSA P-256 key")]
    Algorithm,
    /// Nodes could not check what it signs.
    #[error(
        "the root certificate has an unsupported key type: use ECDSA with P-256 or P-384, RSA or \
         Ed25519"
    )]
    Unverifiable,
    /// The key belongs to another certificate.
    #[error("the private key does not match the root certificate")]
    KeyMismatch,
    /// The cluster does not have the key of its present root, so it cannot sign the link to a new
    /// one.
    #[error(
        "the cluster does not have the key of its current root CA, which must sign the new one: \
         provide the current root with its key first, by \"shoal ca --rotate --ca-cert FILE \
         --ca-key FILE\""
    )]
    Unlinked,
    /// Like [`CaError::Unlinked`], and the cluster does not have the new root's key either.
    #[error("rotating from one external CA to a different external CA is not supported")]
    BothExternal,
    /// The cluster does not have its root's key.
    #[error("the cluster does not have its root CA key: an external CA must sign")]
    NoKey,
}

/// A root certificate. The cluster may or may not have its key.
#[derive(Debug, Clone)]
pub struct RootCertificate {
    der: Vec<u8>,
    subject: Name,
    public_der: Vec<u8>,
    key_id: Vec<u8>,
    not_after: Timestamp,
}

impl RootCertificate {
    /// Reads a root, and checks that it may sign certificates of nodes now.
    ///
    /// # Errors
    /// [`CaError`].
    pub fn parse(cert_pem: &str, now: Timestamp) -> Result<Self, CaError> {
        let ders = pem::certificates(cert_pem).map_err(|_| CaError::Unreadable)?;
        let [der] = ders.as_slice() else {
            let count = ders.len();
            return Err(if count == 0 { CaError::Unreadable } else { CaError::Several { count } });
        };
        let certificate = parse(der).map_err(|_| CaError::Unreadable)?;
        // Nodes could not connect with a root that TLS refuses.
        if !verify::is_anchor(der) {
            return Err(CaError::Unreadable);
        }
        let body = certificate.tbs_certificate();
        let constraints =
            body.get_extension::<BasicConstraints>().map_err(|_| CaError::Unreadable)?;
        let usage = body.get_extension::<KeyUsage>().map_err(|_| CaError::Unreadable)?;
        let may_sign = usage.is_none_or(|(_, usage)| usage.key_cert_sign());
        if !constraints.is_some_and(|(_, it)| it.ca) || !may_sign {
            return Err(CaError::NotAuthority);
        }
        if body.get_extension::<NameConstraints>().map_err(|_| CaError::Unreadable)?.is_some() {
            return Err(CaError::Constrained);
        }
        let not_before = x509::instant(body.validity().not_before);
        let not_after = x509::instant(body.validity().not_after);
        if now < not_before {
            return Err(CaError::NotYet { at: date(not_before) });
        }
        if not_after < now {
            return Err(CaError::Expired { at: date(not_after) });
        }
        let public_der = x509::der(body.subject_public_key_info());
        if !verify::can_check(&public_der) {
            return Err(CaError::Unverifiable);
        }
        let key_id =
            body.get_extension::<SubjectKeyIdentifier>().map_err(|_| CaError::Unreadable)?;
        let key_id = match key_id {
            Some((_, id)) => id.0.as_bytes().to_vec(),
            None => x509::key_id(&public_der),
        };
        Ok(Self {
            der: der.clone(),
            subject: body.subject().clone(),
            public_der,
            key_id,
            not_after,
        })
    }

    /// The certificate as PEM, without any text around it.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::certificate(&self.der)
    }

    /// SHA-256 of the certificate, in hex.
    #[must_use]
    pub fn digest_hex(&self) -> String {
        digest_hex(&self.der)
    }

    /// SHA-256 of the certificate.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        digest(&self.der)
    }
}

/// A root with its key, which issues certificates.
#[derive(Debug, Clone)]
pub struct Root {
    certificate: RootCertificate,
    key: Key,
}

impl Root {
    /// Creates a root named `swarm-ca`, which signs itself and is valid for 20 years.
    ///
    /// `seed` is 32 random bytes, from which the key is made.
    #[must_use]
    pub fn found(seed: &[u8; 32], now: Timestamp) -> Self {
        let key = Key::from_seed(seed);
        let public_der = key.public_der();
        let key_id = x509::key_id(&public_der);
        let mut serial = [0; 16];
        serial.copy_from_slice(&key_id[..16]);
        let name = x509::root_name(ROOT_NAME);
        let template = Template {
            serial,
            issuer: name.clone(),
            issuer_key_id: key_id,
            not_before: now - BACKDATE,
            not_after: now + ROOT_LIFE,
            subject: name,
            public_der: &public_der,
            usage: Use::Authority,
        };
        let cert_pem = pem::certificate(&template.sign(&key));
        let certificate = RootCertificate::parse(&cert_pem, now)
            .expect("a root that was just made is a valid one");
        Self { certificate, key }
    }

    /// Reads a root with its key, from the store or from an operator.
    ///
    /// # Errors
    /// [`CaError`] says what is wrong with the certificate or the key.
    pub fn open(ca: &SigningCa, now: Timestamp) -> Result<Self, CaError> {
        let certificate = RootCertificate::parse(&ca.cert_pem, now)?;
        if ca.key_pem.is_empty() {
            return Err(CaError::NoKey);
        }
        let key = Key::from_pem(&ca.key_pem)?;
        if p256_key(&certificate.public_der).is_none() {
            return Err(CaError::Algorithm);
        }
        if certificate.public_der != key.public_der() {
            return Err(CaError::KeyMismatch);
        }
        Ok(Self { certificate, key })
    }

    /// Certificate and key, as they are stored.
    #[must_use]
    pub fn signing_ca(&self) -> SigningCa {
        SigningCa { cert_pem: self.certificate.pem(), key_pem: self.key.to_pem().to_string() }
    }

    /// The certificate alone.
    #[must_use]
    pub fn certificate(&self) -> &RootCertificate {
        &self.certificate
    }

    /// The certificate as PEM.
    #[must_use]
    pub fn cert_pem(&self) -> String {
        self.certificate.pem()
    }

    /// SHA-256 of the certificate, in hex.
    #[must_use]
    pub fn digest_hex(&self) -> String {
        self.certificate.digest_hex()
    }

    /// SHA-256 of the certificate.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.certificate.digest()
    }

    /// Issues a node's certificate. Returns the chain as PEM, with the node's certificate first.
    ///
    /// The certificate is valid for `life` from now on, but no longer than the root. It is also
    /// valid for the last hour, or for the last `life` if that is shorter. Only the key of the
    /// request is used.
    ///
    /// * `serial` - 16 random bytes.
    /// * `extra_chain_pem` - certificates between this root and the one that others trust. May be
    ///   empty.
    #[must_use]
    pub fn issue(
        &self,
        request: &Csr,
        identity: &Identity,
        now: Timestamp,
        life: Duration,
        serial: [u8; 16],
        extra_chain_pem: &str,
    ) -> String {
        let validity = now - BACKDATE.min(life)..now + life;
        self.certify(request, identity, validity, serial) + extra_chain_pem
    }

    fn certify(
        &self,
        request: &Csr,
        identity: &Identity,
        validity: Range<Timestamp>,
        serial: [u8; 16],
    ) -> String {
        let role = role_name(identity.role);
        let template = Template {
            serial,
            issuer: self.certificate.subject.clone(),
            issuer_key_id: self.certificate.key_id.clone(),
            not_before: validity.start,
            not_after: validity.end.min(self.certificate.not_after),
            subject: x509::node_name(&identity.cluster_id, role, &identity.node_id),
            public_der: request.public_der(),
            usage: Use::Node { dns: [role, &identity.node_id] },
        };
        pem::certificate(&template.sign(&self.key))
    }

    /// Signs a statement in the form of a certificate, and returns its DER. It certifies the root's
    /// own key, so it gives nobody any rights.
    pub(crate) fn attest(&self, subject: Name, now: Timestamp, serial: [u8; 16]) -> Vec<u8> {
        let template = Template {
            serial,
            issuer: self.certificate.subject.clone(),
            issuer_key_id: self.certificate.key_id.clone(),
            not_before: now,
            not_after: self.certificate.not_after,
            subject,
            public_der: &self.certificate.public_der,
            usage: Use::Statement,
        };
        template.sign(&self.key)
    }

    /// Signs the next root's name and key. The result links the two roots, and is PEM.
    ///
    /// * `serial` - 16 random bytes.
    #[must_use]
    pub fn cross_sign(&self, next: &RootCertificate, now: Timestamp, serial: [u8; 16]) -> String {
        let template = Template {
            serial,
            issuer: self.certificate.subject.clone(),
            issuer_key_id: self.certificate.key_id.clone(),
            not_before: now - BACKDATE,
            not_after: next.not_after.min(self.certificate.not_after),
            subject: next.subject.clone(),
            public_der: &next.public_der,
            usage: Use::Authority,
        };
        pem::certificate(&template.sign(&self.key))
    }
}

/// Starts a rotation from the cluster's root to `next`. If an external CA signs, `next` has no key.
///
/// If `next` is the cluster's present root, this only adds or removes its key, and cancels a
/// rotation that is not complete, as in `SwarmKit` (controlapi/`ca_rotation`.go).
///
/// * `serial` - 16 random bytes.
///
/// # Errors
/// [`CaError`] of `next`; [`CaError::Unlinked`] and [`CaError::BothExternal`] if the cluster does
/// not have the key of its present root.
pub fn rotation(
    root_ca: &RootCa,
    next: &SigningCa,
    now: Timestamp,
    serial: [u8; 16],
) -> Result<RootRotation, CaError> {
    let certificate = check(next, now)?;
    let digest = certificate.digest_hex();
    let cross_signed_pem = if digest == root_ca.digest {
        String::new()
    } else {
        // Signed by the root that all nodes trust, even during another rotation.
        let current = root_ca.signing.as_ref().ok_or(CaError::Unreadable)?;
        let current = Root::open(current, now).map_err(|error| match error {
            CaError::NoKey if next.key_pem.is_empty() => CaError::BothExternal,
            CaError::NoKey => CaError::Unlinked,
            error => error,
        })?;
        current.cross_sign(&certificate, now, serial)
    };
    let next = SigningCa { cert_pem: certificate.pem(), key_pem: next.key_pem.clone() };
    Ok(RootRotation { cross_signed_pem, digest, next: Some(next) })
}

/// Checks a root from an operator, with its key if there is one.
///
/// # Errors
/// [`CaError`].
pub fn check(ca: &SigningCa, now: Timestamp) -> Result<RootCertificate, CaError> {
    if ca.key_pem.is_empty() {
        RootCertificate::parse(&ca.cert_pem, now)
    } else {
        Root::open(ca, now).map(|root| root.certificate)
    }
}

/// All roots to trust now, as PEM: the cluster's and, during a rotation, the next one.
#[must_use]
pub fn roots_pem(root_ca: &RootCa) -> String {
    let next = root_ca.rotation.as_ref().and_then(|rotation| rotation.next.as_ref());
    root_ca.signing.iter().chain(next).map(|ca| ca.cert_pem.as_str()).collect()
}

/// SHA-256, in hex, of the root that issues certificates now.
#[must_use]
pub fn issuer_digest(root_ca: &RootCa) -> &str {
    root_ca.rotation.as_ref().map_or(&root_ca.digest, |rotation| &rotation.digest)
}

/// The certificates that follow the node's own in a chain that is issued now.
#[must_use]
pub fn extra_chain_pem(root_ca: &RootCa) -> &str {
    root_ca.rotation.as_ref().map_or("", |rotation| &rotation.cross_signed_pem)
}

/// The root that issues certificates now.
///
/// # Errors
/// [`CaError::Unreadable`] if the cluster has none.
pub fn signing(root_ca: &RootCa) -> Result<&SigningCa, CaError> {
    let next = root_ca.rotation.as_ref().and_then(|rotation| rotation.next.as_ref());
    next.or(root_ca.signing.as_ref()).ok_or(CaError::Unreadable)
}

/// Issues a certificate by the cluster's root or, during a rotation, by the next one, with the link
/// to the old one.
///
/// * `life` - how long it is valid.
/// * `serial` - 16 random bytes.
///
/// # Errors
/// [`CaError`] of the root. [`CaError::NoKey`] if an external CA must sign.
pub fn issue_for(
    root_ca: &RootCa,
    life: Duration,
    request: &Csr,
    identity: &Identity,
    now: Timestamp,
    serial: [u8; 16],
) -> Result<IssuedCertificate, CaError> {
    let root = Root::open(signing(root_ca)?, now)?;
    let extra = extra_chain_pem(root_ca);
    Ok(IssuedCertificate {
        chain_pem: root.issue(request, identity, now, life, serial, extra),
        roots_pem: roots_pem(root_ca),
        role: identity.role.into(),
    })
}

/// Issues a certificate that is valid whenever `held` is, and also for an hour before and after
/// `now`. Every peer that accepts `held` accepts it too, even if the clock behind `now` is wrong.
///
/// # Errors
/// As [`issue_for`].
pub fn widen(
    root_ca: &RootCa,
    held: &Certificate,
    request: &Csr,
    now: Timestamp,
    serial: [u8; 16],
) -> Result<IssuedCertificate, CaError> {
    let root = Root::open(signing(root_ca)?, now)?;
    let validity = held.not_before.min(now - BACKDATE)..held.not_after.max(now + BACKDATE);
    let own = root.certify(request, &held.identity, validity, serial);
    Ok(IssuedCertificate {
        chain_pem: own + extra_chain_pem(root_ca),
        roots_pem: roots_pem(root_ca),
        role: held.identity.role.into(),
    })
}
