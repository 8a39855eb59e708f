//! How a simulated cluster begins and is joined. Certificates and keys are fakes: the control
//! plane only compares their digests.

use shoal_api::{JoinRequest, JoinTokens, NodeDescription, RootCa, SigningCa, features, token};
use shoal_control::{Founding, Store};

/// The parts of a certificate that trust depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The root that issued it.
    pub issuer: String,
    /// The root that signed the issuer's cross-signed certificate, which is in the chain.
    pub signed_by: String,
}

impl Certificate {
    /// A certificate as the leader issues it now.
    pub fn issue(store: &Store) -> Self {
        let root = store.cluster().and_then(|cluster| cluster.root_ca.clone());
        let root = root.expect("there is a root");
        Self { issuer: root.issuer_digest().to_owned(), signed_by: root.digest }
    }
}

/// The first state of a cluster that this node founds.
pub fn founding(node: JoinRequest) -> Founding {
    let signing = Some(SigningCa { cert_pem: "CERT".into(), key_pem: "KEY".into() });
    let root_ca = RootCa { signing, tokens: Some(tokens()), digest: digest(), ..RootCa::default() };
    Founding { node, root_ca, ..Founding::default() }
}

/// The tokens that a cluster starts with.
pub fn tokens() -> JoinTokens {
    let token = |secret| token::compose(&digest(), secret).expect("it is a digest");
    JoinTokens { worker: token("w"), manager: token("m") }
}

/// A node's request to join from the host with this number. It has no token yet.
pub fn join_request(node_id: &str, host: u32) -> JoinRequest {
    JoinRequest {
        node_id: node_id.to_owned(),
        description: Some(description()),
        addr: format!("10.88.0.{host}:2377"),
        data_path_addr: format!("10.88.0.{host}"),
        ..JoinRequest::default()
    }
}

/// What every simulated node says of itself: it runs this release.
pub fn description() -> NodeDescription {
    NodeDescription { feature_level: features::LEVEL, ..NodeDescription::default() }
}

fn digest() -> String {
    format!("{:064x}", 1)
}
