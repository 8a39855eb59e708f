//! Registry client for one repository at one endpoint: requests, responses and errors.
//!
//! Only what a pull needs of the protocol. A library for all of it took any failure of a token
//! server for a wrong login, and read manifests of any size.
//!
//! Source: OCI distribution-spec, `spec.md`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, RANGE};
use reqwest::{Method, Response, StatusCode, Url};
use serde::Deserialize;
use shoal_api::Reference;

use crate::config::{DESCRIPTION_MAX, Descriptor};
use crate::digest::Digest;

mod authorization;
mod check;
mod endpoints;
mod insecure;
mod login;
mod manifest_cache;
mod proxy;
mod response;
mod trust;

pub(crate) use self::check::check_login;
use self::endpoints::Endpoint;
pub(crate) use self::endpoints::Registries;
pub use self::login::Login;
use self::manifest_cache::ManifestCache;
pub(crate) use self::response::RegistryError;
use self::response::{COMPLAINT_MAX, head, innermost, is_busy, wait};

/// What we can read, best first.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
                         application/vnd.docker.distribution.manifest.list.v2+json, \
                         application/vnd.oci.image.manifest.v1+json, \
                         application/vnd.docker.distribution.manifest.v2+json";

/// The most requests for one resource. Each origin on its way takes up to three: one without a
/// token, one with an expired token, and one with a new token.
const REQUESTS_MAX: usize = 6;

/// A repository that answered.
pub(crate) struct Repository {
    endpoint: Endpoint,
    /// Of the way, in the order in which they are tried.
    number: usize,
    reference: Reference,
    login: Option<Login>,
    /// The `Authorization` header for each origin that has asked for one.
    authorizations: Mutex<BTreeMap<String, HeaderValue>>,
    manifests: ManifestCache,
}

/// A blob on its way.
pub(crate) struct Blob {
    response: Response,
    /// It comes from its beginning, whatever was asked for.
    pub(crate) is_from_start: bool,
}

impl Blob {
    /// How many bytes come, if the registry says so.
    pub(crate) fn length(&self) -> Option<u64> {
        self.response.content_length()
    }

    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// Why no more come.
    pub(crate) async fn next(
        &mut self,
    ) -> Result<Option<impl std::ops::Deref<Target = [u8]> + use<>>, String> {
        self.response.chunk().await.map_err(|error| innermost(&error))
    }
}

