//! Decides from a service's convergence over time whether its rollout has ended, and how.
//!
//! Running tasks are monitored for as long as the update's config says, since a task may fail after
//! its start. A rollout has failed if the orchestrator pauses it or rolls it back, if tasks keep
//! failing for one reason, or if a slot cannot get a task.

use std::time::{Duration, Instant};

use shoal_api::UpdateState;

use super::convergence::Convergence;

/// How long a slot may be without a task that is on its way to run, for one reason.
pub(super) const STUCK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long nodes may refuse tasks for one reason, before all that could be tried were.
const REJECTED_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a running task may listen only on ports that are not published.
const WRONG_PORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a global service may be without any task: the managers make them within milliseconds.
pub(super) const NO_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// What is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The spec that the user gave.
    Change,
    /// The spec before the last change.
    Rollback,
}

/// The state of a rollout after a poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The service has not converged yet.
    Wait,
    /// The tasks run, and are monitored for this much longer.
    Watch(Duration),
    /// A monitored task has failed; the rollout goes on.
    Failed,
    /// The rollout has succeeded.
    Done,
    /// No node is suitable for a global service.
    Nowhere,
    /// The rollout has failed, for this reason.
    Stop(String),
}

/// Remembers the earlier polls of one service.
pub(super) struct Monitor {
    operation: Operation,
    /// The version of the spec that the user asked for.
    spec_version: u64,
    /// Since when all has been well; `None` while it is not.
    since: Option<Instant>,
    /// Since when a global service has no task.
    nowhere: Option<Instant>,
    /// Since when a slot gets no task, and why.
    stuck: Option<(String, Instant)>,
}

impl Monitor {
    pub(super) fn new(operation: Operation, spec_version: u64) -> Self {
        Self { operation, spec_version, since: None, nowhere: None, stuck: None }
    }

    /// Why there is nothing to wait for, if that is so.
    fn hopeless(&mut self, convergence: &Convergence, now: Instant) -> Option<Decision> {
        // When tasks of an update fail, the orchestrator goes on, pauses or goes back by itself.
        let updating = convergence.updating();
        if let Some(reason) = convergence.failing.as_ref().filter(|_| !updating) {
            return Some(Decision::Stop(format!("its tasks keep failing: {reason}")));
        }
        if convergence.desired.is_some() || updating {
            self.nowhere = None;
        } else if now.saturating_duration_since(*self.nowhere.get_or_insert(now)) >= NO_NODE_TIMEOUT
        {
            return Some(Decision::Nowhere);
        }
        let refusing = convergence.refusing.as_ref().filter(|_| !updating);
        let Some(reason) = refusing.or(convergence.stuck.as_ref()) else {
            self.stuck = None;
            return None;
        };
        let limit = if refusing.is_some() { REJECTED_TIMEOUT } else { STUCK_TIMEOUT };
        // The details of the scheduler's reason, such as free memory, may change meanwhile.
        let typed = convergence.unschedulable.as_ref().filter(|_| refusing.is_none());
        let cause = typed.map_or_else(|| reason.clone(), ToString::to_string);
        let same = self.stuck.take().filter(|(known, _)| *known == cause);
        let (_, since) = self.stuck.insert(same.unwrap_or((cause, now)));
        let is_over = now.saturating_duration_since(*since) >= limit;
        is_over.then(|| Decision::Stop(format!("its tasks cannot be started: {reason}")))
    }

