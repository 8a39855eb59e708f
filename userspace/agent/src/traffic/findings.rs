//! What a task's monitors have found, as the rings and the task's status express it.

use std::collections::BTreeSet;

use shoal_api::{ErrorReason, Protocol, TaskCondition, TaskStatus};
use shoal_routing::Condition;

/// The default is a task that serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Its readiness check has had no result yet.
    pub(crate) is_unchecked: bool,
    /// Why it fails that check.
    pub(crate) not_ready: Option<String>,
    /// How it responds to that check.
    pub(crate) response: Response,
    /// Why an external backend lacks a port that it needs.
    pub(crate) missing_port: Option<(Protocol, String)>,
    /// Whether that backend's host responds on a port other than the check's.
    pub(crate) responds_elsewhere: bool,
    /// Which published port it has never opened, in words.
    pub(crate) unopened: Option<String>,
    /// It had opened none of them, but another one.
    pub(crate) has_wrong_port: bool,
    /// The published ports that were ever seen open: only those can be closed.
    pub(crate) opened: BTreeSet<u16>,
    /// A published port that it has closed.
    pub(crate) closed: Option<u16>,
    /// A port whose accept queue does not move. That alone ejects no task.
    pub(crate) stalled: Option<u16>,
    /// Its ejection with the figures, or its recovery.
    pub(crate) outlier: Option<(Condition, String)>,
    /// A forwarder's shortage of SNAT ports.
    pub(crate) ports: Option<Condition>,
    /// Its node's flow table is full. Rings treat that as an ejection, which moves no session and
    /// leaves at least half of a service's tasks in use.
    pub(crate) is_table_full: bool,
}

/// What a failed check says about an external backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Response {
    /// It has refused the check since it last passed.
    pub(crate) has_refused: bool,
    /// Nothing has come from its host.
    pub(crate) is_silent: bool,
}

impl Findings {
    /// Those of an earlier daemon.
    pub(crate) fn recall(status: &TaskStatus) -> Self {
        let err = Some(status.err.clone()).filter(|it| !it.is_empty());
        let none = Self::default();
        match (status.condition(), u16::try_from(status.closed_port).ok().filter(|it| *it != 0)) {
            (TaskCondition::NotReady, _) => {
                let has_refused = status.reason() == ErrorReason::CheckRefused;
                Self {
                    not_ready: err,
                    response: Response { has_refused, is_silent: false },
                    ..none
                }
            }
            (TaskCondition::Ejected, _) => {
                Self { outlier: err.map(|it| (Condition::Ejected, it)), ..none }
            }
            // The first reading tells whether it was only stalled.
            (_, Some(port)) => Self { closed: Some(port), ..none },
            (_, None) => Self {
                unopened: err,
                has_wrong_port: status.reason() == ErrorReason::WrongTargetPort,
                ..none
            },
        }
    }

    /// The typed form of the status's error.
    pub(crate) fn reason(&self) -> ErrorReason {
        match self.has_wrong_port && self.unopened.is_some() {
            _ if self.response.has_refused => ErrorReason::CheckRefused,
            true => ErrorReason::WrongTargetPort,
            false => ErrorReason::default(),
        }
    }

    /// For the rings.
    pub(crate) fn condition(&self) -> Option<Condition> {
        let not_ready = match (&self.not_ready, &self.missing_port) {
            _ if self.response.has_refused => Some(Condition::Ended),
            (None, None) => None,
            // All backends may fail the check, if none serves its port.
            (Some(_), Some(_)) => Some(Condition::Closed),
            _ => Some(Condition::NotReady),
        };
        let outlier = self.outlier.as_ref().map(|(condition, _)| *condition);
        let crowded = self.is_table_full.then_some(Condition::Ejected).max(self.ports);
        self.closed.map(|_| Condition::Closed).max(not_ready).max(outlier).max(crowded)
    }

    /// The condition and the error of the task's status.
    pub(crate) fn status(&self) -> (TaskCondition, String) {
        let refusal = self
            .closed
            .or(self.stalled)
            .map(|it| format!("the task does not accept connections on port {it}/tcp"));
        let other = refusal.or_else(|| self.unopened.clone()).unwrap_or_default();
        let missing_port = self.missing_port.as_ref().map(|(_, why)| why);
        match (self.not_ready.as_ref().or(missing_port), &self.outlier) {
            (Some(why), _) => (TaskCondition::NotReady, why.clone()),
            (_, Some((Condition::Ejected, why))) => (TaskCondition::Ejected, why.clone()),
            (_, Some(_)) => (TaskCondition::Recovering, other),
            (_, None) => (TaskCondition::None, other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_recalls_what_keeps_traffic_from_a_task() {
        let none = Findings::default;
        for findings in [
            none(),
            Findings { not_ready: Some("status 500".into()), ..none() },
            Findings {
                not_ready: Some("status 503".into()),
                response: Response { has_refused: true, is_silent: false },
                ..none()
            },
            Findings { unopened: Some("nothing listens".into()), ..none() },
            Findings { closed: Some(80), ..none() },
            Findings { outlier: Some((Condition::Ejected, "9 of 9".into())), ..none() },
        ] {
            let (condition, err) = findings.status();
            let closed_port = findings.closed.unwrap_or(0).into();
            let status = TaskStatus {
                condition: condition.into(),
                err,
                closed_port,
                reason: findings.reason().into(),
                ..<_>::default()
            };
            assert_eq!(Findings::recall(&status), findings);
        }
    }
}
