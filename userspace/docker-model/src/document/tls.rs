//! `TLSInfo`: the subject and public key of a root certificate.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use shoal_api::{Cluster, Node, SigningCa};
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};

/// The cluster's roots: while one replaces another there are two.
#[derive(Debug, Default)]
pub struct Roots {
    /// Digest and PEM of each, the one to come first.
    known: Vec<(String, String)>,
    /// Whether one replaces another.
    pub rotating: bool,
}

impl Roots {
    /// Reads them off the cluster.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        let Some(root) = &cluster.root_ca else {
            return Self::default();
        };
        let pem = |ca: &Option<SigningCa>| ca.clone().unwrap_or_default().cert_pem;
        let next = root.rotation.as_ref().map(|next| (next.digest.clone(), pem(&next.next)));
        let rotating = next.is_some();
        let now = (root.digest.clone(), pem(&root.signing));
        Self { known: next.into_iter().chain([now]).collect(), rotating }
    }

    /// The root that members trust whatever happens: the old one while it is replaced.
    #[must_use]
    pub fn trusted(&self) -> Value {
        self.known.last().map_or(Value::Null, |(_, pem)| info(pem))
    }

    /// Digest of the root that every certificate is to be under; empty without a CA.
    #[must_use]
    pub fn desired(&self) -> &str {
        self.known.first().map_or("", |(digest, _)| digest)
    }

    /// The root that members trust whatever happens, in PEM: the old one while it is replaced.
    #[must_use]
    pub fn trusted_pem(&self) -> &str {
        self.known.last().map_or("", |(_, pem)| pem)
    }

    /// Whether a node's certificate is under the desired root; `None` when that is not known.
    #[must_use]
    pub fn is_current(&self, node: &Node) -> Option<bool> {
        let issuer = &node.certificate.as_ref()?.issuer_digest;
        (!self.desired().is_empty()).then(|| issuer == self.desired())
    }

    /// The root that a node's certificate is under.
    #[must_use]
    pub fn issuer(&self, node: &Node) -> Value {
        let digest = node.certificate.as_ref().map(|certificate| &certificate.issuer_digest);
        let known = self.known.iter().find(|(known, _)| Some(known) == digest);
        known.map_or_else(|| json!({}), |(_, pem)| info(pem))
    }
}

/// An empty object for what is no certificate.
fn info(pem: &str) -> Value {
    read(pem).unwrap_or_else(|| json!({}))
}

fn read(pem: &str) -> Option<Value> {
    let (_, rest) = pem.split_once("-----BEGIN CERTIFICATE-----")?;
    let text: String = rest.split_once("-----END")?.0.split_whitespace().collect();
    let root = Certificate::from_der(&STANDARD.decode(text).ok()?).ok()?;
    let root = root.tbs_certificate();
    Some(json!({
        "TrustRoot": pem,
        "CertIssuerSubject": STANDARD.encode(root.subject().to_der().ok()?),
        "CertIssuerPublicKey": STANDARD.encode(root.subject_public_key_info().to_der().ok()?),
    }))
}