    pub(super) fn next(&mut self, convergence: &Convergence, now: Instant) -> Decision {
        let (state, message) = &convergence.update;
        match state {
            UpdateState::Paused => {
                return Decision::Stop(format!("service update paused: {message}"));
            }
            UpdateState::RollbackPaused => {
                return Decision::Stop(format!("service rollback paused: {message}"));
            }
            _ => {}
        }
        if convergence.member_wait.is_some() {
            // The members may return at any time, and the update goes on then.
            (self.since, self.stuck) = (None, None);
            return Decision::Wait;
        }
        if !convergence.converged() {
            // Nodes that have yet to hear of another service's change say nothing of the tasks.
            if convergence.desired == Some(convergence.done) && self.since.is_some() {
                return Decision::Wait;
            }
            if self.since.take().is_some() {
                return Decision::Failed;
            }
            return self.hopeless(convergence, now).unwrap_or(Decision::Wait);
        }
        // The system went back by itself: what the user asked for is not there.
        let went_back = *state == UpdateState::RollbackCompleted
            && self.operation != Operation::Rollback
            && convergence.spec_version != self.spec_version;
        let since = *self.since.get_or_insert(now);
        let left = convergence.monitor.saturating_sub(now.saturating_duration_since(since));
        if let Some(error) = convergence.wrong_port.as_ref().filter(|_| !went_back) {
            // A slow server may open its management port first.
            return match now.saturating_duration_since(since) < WRONG_PORT_TIMEOUT {
                true => Decision::Wait,
                false => Decision::Stop(format!("clients cannot reach it: {error}")),
            };
        }
        match () {
            () if went_back => Decision::Stop(format!("service rolled back: {message}")),
            // The orchestrator has watched them already.
            () if convergence.updated() || convergence.mode.is_job() => Decision::Done,
            () if !left.is_zero() || convergence.updating() => Decision::Watch(left),
            () => Decision::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::ServiceMode;

    use super::*;

    fn convergence(done: u64, state: UpdateState, spec_version: u64) -> Convergence {
        Convergence {
            done,
            desired: Some(2),
            update: (state, "why".into()),
            spec_version,
            monitor: Duration::from_secs(5),
            ..Convergence::default()
        }
    }

    struct Case {
        watch: Monitor,
        start: Instant,
    }

    impl Case {
        pub(super) fn new(operation: Operation) -> Self {
            let watch = Monitor::new(operation, 7);
            Self { watch, start: Instant::now() }
        }

        /// One look, so many seconds after the beginning.
        fn look(&mut self, seconds: u64, convergence: &Convergence, expected: Decision) {
            let now = self.start + Duration::from_secs(seconds);
            assert_eq!(self.watch.next(convergence, now), expected, "after {seconds} s");
        }
    }

    use UpdateState::{Completed, None as Never, Paused, RollbackCompleted, RollbackPaused};
    use UpdateState::{RollbackStarted, Updating};

    #[test]
    fn tasks_are_watched_before_the_last_word() {
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(1, Never, 7), Decision::Wait);
        case.look(1, &convergence(2, Never, 7), Decision::Watch(Duration::from_secs(5)));
        case.look(4, &convergence(2, Never, 7), Decision::Watch(Duration::from_secs(2)));
        case.look(5, &convergence(1, Never, 7), Decision::Failed);
        case.look(6, &convergence(1, Never, 7), Decision::Wait);
        case.look(7, &convergence(2, Never, 7), Decision::Watch(Duration::from_secs(5)));
        case.look(12, &convergence(2, Never, 7), Decision::Done);
    }

    #[test]
    fn an_update_has_ended_when_the_orchestrator_says_so() {
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(2, Updating, 7), Decision::Watch(Duration::from_secs(5)));
        case.look(9, &convergence(2, Updating, 7), Decision::Watch(Duration::ZERO));
        case.look(10, &convergence(2, Completed, 7), Decision::Done);
        Case::new(Operation::Change).look(0, &convergence(2, Completed, 7), Decision::Done);
    }

    #[test]
    fn an_update_that_stops_is_an_error_with_its_reason() {
        let stop = |text: &str| Decision::Stop(text.to_owned());
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(1, Paused, 7), stop("service update paused: why"));
        case.look(0, &convergence(1, RollbackPaused, 8), stop("service rollback paused: why"));
        case.look(0, &convergence(1, RollbackStarted, 8), Decision::Wait);
        case.look(0, &convergence(2, RollbackCompleted, 8), stop("service rolled back: why"));
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(2, RollbackCompleted, 7), Decision::Done);
        let mut case = Case::new(Operation::Rollback);
        case.look(0, &convergence(2, RollbackCompleted, 8), Decision::Done);
    }

    #[test]
    fn nodes_that_hear_of_other_changes_are_no_failure_of_tasks() {
        let mut case = Case::new(Operation::Change);
        let behind = Convergence { behind: 1, ..convergence(2, Never, 7) };
        case.look(0, &behind, Decision::Wait);
        case.look(1, &convergence(2, Never, 7), Decision::Watch(Duration::from_secs(5)));
        case.look(3, &behind, Decision::Wait);
        case.look(6, &convergence(2, Never, 7), Decision::Done);
    }

    #[test]
    fn nobody_waits_for_what_does_not_come() {
        let stop = |text: &str| Decision::Stop(text.to_owned());
        let failing = Convergence { failing: Some("exit 1".into()), ..convergence(0, Never, 7) };
        let said = "its tasks keep failing: exit 1";
        Case::new(Operation::Change).look(0, &failing, stop(said));
        let updating = Convergence { update: (Updating, String::new()), ..failing };
        Case::new(Operation::Change).look(0, &updating, Decision::Wait);

        let stuck = |why: &str| Convergence { stuck: Some(why.into()), ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &stuck("no room"), Decision::Wait);
        case.look(10, &stuck("no node"), Decision::Wait);
        case.look(20, &stuck("no node"), Decision::Wait);
        case.look(25, &stuck("no node"), stop("its tasks cannot be started: no node"));

        let short = |free| Convergence { unschedulable: Some(<_>::default()), ..stuck(free) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &short("1GiB free"), Decision::Wait);
        case.look(15, &short("2GiB free"), stop("its tasks cannot be started: 2GiB free"));

        // The old tasks of an update serve meanwhile.
        let mut case = Case::new(Operation::Change);
        let updating = Convergence { update: (Updating, String::new()), ..stuck("no node") };
        case.look(0, &updating, Decision::Wait);
        case.look(15, &updating, stop("its tasks cannot be started: no node"));

        let refusing =
            Convergence { refusing: Some("no image".into()), ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &refusing, Decision::Wait);
        case.look(44, &refusing, Decision::Wait);
        case.look(45, &refusing, stop("its tasks cannot be started: no image"));

        let nowhere = Convergence { desired: None, ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &nowhere, Decision::Wait);
        case.look(2, &nowhere, Decision::Nowhere);
    }

    #[test]
    fn a_job_is_not_watched() {
        let job = Convergence { mode: ServiceMode::ReplicatedJob, ..convergence(2, Never, 7) };
        Case::new(Operation::Change).look(0, &job, Decision::Done);
    }
}
