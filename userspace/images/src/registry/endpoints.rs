//! Endpoints of a registry: its mirrors, itself over TLS, and plain HTTP where that is allowed.
//!
//! Certificates are those that this host trusts, and what Docker's directory has for the registry:
//! `HOST[:PORT]/*.crt` for its own authority, `NAME.cert` with `NAME.key` for who asks.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Client;
use shoal_api::text;

use super::insecure::Insecure;
use super::manifest_cache::ManifestCache;
use super::response::{RegistryError, innermost};
use super::{proxy, trust};

/// How long a connection may take to be made.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a registry may be silent in the middle of an answer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The registry of names without one, and the host that answers for it.
const DOCKER_HUB: (&str, &str) = ("docker.io", "registry-1.docker.io");

/// What this node knows of registries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registries {
    insecure: Insecure,
    /// Addresses of servers that have Docker Hub's images, too.
    mirrors: Vec<String>,
    /// Docker's directory of certificates.
    certificates: PathBuf,
    pub(super) manifests: ManifestCache,
}

/// Where to ask, and with what.
pub(super) struct Endpoint {
    pub(super) client: Client,
    /// Up to the host and its port.
    pub(super) base: String,
    pub(super) is_mirror: bool,
    /// Logins may be sent without encryption.
    pub(super) is_open: bool,
}

impl Endpoint {
    /// To a registry that needs a certificate.
    #[cfg(test)]
    pub(super) fn trusting(directory: &Path, base: &str) -> Result<Self, RegistryError> {
        let client = client(directory, false)?;
        Ok(Self { client, base: base.to_owned(), is_mirror: false, is_open: false })
    }
}

impl Registries {
    /// * `insecure` - `HOST[:PORT]` and networks, as `10.0.0.0/8`.
    /// * `mirrors` - `https://HOST[:PORT]`.
    pub(crate) fn new(insecure: &[String], mirrors: &[String], certificates: PathBuf) -> Self {
        let mirrors = mirrors.iter().map(|it| it.trim_end_matches('/').to_owned()).collect();
        Self {
            insecure: Insecure::new(insecure),
            mirrors,
            certificates,
            manifests: ManifestCache::default(),
        }
    }

    /// The ways to a registry, in the order in which they are tried.
    pub(super) async fn endpoints(&self, domain: &str) -> Result<Vec<Endpoint>, RegistryError> {
        let mut endpoints = Vec::new();
        for (base, is_mirror) in self.addresses(domain) {
            let host = base.split_once("://").map_or(base.as_str(), |(_, host)| host);
            let is_open = self.insecure.has(host).await;
            let client = client(&self.certificates.join(host), is_open)?;
            let plain = Endpoint {
                client: client.clone(),
                base: base.replacen("https:", "http:", 1),
                is_mirror,
                is_open,
            };
            let has_plain = is_open && plain.base != base;
            endpoints.push(Endpoint { client, base, is_mirror, is_open });
            endpoints.extend(has_plain.then_some(plain));
        }
        Ok(endpoints)
    }

    /// Who has a registry's images, and whether it is a mirror.
    fn addresses(&self, domain: &str) -> Vec<(String, bool)> {
        let is_hub = domain == DOCKER_HUB.0;
        let host = if is_hub { DOCKER_HUB.1 } else { domain };
        let mirrors = self.mirrors.iter().filter(|_| is_hub).map(|mirror| (mirror.clone(), true));
        mirrors.chain([(format!("https://{host}"), false)]).collect()
    }
}

