//! Root certificates for tests.

use shoal_api::{Cluster, Node, NodeCertificate, RootCa, RootRotation, SigningCa};

/// A root made once for these tests.
pub const ROOT: &str = include_str!("root.pem");

/// A cluster with a root, maybe on its way to another one.
pub fn cluster(next: Option<&str>) -> Cluster {
    let ca =
        |cert_pem: &str| Some(SigningCa { cert_pem: cert_pem.to_owned(), ..SigningCa::default() });
    let rotation = next.map(|digest| RootRotation {
        next: ca("next"),
        digest: digest.to_owned(),
        ..RootRotation::default()
    });
    let signing = ca(ROOT);
    let root_ca = RootCa { signing, digest: "aa".into(), rotation, ..RootCa::default() };
    Cluster { id: "c".into(), root_ca: Some(root_ca), ..Cluster::default() }
}

/// A node with a certificate under the root of a digest.
pub fn under(digest: &str) -> Node {
    let certificate =
        NodeCertificate { issuer_digest: digest.to_owned(), ..NodeCertificate::default() };
    Node { id: digest.to_owned(), certificate: Some(certificate), ..Node::default() }
}
