//! Errors of the conversion from Docker's JSON.

use crate::json::{IsSet as _, Rest};

/// Why a spec is refused, in a sentence for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Docker would refuse it, too.
    #[error("{0}")]
    Invalid(String),
    /// It uses a Docker feature that Shoal lacks.
    #[error("{0}")]
    Unsupported(String),
}

/// Refuses an object in which one of the `unsupported` fields is set.
pub(crate) fn refuse(rest: &Rest, object: &str, unsupported: &[&str]) -> Result<(), Error> {
    let is_listed = |name: &str| unsupported.iter().any(|it| it.eq_ignore_ascii_case(name));
    match rest.iter().find(|(name, value)| is_listed(name) && value.is_set()) {
        None => Ok(()),
        Some((name, _)) => {
            Err(Error::Unsupported(format!("{object}.{name} is not supported by Shoal")))
        }
    }
}
