//! Login for a registry, in the format of Docker's clients.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use crate::go_json;

/// A login for one registry.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Login {
    /// Its name there.
    #[serde(rename = "username")]
    pub user: String,
    /// What proves it.
    pub password: String,
    /// What proves it to the registry's token server, in the place of a password.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
    /// A token for the registry itself.
    #[serde(rename = "registrytoken")]
    pub registry_token: String,
}

impl Login {
    /// Reads what Docker's clients send: base64url of a JSON object. `None` where it names nobody.
    #[must_use]
    pub fn read(registry_auth: &str) -> Option<Self> {
        // With padding or without: clients differ.
        let json = URL_SAFE_NO_PAD.decode(registry_auth.trim_end_matches('=')).ok()?;
        let login: Self = go_json::from_object(serde_json::from_slice(&json).ok()?).ok()?;
        let names = [&login.user, &login.identity_token, &login.registry_token];
        names.iter().any(|name| !name.is_empty()).then_some(login)
    }
}

/// The rest is for the registry alone.
impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::URL_SAFE;

    use super::*;

    #[test]
    fn a_login_is_read_as_dockers_clients_write_it_and_not_shown() {
        let read = |json: &str| Login::read(&URL_SAFE.encode(json));
        let login = read(r#"{"username":"robot","password":"s?>~cret","serveraddress":"reg.io"}"#);
        let login = login.unwrap();
        assert_eq!((&*login.user, &*login.password), ("robot", "s?>~cret"));
        assert!(!format!("{login:?}").contains("cret"));
        assert_eq!(read(r#"{"identitytoken":"t"}"#).unwrap().identity_token, "t");
        assert_eq!(read(r#"{"username":null,"IdentityToken":"t"}"#).unwrap().identity_token, "t");
        for nobody in ["", "e30=", "e30", "no base64"] {
            assert_eq!(Login::read(nobody), None, "{nobody}");
        }
    }
}
