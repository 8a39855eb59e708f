//! Registry client for one repository at one endpoint: requests, responses and errors.
//!
//! Only what a pull needs of the protocol. A library for all of it took any failure of a token
//! server for a wrong login, and read manifests of any size.
//!
//! Source: OCI distribution-spec, `spec.md`.

use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, RANGE};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use shoal_api::Reference;

use crate::config::{DESCRIPTION_MAX, Descriptor};
use crate::digest::Digest;

mod authorization;
mod check;
mod endpoints;
mod insecure;
mod login;
mod response;
mod trust;

pub(crate) use self::check::check_login;
use self::endpoints::Endpoint;
pub(crate) use self::endpoints::Registries;
pub use self::login::Login;
pub(crate) use self::response::RegistryError;
use self::response::{COMPLAINT_MAX, head, innermost, is_busy, wait};

/// What we can read, best first.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
                         application/vnd.docker.distribution.manifest.list.v2+json, \
                         application/vnd.oci.image.manifest.v1+json, \
                         application/vnd.docker.distribution.manifest.v2+json";

/// A repository that answered.
pub(crate) struct Repository {
    endpoint: Endpoint,
    /// Of the way, in the order in which they are tried.
    number: usize,
    reference: Reference,
    login: Option<Login>,
    /// What the registry wants to see with each question, once it has said so.
    authorization: Mutex<Option<HeaderValue>>,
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
            let (reference, authorization) = (reference.clone(), Mutex::default());
            let repository = Self { endpoint, number, reference, login, authorization };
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
        let bytes = self.manifest(name.expect("a reference has a tag or a digest")).await?;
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
        self.manifest(digest.as_str()).await
    }

    async fn manifest(&self, name: &str) -> Result<Vec<u8>, RegistryError> {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFESTS))]);
        let mut answer = self.get(&format!("manifests/{name}"), headers).await?;
        match head(&mut answer, DESCRIPTION_MAX).await.map_err(RegistryError::Away)? {
            (bytes, true) => Ok(bytes),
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
        let response = self.get(&format!("blobs/{digest}"), headers).await?;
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

    /// Asks, and once more with what the registry wants to see.
    async fn get(&self, what: &str, headers: HeaderMap) -> Result<Response, RegistryError> {
        let url = format!("{}/v2/{}/{what}", self.endpoint.base, self.reference.path());
        let mut has_been_told = false;
        loop {
            let mut request = self.endpoint.client.get(&url).headers(headers.clone());
            if let Some(authorization) = self.authorization.lock().clone() {
                request = request.header(AUTHORIZATION, authorization);
            }
            let answer = request.send().await.map_err(|error| {
                let (registry, reason) = (self.reference.domain(), innermost(&error));
                RegistryError::Away(format!("registry {registry} does not respond: {reason}"))
            })?;
            if answer.status().is_success() {
                return Ok(answer);
            }
            if answer.status() != StatusCode::UNAUTHORIZED || has_been_told {
                return Err(self.explain(answer).await);
            }
            let question = authorization::Question {
                endpoint: &self.endpoint,
                repository: self.reference.path(),
                login: self.login.as_ref(),
            };
            let told = question.answer(answer.headers()).await?.ok_or_else(|| self.denied())?;
            *self.authorization.lock() = Some(told);
            has_been_told = true;
        }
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
