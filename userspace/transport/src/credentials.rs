//! Credentials of a node: the certificate that it presents, and the roots that it trusts.
//!
//! Clones share one content, which is replaced as a whole: a handshake sees the old certificate
//! with the old roots or the new with the new.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore, ServerConfig};
use shoal_identity::{Certificate, Identity, Key, Recovery};
use tokio::sync::watch;

use crate::epochs::{self, Epochs};
use crate::verify::{self, CredentialsError, Managers, Members};

/// A node's certificate and key, and the roots it trusts.
#[derive(Clone)]
pub struct Credentials(Arc<Inner>);

struct Inner {
    held: ArcSwap<CurrentCredentials>,
    /// Replacing is one at a time.
    writing: Mutex<()>,
    changes: watch::Sender<u64>,
}

/// One content.
pub(crate) struct CurrentCredentials {
    certificate: Certificate,
    issuer_digest: String,
    roots_pem: String,
    pub(crate) epochs: Epochs,
    pub(crate) own: Arc<CertifiedKey>,
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) members: Arc<Members>,
    pub(crate) server: Arc<ServerConfig>,
}

impl Credentials {
    /// * `chain_pem` - the node's certificate, then what stands between it and a root, then
    ///   the issuing manager's [`Recovery`] if it has one.
    /// * `key` - the certificate's.
    /// * `roots_pem` - every root to trust.
    ///
    /// Validity in time is not looked at: that is the other side's to judge.
    ///
    /// # Errors
    /// When one of them cannot be read, or the key is not the certificate's.
    pub fn new(chain_pem: &str, key: &Key, roots_pem: &str) -> Result<Self, CredentialsError> {
        let epochs = Epochs::default().enter(Recovery::from_pem(chain_pem));
        let held = CurrentCredentials::new(own(chain_pem, key)?, roots_pem, epochs)?;
        Ok(Self(Arc::new(Inner {
            held: ArcSwap::from_pointee(held),
            writing: Mutex::default(),
            changes: watch::Sender::new(0),
        })))
    }

    /// Takes a renewed certificate; open connections go on with the one that they began with.
    ///
    /// # Errors
    /// As [`new`](Self::new), and when the certificate is for another node or cluster. All stays as
    /// it was then.
    pub fn replace(
        &self,
        chain_pem: &str,
        key: &Key,
        roots_pem: &str,
    ) -> Result<(), CredentialsError> {
        let _writing = self.0.writing.lock();
        let epochs = self.held().epochs.clone().enter(Recovery::from_pem(chain_pem));
        let held = CurrentCredentials::new(own(chain_pem, key)?, roots_pem, epochs)?;
        let (expected, found) = (self.identity(), &held.certificate.identity);
        if (&expected.node_id, &expected.cluster_id) != (&found.node_id, &found.cluster_id) {
            let name = |of: &Identity| format!("{}/{}", of.node_id, of.cluster_id);
            return Err(CredentialsError::OtherNode {
                expected: name(&expected),
                found: name(found),
            });
        }
        self.put(held);
        Ok(())
    }

    /// Trusts these roots from now on, and no others.
    ///
    /// # Errors
    /// When they cannot be read; those so far stay then.
    pub fn trust(&self, roots_pem: &str) -> Result<(), CredentialsError> {
        let _writing = self.0.writing.lock();
        let held = self.held();
        self.put(CurrentCredentials::new(Arc::clone(&held.own), roots_pem, held.epochs.clone())?);
        Ok(())
    }

    /// Takes note of a recovery from a trusted source. An older one than the known one is ignored.
    pub fn learn(&self, recovery: Recovery) {
        if recovery.epoch > self.known_epoch() {
            self.change_epochs(recovery, Epochs::learn);
        }
    }

    /// Declares that this node's manager descends from a recovery.
    pub fn enter(&self, recovery: Recovery) {
        if recovery.epoch > self.own_epoch() {
            self.change_epochs(recovery, Epochs::enter);
        }
    }

    /// The newest forced recovery that this node knows of. It follows no manager from before it.
    #[must_use]
    pub fn recovery(&self) -> Option<Recovery> {
        self.held().epochs.known.clone()
    }

    /// The epoch of [`recovery`](Self::recovery), or 0.
    #[must_use]
    pub fn known_epoch(&self) -> u64 {
        epochs::epoch(self.held().epochs.known.as_ref())
    }

    /// The recovery after which a manager on this node must not serve any more.
    #[must_use]
    pub fn superseded_by(&self) -> Option<Recovery> {
        let epochs = &self.held().epochs;
        epochs.superseding(epochs::epoch(epochs.own.as_ref())).cloned()
    }

    pub(crate) fn own_epoch(&self) -> u64 {
        epochs::epoch(self.held().epochs.own.as_ref())
    }

    fn change_epochs(&self, recovery: Recovery, change: fn(Epochs, Option<Recovery>) -> Epochs) {
        let _writing = self.0.writing.lock();
        let held = self.held();
        if recovery.cluster_id == held.certificate.identity.cluster_id {
            let epochs = change(held.epochs.clone(), Some(recovery));
            let new = CurrentCredentials::new(Arc::clone(&held.own), &held.roots_pem, epochs);
            self.put(new.expect("the certificate and the roots were accepted before"));
        }
    }

