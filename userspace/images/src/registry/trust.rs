//! Registries with an authority of their own.
//!
//! Many have a certificate that `openssl req -x509` made, which is its own authority. As a server's
//! it breaks a rule that this verifier keeps and Docker's does not: who has put that very
//! certificate beside the registry's name means it.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as TlsError, SignatureScheme,
};
use rustls_platform_verifier::Verifier;

/// How to speak to a registry for which there are certificates.
///
/// * `authorities` - in PEM.
/// * `identity` - certificate and key of who asks, in PEM.
///
/// # Errors
/// What is wrong with them.
pub(super) fn config(
    authorities: &[String],
    identity: Option<&str>,
) -> Result<ClientConfig, String> {
    let certificates = |pem: &str| {
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        read.map_err(|error| error.to_string())
    };
    let own: Vec<Vec<_>> =
        authorities.iter().map(|pem| certificates(pem)).collect::<Result<_, _>>()?;
    let (own, provider) = (own.concat(), Arc::new(provider()));
    let usual = Verifier::new_with_extra_roots(own.iter().cloned(), Arc::clone(&provider));
    let usual = usual.map_err(|error| error.to_string())?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Trust { usual, own }));
    let Some(identity) = identity else { return Ok(config.with_no_client_auth()) };
    let key =
        PrivateKeyDer::from_pem_slice(identity.as_bytes()).map_err(|error| error.to_string())?;
    config.with_client_auth_cert(certificates(identity)?, key).map_err(|error| error.to_string())
}

#[expect(deprecated, reason = "the other provider, aws-lc, is a much larger C build")]
pub(super) fn provider() -> CryptoProvider {
    ring::default_provider()
}

#[derive(Debug)]
struct Trust {
    usual: Verifier,
    own: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        match self.usual.verify_server_cert(server, between, name, ocsp, now) {
            Err(TlsError::InvalidCertificate(CertificateError::Other(_)))
                if self.own.iter().any(|own| own.as_ref() == server.as_ref()) =>
            {
                verify_server_name(&ParsedCertificate::try_from(server)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.usual.verify_tls12_signature(message, server, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.usual.verify_tls13_signature(message, server, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
