//! The result of one check.

use std::io::{self, ErrorKind};
use std::time::Duration;

/// How a check has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::traffic) struct Failure {
    pub(in crate::traffic) kind: FailureKind,
    pub(in crate::traffic) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::traffic) enum FailureKind {
    /// Nothing has come from the server's host.
    Silent,
    /// The host has responded that nothing listens on the port.
    Closed,
    /// The server has responded that it is not ready.
    Rejected,
    /// The connection was accepted, but the exchange has failed or timed out.
    Broken,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    pub(super) fn timeout(kind: FailureKind, limit: Duration) -> Self {
        Self::new(kind, format!("timeout after {limit:?}"))
    }

    pub(super) fn broken(error: impl std::fmt::Display) -> Self {
        Self::new(FailureKind::Broken, error.to_string())
    }

    /// From the error of a connection attempt or a datagram.
    pub(in crate::traffic) fn unreachable(error: &io::Error) -> Self {
        let is_closed = error.kind() == ErrorKind::ConnectionRefused;
        let kind = if is_closed { FailureKind::Closed } else { FailureKind::Silent };
        Self::new(kind, error.kind().to_string())
    }
}

pub(in crate::traffic) type Outcome = Result<(), Failure>;
