//! Classifies the errors of calls, and turns an error with its causes into one sentence.

use shoal_api::ErrorReason;
use tonic::{Code, Status};

/// No daemon listens at the address.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoDaemon(pub(crate) String);

/// Joins an error and its causes. Some libraries repeat the cause in an error's text, so a cause
/// that has already appeared is left out.
pub fn sentence(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |text, cause| match text.as_str() {
        "" => cause,
        told if told.contains(&cause) => text,
        told => format!("{told}: {cause}"),
    })
}

/// Like [`sentence`], but a status of the daemon is quoted in Docker's form.
pub fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref::<Status>() {
        // A gRPC server gives no message for a method that it does not know.
        Some(status) if status.code() == Code::Unimplemented && status.message().is_empty() => {
            "the daemon runs an older release: restart it".to_owned()
        }
        Some(status) => format!("Error response from daemon: {}", status.message()),
        None => sentence(error),
    }
}

/// Whether a stream broke off for a reason that passes, such as an election or a restart.
pub(crate) fn is_interruption(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| {
        matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Unknown | Code::Cancelled)
    })
}

/// Whether a query failed for a reason that passes, such as an election.
pub(crate) fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| {
        matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled
        )
    })
}

/// Whether a write was refused because another writer was faster.
pub fn out_of_sequence(status: &Status) -> bool {
    ErrorReason::of(status) == ErrorReason::VersionConflict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot read /x: {source}")]
    struct Holds {
        source: std::io::Error,
    }

    #[test]
    fn an_unknown_method_is_blamed_on_an_older_daemon() {
        let described = |message| describe(&Status::unimplemented(message).into());
        assert_eq!(described(""), "the daemon runs an older release: restart it");
        assert_eq!(described("no plugins"), "Error response from daemon: no plugins");
    }

    #[test]
    fn a_cause_is_told_once() {
        let gone = || std::io::Error::other("it is gone");
        let error = anyhow::Error::from(Holds { source: gone() }).context("the agent failed");
        assert_eq!(sentence(&error), "the agent failed: cannot read /x: it is gone");
        let error = anyhow::Error::from(gone()).context("the agent failed");
        assert_eq!(sentence(&error), "the agent failed: it is gone");
    }
}
