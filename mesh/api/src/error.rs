//! Errors with a [reason](ErrorReason) that programs can act on.

use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::{ErrorReason, compat};

const METADATA_KEY: &str = "shoal-reason";

/// A reason, and the message for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// For programs.
    pub reason: ErrorReason,
    /// For people.
    pub message: String,
}

impl ErrorReason {
    /// The reason of a gRPC error, also of an older release.
    #[must_use]
    pub fn of(status: &Status) -> Self {
        match status.metadata().get(METADATA_KEY) {
            Some(name) => name.to_str().ok().and_then(Self::from_str_name).unwrap_or_default(),
            None => compat::reason(status.message()),
        }
    }

    /// Puts this reason on a gRPC error.
    #[must_use]
    pub fn tag(self, mut status: Status) -> Status {
        debug_assert!(compat::is_recognised(self, status.message()), "{self:?}: {status}");
        status.metadata_mut().insert(METADATA_KEY, MetadataValue::from_static(self.as_str_name()));
        status
    }

    /// An error with this reason.
    pub fn error(self, message: impl Into<String>) -> Failure {
        Failure { reason: self, message: message.into() }
    }
}

impl From<&Status> for Failure {
    fn from(status: &Status) -> Self {
        ErrorReason::of(status).error(status.message())
    }
}

impl From<Failure> for Status {
    fn from(Failure { reason, message }: Failure) -> Self {
        reason.tag(Self::failed_precondition(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_only_where_an_older_release_sends_no_reason() {
        let old = Status::not_found("secret \"update out of sequence\" not found");
        assert_eq!(ErrorReason::of(&old), ErrorReason::VersionConflict);
        assert_eq!(ErrorReason::of(&ErrorReason::Unspecified.tag(old)), ErrorReason::Unspecified);
    }
}
