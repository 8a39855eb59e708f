//! No member is ever cut off: its certificate is always accepted with the roots that are trusted
//! now. Either the certificate's issuer is one of them, or the root that signed the issuer's
//! cross-signed certificate. This holds for any sequence of rotations, and if answers are lost.

use shoal_control::Store;

use crate::bootstrap::Certificate;

pub fn check(store: &Store, node: &str, certificate: &Certificate) {
    let root = store.cluster().and_then(|cluster| cluster.root_ca.as_ref());
    let Some(root) = root.filter(|_| store.node(node).is_some()) else { return };
    let trusted = root.trusted_digests();
    assert!(
        trusted.contains(&certificate.issuer) || trusted.contains(&certificate.signed_by),
        "{node} has {certificate:?}, and trusted are {trusted:?}",
    );
}
