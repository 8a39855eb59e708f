//! Mutual TLS for the ports that serve users' tools, with certificates of the operator's own CA.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use shoal_api::text;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// * `dir` - with `ca.pem`, `cert.pem` and `key.pem`.
///
/// # Errors
/// A file is missing or makes no sense.
pub fn config(dir: &Path) -> anyhow::Result<ServerConfig> {
    let read = |name: &str| -> anyhow::Result<String> {
        let path = dir.join(name);
        let bytes = std::fs::read(&path);
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(text::decode_lossy(&bytes))
    };
    let certificates = |name: &str| -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let (path, text) = (dir.join(name), read(name)?);
        let found = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let found = found.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(!found.is_empty(), "{} has no certificate", path.display());
        Ok(found)
    };
    let mut roots = RootCertStore::empty();
    for root in certificates("ca.pem")? {
        roots.add(root).with_context(|| format!("{}/ca.pem", dir.display()))?;
    }
    let key = PrivateKeyDer::from_pem_slice(read("key.pem")?.as_bytes());
    let key = key.with_context(|| format!("cannot read {}/key.pem", dir.display()))?;
    let provider = Arc::clone(&shoal_transport::PROVIDER);
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config?.with_client_cert_verifier(clients.build()?);
    let config = config.with_single_cert(certificates("cert.pem")?, key);
    config.with_context(|| format!("{}/cert.pem and key.pem", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("/ca.pem"), "{error:#}");
        std::fs::write(dir.path().join("ca.pem"), "no certificate").unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").ends_with("ca.pem has no certificate"), "{error:#}");
        let root = shoal_identity::Root::found(&[7; 32], shoal_api::time::Timestamp::default());
        // As an editor of Windows saves it.
        let saved = format!("\u{feff}{}", root.cert_pem());
        std::fs::write(dir.path().join("ca.pem"), saved).unwrap();
        let error = config(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("/key.pem"), "{error:#}");
    }
}