/// * `directory` - the registry's certificates, if it has any there.
fn client(directory: &Path, any_certificate: bool) -> Result<Client, RegistryError> {
    // The first caller of the process sets it; all of them want the same one.
    let _ = trust::provider().install_default();
    let unreadable = |reason: String| {
        RegistryError::Refused(format!(
            "cannot use the certificates in {}: {reason}",
            directory.display()
        ))
    };
    let mut builder = Client::builder()
        .proxy(proxy::from_environment())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")));
    let own = Own::read(directory).map_err(|error| unreadable(error.to_string()))?;
    if any_certificate {
        builder = builder.tls_danger_accept_invalid_certs(true);
    } else if !own.authorities.is_empty() || own.identity.is_some() {
        let config = trust::config(&own.authorities, own.identity.as_deref());
        builder = builder.tls_backend_preconfigured(config.map_err(unreadable)?);
    }
    builder.build().map_err(|error| {
        let reason = innermost(&error);
        RegistryError::Refused(format!(
            "cannot create the registry client: {reason}; is this host's package ca-certificates \
             installed?"
        ))
    })
}

/// What Docker's directory has for one registry.
#[derive(Default)]
struct Own {
    authorities: Vec<String>,
    /// Certificate and key.
    identity: Option<String>,
}

impl Own {
    fn read(directory: &Path) -> io::Result<Self> {
        let mut own = Self::default();
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(own),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            match path.extension().and_then(OsStr::to_str) {
                Some("crt") => own.authorities.extend(authority(&path)?),
                Some("cert") => {
                    let key = read_pem(&path.with_extension("key"))?;
                    own.identity = Some([read_pem(&path)?, key].join("\n"));
                }
                _ => {}
            }
        }
        Ok(own)
    }
}

/// The text of a file; an error says which of the directory's it is.
fn read_pem(path: &Path) -> io::Result<String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
    Ok(text::decode_lossy(&fs::read(path).map_err(named)?))
}

/// Certificates in PEM. As with Docker, a file without any is no reason not to ask the registry.
fn authority(path: &Path) -> io::Result<Option<String>> {
    let pem = read_pem(path)?;
    let is_pem = pem.contains("-----BEGIN CERTIFICATE-----");
    if !is_pem {
        tracing::warn!(
            file = %path.display(),
            "no certificate in PEM format, so it is not trusted"
        );
    }
    Ok(is_pem.then_some(pem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_hub_is_asked_after_its_mirrors_and_others_have_none() {
        let mirrors = ["https://mirror.example/".into(), "http://127.0.0.1:5000".into()];
        let registries = Registries::new(&[], &mirrors, PathBuf::new());
        let check = |domain: &str, expected: &[&str]| {
            let addresses = registries.addresses(domain);
            let addresses: Vec<_> = addresses.iter().map(|(base, _)| base.as_str()).collect();
            assert_eq!(addresses, expected, "{domain}");
        };
        let hub = "https://registry-1.docker.io";
        check("docker.io", &["https://mirror.example", "http://127.0.0.1:5000", hub]);
        check("reg.example:5000", &["https://reg.example:5000"]);
    }

    #[tokio::test]
    async fn certificates_are_looked_for_by_the_host_and_port_that_are_asked() {
        let dir = tempfile::tempdir().unwrap();
        // A certificate without its key shows which directory was read.
        for name in ["127.0.0.1:5000", "127.0.0.2", "[::1]:5000"] {
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::write(dir.path().join(name).join("client.cert"), "").unwrap();
        }
        // Addresses, and names of that list, are not looked up.
        let (hub, mirrors) = ([DOCKER_HUB.1.to_owned()], ["https://127.0.0.1:5000/".to_owned()]);
        let registries = Registries::new(&hub, &mirrors, dir.path().to_owned());
        for (domain, directory) in [
            ("127.0.0.1:5000", Some("127.0.0.1:5000")),
            ("127.0.0.1:5001", None),
            ("127.0.0.1", None),
            ("127.0.0.2", Some("127.0.0.2")),
            ("127.0.0.2:5000", None),
            ("[::1]:5000", Some("[::1]:5000")),
            ("docker.io", Some("127.0.0.1:5000")),
        ] {
            let expected = directory.map(|directory| {
                let directory = dir.path().join(directory);
                let reason = "client.key: No such file or directory (os error 2)";
                let text =
                    format!("cannot use the certificates in {}: {reason}", directory.display());
                RegistryError::Refused(text)
            });
            assert_eq!(registries.endpoints(domain).await.err(), expected, "{domain}");
        }
    }
}
