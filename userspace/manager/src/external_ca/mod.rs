//! Asks a signer outside of the cluster for a node's certificate, by CFSSL's `sign` call.
//!
//! The signer is asked over TLS with this manager's certificate, so it can tell managers from
//! others. Its answer is believed only as far as it goes: the certificate must be for the key and
//! the node that were asked for and lead to the cluster's root. How long it lives is the signer's
//! decision. Signers are asked in their order; the first one that answers well is enough.
//!
//! Source: CFSSL, doc/api/endpoint_sign.txt; `SwarmKit`, ca/external.go.

use std::error::Error;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use reqwest::redirect::Policy;
use reqwest::{Body, Client, StatusCode, Url};
use serde::{Deserialize, Serialize};
use shoal_api::time::Timestamp;
use shoal_api::{ExternalCa, IssuedCertificate, RootCa};
use shoal_identity::{Csr, Identity, VerifyError, ca, pem, role_name, verify_issued};
use shoal_transport::{Credentials, https_config};

/// For the whole of one question, as `SwarmKit` has it: a joining node waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The limit for connecting, including the TLS handshake. A signer may be far away.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Longer answers are not read: a certificate takes less than 2 KiB.
const MAX_ANSWER: usize = 64 << 10;

/// Longer reasons are cut: they end in logs and in what users see.
const MAX_REASON: usize = 200;

/// Why no external signer gave a certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExternalCaError {
    /// The cluster's specification names none, and the cluster has no key of its own.
    #[error("the cluster does not have its root CA key, and no external CA is set")]
    None,
    /// Not `https://HOST[:PORT]/PATH`.
    #[error("external CA: {url:?} is not of the form https://HOST[:PORT]/PATH")]
    Url { url: String },
    /// Not there, or not trusted.
    #[error("external CA {url} cannot be reached: {cause}")]
    Unreachable { url: String, cause: String },
    /// No answer in time.
    #[error("external CA {url} did not respond within {} s", TIMEOUT.as_secs())]
    Timeout { url: String },
    /// The connection ended, or it does not speak HTTP.
    #[error("external CA {url} did not respond: {cause}")]
    Broken { url: String, cause: String },
    /// It said no.
    #[error("external CA {url} refused to sign: {reason}")]
    Refused { url: String, reason: String },
    /// What came is not what CFSSL answers.
    #[error("external CA {url} returned an invalid CFSSL response (HTTP status {status})")]
    Answer { url: String, status: u16 },
    /// What it signed is of no use.
    #[error("external CA {url} returned an invalid certificate: {cause}")]
    Certificate { url: String, cause: VerifyError },
}

/// Asks the signers for a certificate of `identity` for the key in `request`.
///
/// The answer's chain has the link to the old root in it while the cluster rolls over.
///
/// # Errors
/// That of the signer asked last; those before it are logged.
pub(crate) async fn sign(
    signers: &[ExternalCa],
    credentials: &Credentials,
    root_ca: &RootCa,
    request: &Csr,
    identity: &Identity,
    now: Timestamp,
) -> Result<IssuedCertificate, ExternalCaError> {
    let mut failure = ExternalCaError::None;
    for signer in signers {
        let asked = tokio::time::timeout(TIMEOUT, ask(signer, credentials, request, identity));
        let answer = match asked.await {
            Ok(Ok(certificate)) => take(signer, root_ca, certificate, request, identity, now),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(ExternalCaError::Timeout { url: signer.url.clone() }),
        };
        match answer {
            Ok(issued) => return Ok(issued),
            Err(error) => {
                tracing::warn!(node.id = %identity.node_id, %error, "no certificate was signed");
                failure = error;
            }
        }
    }
    Err(failure)
}

/// CFSSL's `signer.SignRequest`, the fields that `SwarmKit` fills in.
#[derive(Serialize)]
struct SignRequest<'a> {
    certificate_request: String,
    hosts: [&'a str; 2],
    subject: Subject<'a>,
}

#[derive(Serialize)]
struct Subject<'a> {
    #[serde(rename = "CN")]
    common_name: &'a str,
    names: [Name<'a>; 1],
}

#[derive(Serialize)]
struct Name<'a> {
    #[serde(rename = "O")]
    organization: &'a str,
    #[serde(rename = "OU")]
    unit: &'a str,
}