    /// Who this node is.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.held().certificate.identity.clone()
    }

    /// This node's certificate.
    #[must_use]
    pub fn certificate(&self) -> Certificate {
        self.held().certificate.clone()
    }

    /// The roots that are trusted, in PEM.
    #[must_use]
    pub fn roots_pem(&self) -> String {
        self.held().roots_pem.clone()
    }

    /// Digest, in hex, of the trusted root that signed this node's certificate; empty when it is
    /// none of them.
    #[must_use]
    pub fn issuer_digest(&self) -> String {
        self.held().issuer_digest.clone()
    }

    /// Counts up with each replacement of the certificate or the roots, and each new recovery.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// How often the content was replaced: a connection that was made under another one is worth
    /// making anew.
    #[must_use]
    pub fn generation(&self) -> u64 {
        *self.0.changes.borrow()
    }

    pub(crate) fn held(&self) -> Arc<CurrentCredentials> {
        self.0.held.load_full()
    }

    fn put(&self, held: CurrentCredentials) {
        self.0.held.store(Arc::new(held));
        self.0.changes.send_modify(|count| *count += 1);
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.identity()).finish()
    }
}

impl CurrentCredentials {
    fn new(
        own: Arc<CertifiedKey>,
        roots_pem: &str,
        epochs: Epochs,
    ) -> Result<Self, CredentialsError> {
        let certificate = Certificate::from_der(&own.cert[0])
            .map_err(|error| CredentialsError::Certificate { reason: error.to_string() })?;
        let (roots, ders) = roots(roots_pem)?;
        let cluster_id = &certificate.identity.cluster_id;

        let showing = |mut chain: Vec<CertificateDer<'static>>, recovery: &Option<Recovery>| {
            chain.extend(recovery.iter().map(|recovery| recovery.der.clone().into()));
            Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, Arc::clone(&own.key))))
        };

        let managers = Managers::new(Arc::clone(&roots), cluster_id.clone())?;
        let mut client = verify::client()
            .with_custom_certificate_verifier(Arc::new(managers))
            .with_client_cert_resolver(showing(own.cert.clone(), &epochs.known));
        verify::tune_client(&mut client);

        // A stranger knows the digest of a root, and finds the root itself here.
        let mut shown = own.cert.clone();
        shown.extend(ders.iter().filter(|der| !own.cert.contains(der)).cloned());
        let members = Arc::new(Members::new(Arc::clone(&roots), cluster_id.clone())?);
        let mut server = verify::server()
            .with_client_cert_verifier(Arc::clone(&members) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(showing(shown, &epochs.own));
        verify::tune_server(&mut server);

        Ok(Self {
            issuer_digest: issuer(&certificate, &ders),
            certificate,
            roots_pem: roots_pem.to_owned(),
            epochs,
            own,
            roots,
            client: Arc::new(client),
            members,
            server: Arc::new(server),
        })
    }
}

/// Digest of the root whose key signed the certificate: the chain of the certificate alone ends
/// there.
fn issuer(certificate: &Certificate, roots: &[CertificateDer<'_>]) -> String {
    let signed = |root: &&CertificateDer<'_>| {
        let root = shoal_identity::pem::certificate(root);
        shoal_identity::verify(
            std::slice::from_ref(&certificate.der),
            &root,
            certificate.not_before,
        )
        .is_ok()
    };
    roots.iter().find(signed).map(|root| shoal_identity::digest_hex(root)).unwrap_or_default()
}

/// The node's own certificate with its key.
fn own(chain_pem: &str, key: &Key) -> Result<Arc<CertifiedKey>, CredentialsError> {
    let error = |reason: String| CredentialsError::Certificate { reason };
    let mut chain = certificates(chain_pem).map_err(error)?;
    chain.retain(|der| Recovery::from_der(der).is_none());
    let der = PrivatePkcs8KeyDer::from(key.to_pkcs8_der().to_vec());
    let own = CertifiedKey::from_der(chain, PrivateKeyDer::Pkcs8(der), verify::provider());
    own.map(Arc::new).map_err(|problem| match problem {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => CredentialsError::Key,
        other => error(other.to_string()),
    })
}

type Roots = (Arc<RootCertStore>, Vec<CertificateDer<'static>>);

/// The roots, for verifying and as they are.
pub(crate) fn roots(pem: &str) -> Result<Roots, CredentialsError> {
    let error = |reason: String| CredentialsError::Roots { reason };
    let ders = certificates(pem).map_err(error)?;
    let mut store = RootCertStore::empty();
    for der in &ders {
        store.add(der.clone()).map_err(|problem| error(problem.to_string()))?;
    }
    Ok((Arc::new(store), ders))
}

/// At least one certificate.
fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let ders: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let ders = ders.map_err(|error| error.to_string())?;
    if ders.is_empty() { Err("it contains no certificate".into()) } else { Ok(ders) }
}