impl Repository {
    /// Finds a way to the registry, or to a mirror of it; gives the manifest that the reference
    /// names.
    ///
    /// * `but` - mirrors that turned out not to have all of the image; so many of the first ones.
    pub(crate) async fn open(
        reference: &Reference,
        login: Option<&Login>,
        registries: &Registries,
        but: usize,
    ) -> Result<(Self, Vec<u8>), RegistryError> {
        let mut last = RegistryError::Away("no registry endpoint is available".into());
        for (number, endpoint) in
            registries.endpoints(reference.domain()).await?.into_iter().enumerate()
        {
            if number < but && endpoint.is_mirror {
                continue;
            }
            // The login is for the registry alone.
            let login = login.filter(|_| !endpoint.is_mirror).cloned();
            let (reference, authorizations) = (reference.clone(), Mutex::default());
            let manifests = registries.manifests.clone();
            let repository = Self { endpoint, number, reference, login, authorizations, manifests };
            match repository.named().await {
                Ok(manifest) => return Ok((repository, manifest)),
                Err(error) if repository.endpoint.is_mirror => {
                    let mirror = &repository.endpoint.base;
                    tracing::debug!(%error, mirror, "mirror failed; trying the next endpoint");
                }
                // Perhaps it speaks the other protocol.
                Err(error @ RegistryError::Away(_)) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// How many mirrors to pass over for the next one; `None` where this is the registry itself.
    pub(crate) fn next_mirror(&self) -> Option<usize> {
        self.endpoint.is_mirror.then_some(self.number + 1)
    }

    /// The manifest that the reference names.
    async fn named(&self) -> Result<Vec<u8>, RegistryError> {
        let name = self.reference.digest().or_else(|| self.reference.tag());
        let name = name.expect("a reference has a tag or a digest");
        let bytes = match self.unchanged(name).await? {
            Some(bytes) => bytes,
            None => self.manifest(name).await?,
        };
        if let Some(digest) = self.reference.digest() {
            let refused = |reason: String| RegistryError::Refused(reason);
            let wanted = Digest::parse(digest).map_err(|error| refused(error.to_string()))?;
            if Digest::of(&bytes) != wanted {
                return Err(refused(format!("{digest} does not match its content")));
            }
        }
        Ok(bytes)
    }

    /// The manifest at another digest of the repository, which the caller compares.
    pub(crate) async fn manifest_at(&self, digest: &Digest) -> Result<Vec<u8>, RegistryError> {
        match self.manifests.get(&self.url(), digest.as_str()) {
            Some(bytes) => Ok(bytes),
            None => self.manifest(digest.as_str()).await,
        }
    }

    /// Returns a cached manifest if the registry confirms that the name still stands for it.
    async fn unchanged(&self, name: &str) -> Result<Option<Vec<u8>>, RegistryError> {
        if !self.manifests.has_any_of(&self.url()) {
            return Ok(None);
        }
        match self.request_manifest(Method::HEAD, name).await {
            Ok(response) => {
                let digest = response.headers().get("docker-content-digest");
                Ok(digest.and_then(|it| self.manifests.get(&self.url(), it.to_str().ok()?)))
            }
            Err(error @ RegistryError::Away(_)) => Err(error),
            // Only the response to a GET has the reason.
            Err(_) => Ok(None),
        }
    }

    async fn request_manifest(
        &self,
        method: Method,
        name: &str,
    ) -> Result<Response, RegistryError> {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFESTS))]);
        self.request(method, &format!("manifests/{name}"), headers).await
    }

    async fn manifest(&self, name: &str) -> Result<Vec<u8>, RegistryError> {
        let mut answer = self.request_manifest(Method::GET, name).await?;
        match head(&mut answer, DESCRIPTION_MAX).await.map_err(RegistryError::Away)? {
            (bytes, true) => {
                self.manifests.put(&self.url(), &bytes);
                Ok(bytes)
            }
            (_, false) => Err(RegistryError::Refused(format!(
                "its manifest has more than {DESCRIPTION_MAX} bytes"
            ))),
        }
    }

    /// A blob's bytes from `offset` on.
    pub(crate) async fn blob(&self, digest: &Digest, offset: u64) -> Result<Blob, RegistryError> {
        let mut headers = HeaderMap::new();
        if offset > 0 {
            let range = HeaderValue::try_from(format!("bytes={offset}-"));
            headers.insert(RANGE, range.expect("digits are fit for a header"));
        }
        let response = self.request(Method::GET, &format!("blobs/{digest}"), headers).await?;
        let is_from_start = response.status() != StatusCode::PARTIAL_CONTENT;
        Ok(Blob { response, is_from_start })
    }

    /// A blob whole, if it has as many bytes as it should.
    pub(crate) async fn whole(&self, wanted: &Descriptor) -> Result<Vec<u8>, RegistryError> {
        let mut blob = self.blob(&wanted.digest, 0).await?;
        let (bytes, _) =
            head(&mut blob.response, wanted.size).await.map_err(RegistryError::Away)?;
        if Digest::of(&bytes) == wanted.digest {
            Ok(bytes)
        } else {
            Err(RegistryError::Refused(format!("{} does not match its content", wanted.digest)))
        }
    }

    fn url(&self) -> String {
        format!("{}/v2/{}", self.endpoint.base, self.reference.path())
    }

    /// Sends a request, and repeats it with the authorization that a server asks for. A server to
    /// which the registry redirects gets a token of its own, and never the login.
    async fn request(
        &self,
        method: Method,
        what: &str,
        headers: HeaderMap,
    ) -> Result<Response, RegistryError> {
        let origin_of = |url: &Url| url.origin().ascii_serialization();
        let away = |reason: String| {
            let registry = self.reference.domain();
            RegistryError::Away(format!("registry {registry} does not respond: {reason}"))
        };
        let url = Url::parse(&format!("{}/{what}", self.url()));
        let mut url = url.map_err(|error| away(error.to_string()))?;
        let (own, mut renewed) = (origin_of(&url), None);
        for _ in 0..REQUESTS_MAX {
            let request = self.endpoint.client.request(method.clone(), url.clone());
            let mut request = request.headers(headers.clone());
            if let Some(authorization) = self.authorizations.lock().get(&origin_of(&url)) {
                request = request.header(AUTHORIZATION, authorization);
            }
            let response = request.send().await.map_err(|error| away(innermost(&error)))?;
            if response.status().is_success() {
                return Ok(response);
            }
            let origin = origin_of(response.url());
            if response.status() != StatusCode::UNAUTHORIZED || renewed.as_ref() == Some(&origin) {
                return Err(self.explain(response).await);
            }
            if origin != origin_of(&url) {
                // The client drops the header at a redirect, so the next request skips that.
                url = response.url().clone();
                if self.authorizations.lock().contains_key(&origin) {
                    continue;
                }
            }
            let question = authorization::Question {
                endpoint: &self.endpoint,
                repository: self.reference.path(),
                login: self.login.as_ref().filter(|_| origin == own),
            };
            let header = question.answer(response.headers()).await?.ok_or_else(|| self.denied())?;
            self.authorizations.lock().insert(origin.clone(), header);
            renewed = Some(origin);
        }
        Err(self.denied())
    }

    /// What went wrong, in Docker's words where it has some.
    async fn explain(&self, mut answer: Response) -> RegistryError {
        let (status, wait) = (answer.status(), wait(answer.headers()));
        let said = head(&mut answer, COMPLAINT_MAX).await.unwrap_or_default().0;
        let said = serde_json::from_slice::<Complaints>(&said).unwrap_or_default();
        let first = said.errors.into_iter().next().unwrap_or_default();
        if is_busy(status) {
            let reason = match first.message.as_str() {
                "" => format!("the registry returned status {}", status.as_u16()),
                message => format!("{}: {message}", first.code.to_lowercase()),
            };
            return RegistryError::Busy { reason, wait };
        }
        match first.code.as_str() {
            "MANIFEST_UNKNOWN" | "NOT_FOUND" => RegistryError::Refused(format!(
                "manifest for {} not found: manifest unknown",
                self.reference.familiar()
            )),
            "NAME_UNKNOWN" | "DENIED" | "UNAUTHORIZED" => self.denied(),
            _ if status == StatusCode::UNAUTHORIZED => self.denied(),
            _ if first.message.is_empty() => {
                RegistryError::Refused(format!("the registry returned status {}", status.as_u16()))
            }
            _ => RegistryError::Refused(format!("registry error: {}", first.message)),
        }
    }

    fn denied(&self) -> RegistryError {
        let name = self.reference.familiar_name();
        RegistryError::Refused(format!(
            "pull access denied for {name}, repository does not exist or may require authorization"
        ))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Complaints {
    errors: Vec<Complaint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Complaint {
    code: String,
    message: String,
}

#[cfg(test)]
mod tests;
