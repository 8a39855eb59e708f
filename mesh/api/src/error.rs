//! Errors with a [reason](ErrorReason) that programs can act on.

use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::ErrorReason;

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
    /// The reason of a gRPC error. Its message does not count.
    #[must_use]
    pub fn of(status: &Status) -> Self {
        let name = status.metadata().get(METADATA_KEY).and_then(|name| name.to_str().ok());
        name.and_then(Self::from_str_name).unwrap_or_default()
    }

    /// Puts this reason on a gRPC error.
    #[must_use]
    pub fn tag(self, mut status: Status) -> Status {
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
    fn only_the_tag_gives_an_error_its_reason() {
        let status = || Status::not_found("secret \"update out of sequence\" not found");
        assert_eq!(ErrorReason::of(&status()), ErrorReason::Unspecified);
        let tagged = ErrorReason::VersionConflict.tag(status());
        assert_eq!(ErrorReason::of(&tagged), ErrorReason::VersionConflict);
    }
}
