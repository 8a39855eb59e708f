//! Request extractors: the object in the path, the query, the API version and the registry login.

use std::convert::Infallible;

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;

use crate::error::Error;
use crate::version::{NEWEST, Version};

/// The object that the path names: its id, its name or the beginning of its id.
pub struct Word(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Word {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let word = Path::<String>::from_request_parts(parts, state).await;
        word.map(|Path(word)| Self(word)).map_err(|error| Error::bad(error.body_text()))
    }
}

/// The query's fields, in their order.
#[derive(Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// A field's value; empty where it is not there.
    pub fn get(&self, name: &str) -> &str {
        let field = self.0.iter().find(|(field, _)| field == name);
        field.map_or("", |(_, value)| value)
    }

    /// Whether a field says yes, by Docker's rule: any word that is not one for no.
    pub fn is_true(&self, name: &str) -> bool {
        let word = self.get(name).trim().to_ascii_lowercase();
        !matches!(word.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// The same where Docker takes only its few words for both.
    ///
    /// # Errors
    /// It is another word.
    pub fn flag(&self, name: &str) -> Result<bool, Error> {
        match self.get(name) {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            other => Err(Error::bad(format!("invalid value for {name}: {other}"))),
        }
    }

    /// The version of an object that a writer saw.
    ///
    /// * `what` - the object's kind.
    ///
    /// # Errors
    /// It is no number.
    pub fn version(&self, what: &str) -> Result<u64, Error> {
        let text = self.get("version");
        text.parse().map_err(|_| Error::bad(format!("invalid {what} version '{text}'")))
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let query = parts.uri.query().unwrap_or_default();
        Ok(Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect()))
    }
}

impl<S: Sync> FromRequestParts<S> for Version {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().copied().unwrap_or(NEWEST))
    }
}

/// What a registry wants to see, as clients encode it: base64url of a JSON object.
pub struct Login(pub String);

impl<S: Sync> FromRequestParts<S> for Login {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let login = parts.headers.get("x-registry-auth").and_then(|login| login.to_str().ok());
        // `{}`, which clients without a login send.
        let login = login.filter(|login| *login != "e30=" && *login != "e30");
        Ok(Self(login.unwrap_or_default().to_owned()))
    }
}

#[cfg(test)]
impl From<&str> for Query {
    fn from(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_word_but_a_no_is_a_yes() {
        let query = Query::from("a=1&b=true&c=0&d=False&e=&f&g=Yes");
        let yes: Vec<_> =
            ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| query.is_true(name)).into();
        assert_eq!(yes, [true, true, false, false, false, false, true, false]);
    }

    #[test]
    fn a_flag_takes_few_words() {
        let query = Query::from("a=1&b=False&c=yes");
        assert!(query.flag("a").unwrap() && !query.flag("b").unwrap() && !query.flag("d").unwrap());
        assert_eq!(query.flag("c").unwrap_err().message, "invalid value for c: yes");
    }

    #[test]
    fn a_version_is_a_number() {
        assert_eq!(Query::from("version=12").version("node").unwrap(), 12);
        let error = Query::from("version=x").version("node").unwrap_err();
        assert_eq!(error.message, "invalid node version 'x'");
    }
}
