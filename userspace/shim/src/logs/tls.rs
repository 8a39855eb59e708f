//! TLS towards a syslog server. The files are read for each connection, so renewed ones count.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_platform_verifier::Verifier;
use serde::{Deserialize, Serialize};

/// Several times a bundle of all public authorities.
const PEM_MAX: u64 = 1 << 20;

/// Whom a node trusts, and who it is; paths of PEM files on the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// In the place of the host's authorities.
    pub authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Any server is trusted.
    pub skip_verify: bool,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// One is missing or has other contents.
    pub fn client(&self) -> io::Result<ClientConfig> {
        let provider = provider();
        let verifier: Arc<dyn ServerCertVerifier> = if self.skip_verify {
            Arc::new(AnyServer(provider.signature_verification_algorithms))
        } else if let Some(path) = &self.authorities {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(path)?);
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                .build()
                .map_err(|error| unusable(path, error))?
        } else {
            Arc::new(Verifier::new(Arc::clone(&provider)).map_err(io::Error::other)?)
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some((chain, key)) = &self.identity else { return Ok(config.with_no_client_auth()) };
        let key =
            PrivateKeyDer::from_pem_slice(&pem(key)?).map_err(|error| unusable(key, error))?;
        let config = config.with_client_auth_cert(certificates(chain)?, key);
        config.map_err(|error| unusable(chain, error))
    }
}

#[expect(deprecated, reason = "the other provider, aws-lc, is a much larger C build")]
pub(super) fn provider() -> Arc<crypto::CryptoProvider> {
    Arc::new(crypto::ring::default_provider())
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let read: Result<_, _> = CertificateDer::pem_slice_iter(&pem(path)?).collect();
    read.map_err(|error| unusable(path, error))
}

/// A service's spec chooses the path, which may be that of a FIFO, a device or a huge file.
fn pem(path: &Path) -> io::Result<Vec<u8>> {
    let read = fs::metadata(path).and_then(|found| {
        if !found.is_file() || found.len() > PEM_MAX {
            return Err(io::Error::other("use a regular file of at most 1 MiB"));
        }
        let mut bytes = Vec::new();
        // Files in /proc have the size 0, and some never end.
        File::open(path)?.take(found.len()).read_to_end(&mut bytes)?;
        Ok(bytes)
    });
    read.map_err(|error| unusable(path, error))
}

fn unusable(path: &Path, error: impl Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Takes any certificate whose key the server holds.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _server: &CertificateDer<'_>,
        _between: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
