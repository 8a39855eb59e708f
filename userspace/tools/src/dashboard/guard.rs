//! Who may ask the dashboard's server.
//!
//! The token keeps out other users and tasks of this host. `Host` keeps out a page whose name was
//! pointed at the loopback (DNS rebinding), and `Origin` every other page in the user's browser.

use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::{HeaderMap, Method, StatusCode};
use subtle::ConstantTimeEq as _;

use crate::http_server::host_address;

pub struct Guard(String);

impl Guard {
    /// With a new token of 128 bits.
    pub fn new() -> Self {
        Self(format!("{:032x}", rand::random::<u128>()))
    }

    pub fn token(&self) -> &str {
        &self.0
    }

    /// * `is_data` - it asks for more than the page's own files, which a browser fetches without
    ///   the token.
    ///
    /// # Errors
    /// The status and the reason of a refusal.
    pub fn check(
        &self,
        method: &Method,
        headers: &HeaderMap,
        is_data: bool,
    ) -> Result<(), (StatusCode, &'static str)> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(HOST).unwrap_or_default();
        // On any port: SSH may forward another one.
        if !host_address(host.as_bytes()).is_some_and(|it| it.is_loopback()) {
            return Err((
                StatusCode::FORBIDDEN,
                "the dashboard is served only as 127.0.0.1 or localhost",
            ));
        }
        if text(ORIGIN).is_some_and(|origin| origin.strip_prefix("http://") != Some(host)) {
            return Err((StatusCode::FORBIDDEN, "cross-origin requests are refused"));
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "the dashboard is read-only"));
        }
        let shown =
            text(AUTHORIZATION).and_then(|it| it.strip_prefix("Bearer ")).unwrap_or_default();
        if is_data && !bool::from(shown.as_bytes().ct_eq(self.0.as_bytes())) {
            return Err((
                StatusCode::UNAUTHORIZED,
                "open the address that `shoal dashboard` printed",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_page_itself_reads_data_and_only_with_the_token() {
        let guard = Guard::new();
        let bearer = format!("Bearer {}", guard.token());
        let status = |method: Method, changed: &[(&'static str, &str)], is_data| {
            let mut headers = HeaderMap::new();
            for (name, value) in
                [("host", "localhost:8000"), ("authorization", &bearer)].iter().chain(changed)
            {
                headers.insert(*name, value.parse().unwrap());
            }
            guard
                .check(&method, &headers, is_data)
                .map_or_else(|(status, _)| status.as_u16(), |()| 200)
        };
        assert_eq!(status(Method::GET, &[("origin", "http://localhost:8000")], true), 200);
        assert_eq!(status(Method::GET, &[("host", "[::1]:9")], true), 200);
        assert_eq!(status(Method::GET, &[("authorization", "")], false), 200);
        assert_eq!(status(Method::POST, &[], true), 405);
        for token in ["", "Bearer ", &bearer[..38], &format!("Bearer {}", Guard::new().token())] {
            assert_eq!(status(Method::GET, &[("authorization", token)], true), 401);
        }
        for host in ["", "example.org", "localhost.example.org:8000", "localhost@example.org"] {
            assert_eq!(status(Method::GET, &[("host", host)], false), 403, "{host}");
        }
        for origin in ["null", "http://localhost:8001", "https://example.org"] {
            assert_eq!(status(Method::GET, &[("origin", origin)], true), 403, "{origin}");
        }
    }
}
