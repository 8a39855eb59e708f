//! Authorization at a registry, by the challenge in its refusal.
//!
//! Mostly a token, which a server of its own gives for a login, or for none at all. A failure of
//! that server is no refusal.
//!
//! Source: distribution, `docs/content/spec/auth/{token,oauth}.md`; RFC 9110, section 11.6.1.

use form_urlencoded::Serializer;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{StatusCode, Url};
use serde::Deserialize;

use super::Login;
use super::endpoints::Endpoint;
use super::response::{COMPLAINT_MAX, RegistryError, head, innermost, is_busy, wait};

/// Who asks for what.
pub(super) struct Question<'a> {
    pub(super) endpoint: &'a Endpoint,
    /// Its path in the registry; empty to only log in.
    pub(super) repository: &'a str,
    pub(super) login: Option<&'a Login>,
}

/// Where tokens are, and for what.
#[derive(Debug, Default, PartialEq, Eq)]
struct Challenge {
    realm: String,
    service: String,
    scope: String,
}

/// Under one of two names.
#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl Question<'_> {
    /// What to send with the question; `None` where a login is missing.
    ///
    /// * `refusal` - headers of the registry's first answer.
    pub(super) async fn answer(
        &self,
        refusal: &HeaderMap,
    ) -> Result<Option<HeaderValue>, RegistryError> {
        let (bearer, has_basic) = challenges(refusal);
        let login = self.login;
        let known = login.map(|login| &login.registry_token).filter(|token| !token.is_empty());
        if let Some(challenge) = bearer {
            let token = match known {
                Some(token) => token.clone(),
                None => self.token(challenge).await?,
            };
            return Ok(HeaderValue::try_from(format!("Bearer {token}")).ok());
        }
        let login = login.filter(|login| has_basic && !login.user.is_empty());
        Ok(login.and_then(|login| {
            let both = format!("{}:{}", login.user, login.password);
            let both = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, both);
            HeaderValue::try_from(format!("Basic {both}")).ok()
        }))
    }

    async fn token(&self, challenge: Challenge) -> Result<String, RegistryError> {
        let Challenge { realm, service, mut scope } = challenge;
        let refused = RegistryError::Refused;
        let no_address = |_| refused(format!("the registry requires a token from {realm:?}"));
        let mut server = Url::parse(&realm).map_err(no_address)?;
        let host = server.host_str().unwrap_or_default().to_owned();
        if self.login.is_some() && server.scheme() != "https" && !self.endpoint.is_open {
            let text =
                format!("the registry requires sending credentials to {host} without encryption");
            return Err(refused(text));
        }
        if scope.is_empty() && !self.repository.is_empty() {
            scope = format!("repository:{}:pull", self.repository);
        }
        let mut words = vec![("service", service.as_str())];
        words.extend((!scope.is_empty()).then_some(("scope", scope.as_str())));
        let identity = self.login.filter(|login| !login.identity_token.is_empty());
        let request = if let Some(login) = identity {
            words.extend([
                ("grant_type", "refresh_token"),
                ("client_id", "shoal"),
                ("refresh_token", &login.identity_token),
            ]);
            let form = Serializer::new(String::new()).extend_pairs(words).finish();
            let request = self.endpoint.client.post(server);
            request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        } else {
            let user = self.login.map(|login| (login.user.as_str(), &login.password));
            words.extend(user.map(|(user, _)| ("account", user)));
            server.query_pairs_mut().extend_pairs(words);
            let request = self.endpoint.client.get(server);
            match user {
                Some((user, password)) => request.basic_auth(user, Some(password)),
                None => request,
            }
        };
        let mut answer = request.send().await.map_err(|error| {
            let reason = innermost(&error);
            RegistryError::Away(format!("the registry's token server {host}: {reason}"))
        })?;
        let status = answer.status();
        if status.is_success() {
            let (bytes, _) = head(&mut answer, COMPLAINT_MAX).await.map_err(RegistryError::Away)?;
            let token = serde_json::from_slice::<Token>(&bytes).ok();
            let token = token.and_then(|it| it.token.or(it.access_token));
            return token.ok_or_else(|| refused(format!("{host} returned no token")));
        }
        let reason =
            format!("the registry's token server {host} returned status {}", status.as_u16());
        Err(match status {
            _ if is_busy(status) => RegistryError::Busy { reason, wait: wait(answer.headers()) },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                refused(format!("unauthorized: incorrect username or password for {host}"))
            }
            _ => refused(reason),
        })
    }
}

/// Where tokens are, if the registry takes any, and whether it takes a name and password itself.
fn challenges(refusal: &HeaderMap) -> (Option<Challenge>, bool) {
    let (mut bearer, mut has_basic) = (None, false);
    for header in refusal.get_all(WWW_AUTHENTICATE) {
        let Ok(text) = header.to_str() else { continue };
        for challenge in http_auth::parse_challenges(text).unwrap_or_default() {
            has_basic |= challenge.scheme.eq_ignore_ascii_case("basic");
            if !challenge.scheme.eq_ignore_ascii_case("bearer") || bearer.is_some() {
                continue;
            }
            let mut found = Challenge::default();
            for (key, value) in &challenge.params {
                let value = value.to_unescaped();
                match key.to_ascii_lowercase().as_str() {
                    "realm" => found.realm = value,
                    "service" => found.service = value,
                    "scope" => found.scope = value,
                    _ => {}
                }
            }
            bearer = Some(found);
        }
    }
    (bearer, has_basic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_what_it_wants_in_whichever_header() {
        let check = |headers: &[&'static str], realm: Option<&str>, has_basic| {
            let headers = headers.iter().map(|it| (WWW_AUTHENTICATE, HeaderValue::from_static(it)));
            let mut all = HeaderMap::new();
            headers.for_each(|(name, value)| {
                all.append(name, value);
            });
            let (bearer, basic) = challenges(&all);
            let bearer = bearer.map(|bearer| bearer.realm);
            assert_eq!((bearer.as_deref(), basic), (realm, has_basic), "{all:?}");
        };
        let bearer = r#"Bearer realm="https://a/token",service="s",scope="repository:a:pull""#;
        check(&[bearer], Some("https://a/token"), false);
        check(&[r#"Basic realm="x""#, bearer], Some("https://a/token"), true);
        check(&[r#"basic realm="x", bearer realm="https://b""#], Some("https://b"), true);
        check(&[], None, false);
        check(&["?"], None, false);
    }
}
