//! Reads a registry's responses and errors.

use std::time::{Duration, SystemTime};

use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};

/// Most that is read of what a registry says instead of an answer.
pub(super) const COMPLAINT_MAX: u64 = 64 << 10;

/// Why a registry does not give what it is asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RegistryError {
    /// It said no.
    #[error("{0}")]
    Refused(String),
    /// It answered that it will do so later.
    #[error("{reason}")]
    Busy {
        /// What it said.
        reason: String,
        /// When it wants to be asked again.
        wait: Option<Duration>,
    },
    /// It did not answer, or not to the end.
    #[error("{0}")]
    Away(String),
}

/// Whether a server will do later what it does not do now (RFC 6585, section 4; RFC 9110).
pub(super) fn is_busy(status: StatusCode) -> bool {
    let passes = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
    status.is_server_error() || passes.contains(&status)
}

/// When a server wants to be asked again (RFC 9110, section 10.2.3).
pub(super) fn wait(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let date = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(date)
}

/// An answer's first bytes, and whether these are all.
pub(super) async fn head(answer: &mut Response, most: u64) -> Result<(Vec<u8>, bool), String> {
    let mut bytes = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(|error| innermost(&error))? {
        bytes.extend_from_slice(&piece);
        if u64::try_from(bytes.len()).is_ok_and(|length| length > most) {
            return Ok((bytes, false));
        }
    }
    Ok((bytes, true))
}

/// The cause of all causes: what is around it repeats the address.
pub(super) fn innermost(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
