//! Error responses: Docker's HTTP status and `{"message": …}`.
//!
//! No other file maps gRPC's codes to statuses.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use shoal_api::ErrorReason;
use shoal_client::error::sentence;
use shoal_client::preflight::ApiBypass;
use shoal_docker_model::resolve::ResolveError;
use tonic::Code;

/// One sentence with its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Of the answer.
    pub status: StatusCode,
    /// For the user.
    pub message: String,
}

/// The reasons for which Docker has another status than their gRPC code gives.
fn status_of(reason: ErrorReason) -> Option<StatusCode> {
    use ErrorReason::{
        AlreadyInCluster, Locked, ManagerLeaving, NoQuorum, NotAManager, NotInCluster,
    };
    match reason {
        NotAManager | NotInCluster | AlreadyInCluster | Locked | NoQuorum | ManagerLeaving => {
            Some(StatusCode::SERVICE_UNAVAILABLE)
        }
        ErrorReason::WrongUnlockKey => Some(StatusCode::UNAUTHORIZED),
        ErrorReason::NotLocked => Some(StatusCode::CONFLICT),
        _ => None,
    }
}

impl Error {
    /// The request is wrong.
    pub fn bad(message: impl Display) -> Self {
        Self { status: StatusCode::BAD_REQUEST, message: message.to_string() }
    }

    /// There is no such thing.
    pub fn not_found(message: impl Display) -> Self {
        Self { status: StatusCode::NOT_FOUND, message: message.to_string() }
    }

    /// The object's state does not allow it.
    pub fn conflict(message: impl Display) -> Self {
        Self { status: StatusCode::CONFLICT, message: message.to_string() }
    }

    /// Docker has it and Shoal has not.
    pub fn missing(message: impl Display) -> Self {
        Self { status: StatusCode::NOT_IMPLEMENTED, message: message.to_string() }
    }

    /// The daemon panicked.
    pub fn failed() -> Self {
        let message = "the Shoal daemon failed; see its log".to_owned();
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, message }
    }

    /// The daemon's answer makes no sense.
    pub fn unexpected(what: &str) -> Self {
        let message = format!("the Shoal daemon's response has no {what}");
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, message }
    }
}

/// The daemon's words as a user of `docker` knows them.
pub fn in_dockers_words(message: &str) -> String {
    let mut message = message.to_owned();
    for verb in ["init", "join", "leave", "unlock", "update", "ca "] {
        message = message.replace(&format!("\"shoal {verb}"), &format!("\"docker swarm {verb}"));
    }
    message.replace("\"shoal ", "\"docker ")
}

impl From<tonic::Status> for Error {
    /// Source: moby, daemon/server/httpstatus/status.go.
    fn from(status: tonic::Status) -> Self {
        let message = in_dockers_words(status.message());
        if let Some(status) = status_of(ErrorReason::of(&status)) {
            return Self { status, message };
        }
        let status = match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists => StatusCode::CONFLICT,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { status, message }
    }
}

impl From<anyhow::Error> for Error {
    /// Converts an error of the client library.
    fn from(error: anyhow::Error) -> Self {
        match error.downcast::<tonic::Status>() {
            Ok(status) => status.into(),
            Err(error) if error.is::<ApiBypass>() => Self::bad(error),
            Err(error) => {
                Self { status: StatusCode::INTERNAL_SERVER_ERROR, message: sentence(&error) }
            }
        }
    }
}

impl From<shoal_docker_model::Error> for Error {
    fn from(error: shoal_docker_model::Error) -> Self {
        match error {
            shoal_docker_model::Error::Invalid(why) => Self::bad(why),
            shoal_docker_model::Error::Unsupported(why) => Self::missing(why),
        }
    }
}

impl From<ResolveError> for Error {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::Unknown { kind, word, .. } => {
                Self::not_found(format!("{kind} {word} not found"))
            }
            ResolveError::Ambiguous { .. } => Self::bad(error),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        // With a line feed, as Go ends it.
        let text = format!("{}\n", json!({ "message": self.message }));
        (self.status, [(CONTENT_TYPE, "application/json")], text).into_response()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    fn check(status: Status, expected: u16, message: &str) {
        let error = Error::from(status);
        assert_eq!((error.status.as_u16(), error.message.as_str()), (expected, message));
    }

    #[test]
    fn a_refusal_has_dockers_status() {
        check(Status::aborted("update out of sequence"), 500, "update out of sequence");
        check(Status::not_found("service x not found"), 404, "service x not found");
        check(Status::already_exists("secret x already exists"), 409, "secret x already exists");
        check(Status::failed_precondition("in use"), 400, "in use");
        check(Status::unimplemented("renaming services"), 501, "renaming services");
        let key = "swarm could not be unlocked: invalid key provided";
        check(ErrorReason::WrongUnlockKey.tag(Status::failed_precondition(key)), 401, key);
        let not_locked =
            ErrorReason::NotLocked.tag(Status::failed_precondition("swarm is not locked"));
        check(not_locked, 409, "swarm is not locked");
    }

    #[test]
    fn an_invalid_spec_is_a_bad_request_and_an_unsupported_one_not_implemented() {
        use shoal_docker_model::Error::{Invalid, Unsupported};
        let errors = [Invalid("a".into()), Unsupported("b".into())].map(Error::from);
        assert_eq!(
            errors.map(|it| (it.status.as_u16(), it.message)),
            [(400, "a".into()), (501, "b".into())]
        );
    }

    #[test]
    fn a_node_outside_of_a_cluster_names_dockers_commands() {
        check(
            ErrorReason::NotAManager.tag(Status::failed_precondition(
                "This node is not a swarm manager. Use \"shoal init\" or \"shoal join\" to connect",
            )),
            503,
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to \
             connect",
        );
    }
}