/// CFSSL's `api.Response`.
#[derive(Deserialize)]
struct Response {
    success: bool,
    result: Option<Signed>,
    #[serde(default)]
    errors: Vec<Message>,
}

#[derive(Deserialize)]
struct Signed {
    certificate: String,
}

#[derive(Deserialize)]
struct Message {
    #[serde(default)]
    message: String,
}

/// One question to one signer: the certificate as it came.
async fn ask(
    signer: &ExternalCa,
    credentials: &Credentials,
    request: &Csr,
    identity: &Identity,
) -> Result<String, ExternalCaError> {
    let url = || signer.url.clone();
    let target = parse_url(&signer.url).ok_or_else(|| ExternalCaError::Url { url: url() })?;
    let role = role_name(identity.role);
    let name = Name { organization: &identity.cluster_id, unit: role };
    let body = SignRequest {
        certificate_request: pem::request(request.der()),
        hosts: [role, &identity.node_id],
        subject: Subject { common_name: &identity.node_id, names: [name] },
    };
    let unreachable =
        |error: &dyn Error| ExternalCaError::Unreachable { url: url(), cause: root_cause(error) };
    let broken =
        |error: &dyn Error| ExternalCaError::Broken { url: url(), cause: root_cause(error) };
    let roots = (!signer.cacert_pem.is_empty()).then_some(signer.cacert_pem.as_str());
    let tls = https_config(credentials, roots).map_err(|error| unreachable(&error))?;
    // The manager's certificate goes only to the configured server.
    let client =
        Client::builder().tls_backend_preconfigured(tls).no_proxy().redirect(Policy::none());
    let client =
        client.connect_timeout(CONNECT_TIMEOUT).build().map_err(|error| unreachable(&error))?;
    let response = client.post(target).json(&body).send().await;
    let response = response
        .map_err(|error| if error.is_connect() { unreachable(&error) } else { broken(&error) })?;
    let status = response.status();
    let body = Limited::new(Body::from(response), MAX_ANSWER).collect().await;
    read(signer, status, &body.map_err(|error| broken(&*error))?.to_bytes())
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn read(signer: &ExternalCa, status: StatusCode, body: &[u8]) -> Result<String, ExternalCaError> {
    let url = signer.url.clone();
    let status = status.as_u16();
    let Ok(response) = serde_json::from_slice::<Response>(body) else {
        return Err(ExternalCaError::Answer { url, status });
    };
    match response {
        Response { success: true, result: Some(signed), .. } => Ok(signed.certificate),
        Response { errors, .. } => {
            let reasons: Vec<_> = errors.into_iter().map(|error| error.message).collect();
            Err(ExternalCaError::Refused { url, reason: short(&reasons.join("; ")) })
        }
    }
}

/// Checks what a signer made, and adds the link to the old root while there are two.
fn take(
    signer: &ExternalCa,
    root_ca: &RootCa,
    certificate: String,
    request: &Csr,
    identity: &Identity,
    now: Timestamp,
) -> Result<IssuedCertificate, ExternalCaError> {
    // By the root that certificates are issued under now, and no older one: a signer that still
    // has the old key would hold up the roll-over for ever.
    let root = ca::signing(root_ca).map_or("", |root| root.cert_pem.as_str());
    verify_issued(&certificate, root, request, identity, now)
        .map_err(|cause| ExternalCaError::Certificate { url: signer.url.clone(), cause })?;
    // What the signer put around its sections goes.
    let chain = pem::certificates(&certificate).unwrap_or_default();
    let mut chain_pem: String = chain.iter().map(|der| pem::certificate(der)).collect();
    chain_pem.push_str(ca::extra_chain_pem(root_ca));
    let roots_pem = ca::roots_pem(root_ca);
    Ok(IssuedCertificate { chain_pem, roots_pem, role: identity.role.into() })
}

/// Accepts an HTTPS URL without a user name or password.
fn parse_url(url: &str) -> Option<Url> {
    Url::parse(url).ok().filter(|url| url.scheme() == "https" && !url.authority().contains('@'))
}

/// One line of bearable length: it comes from another program.
fn short(reason: &str) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    reason.chars().take(MAX_REASON).map(plain).collect()
}

#[cfg(test)]
mod tests;
