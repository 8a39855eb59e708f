//! Rollout status: waits until a service has converged, as `docker service` does.
//!
//! Asks the managers again and again and shows how far they are ([`evaluate`] says that). What runs
//! is watched for as long as the update's config says, since a task may fail after its start. An
//! update that the orchestrator pauses, or takes back by itself, is an error: the exit code says
//! whether the change is there. So are tasks that end alike again and again, and places that no
//! task can come to; the service stays. Ctrl-C ends the waiting and not the change.

mod backends;
mod failure;
mod multi_service;
mod poll_interval;

use std::time::{Duration, Instant};

use shoal_api::{Service, UpdateState};
use tonic::Code;

use self::poll_interval::PollInterval;
use super::convergence::{Convergence, Snapshot, evaluate};
use super::flags::WaitPolicy;
use super::progress::Progress;
use crate::client::Client;
use crate::human::{ahead, now_ns, rfc3339};

pub use multi_service::{Awaited, wait_all};

/// How long the managers may be without an answer, as while they elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a place may be without a task that is on its way to run, for one reason.
const STUCK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long nodes may refuse tasks for one reason, before all that could be tried were.
const REJECTED_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a running task may listen only on ports that are not published.
const WRONG_PORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a global service may be without any task: the managers make them within milliseconds.
const NO_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// What is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The spec that the user gave.
    Change,
    /// The spec before the last change.
    Rollback,
}

/// What is to be done after a look.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Next {
    /// Look again.
    Wait,
    /// Look again; tasks are watched for so long yet.
    Watch(Duration),
    /// A task that was watched is not as it was.
    Failed,
    /// All is as wanted.
    Done,
    /// No node fits a service that has a task on each that does.
    Nowhere,
    /// It will not come to be.
    Stop(String),
}

/// The wait's memory.
struct Watch {
    operation: Operation,
    /// Of the spec that the user asked for.
    spec_version: u64,
    /// Since when all has been well; `None` while it is not.
    since: Option<Instant>,
    /// Since when a global service has no task.
    nowhere: Option<Instant>,
    /// Since when a place gets no task, and why.
    stuck: Option<(String, Instant)>,
}

impl Watch {
    fn new(operation: Operation, spec_version: u64) -> Self {
        Self { operation, spec_version, since: None, nowhere: None, stuck: None }
    }

    /// Why there is nothing to wait for, if that is so.
    fn hopeless(&mut self, convergence: &Convergence, now: Instant) -> Option<Next> {
        // When tasks of an update fail, the orchestrator goes on, pauses or goes back by itself.
        let updating = convergence.updating();
        if let Some(reason) = convergence.failing.as_ref().filter(|_| !updating) {
            return Some(Next::Stop(format!("its tasks keep failing: {reason}")));
        }
        if convergence.wanted.is_some() || updating {
            self.nowhere = None;
        } else if now.saturating_duration_since(*self.nowhere.get_or_insert(now)) >= NO_NODE_TIMEOUT
        {
            return Some(Next::Nowhere);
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
        is_over.then(|| Next::Stop(format!("its tasks cannot be started: {reason}")))
    }

    fn next(&mut self, convergence: &Convergence, now: Instant) -> Next {
        let (state, message) = &convergence.update;
        match state {
            UpdateState::Paused => return Next::Stop(format!("service update paused: {message}")),
            UpdateState::RollbackPaused => {
                return Next::Stop(format!("service rollback paused: {message}"));
            }
            _ => {}
        }
        if convergence.member_wait.is_some() {
            // The members may return at any time, and the update goes on then.
            (self.since, self.stuck) = (None, None);
            return Next::Wait;
        }
        if !convergence.converged() {
            // Nodes that have yet to hear of another service's change say nothing of the tasks.
            if convergence.wanted == Some(convergence.done) && self.since.is_some() {
                return Next::Wait;
            }
            if self.since.take().is_some() {
                return Next::Failed;
            }
            return self.hopeless(convergence, now).unwrap_or(Next::Wait);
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
                true => Next::Wait,
                false => Next::Stop(format!("clients cannot reach it: {error}")),
            };
        }
        match () {
            () if went_back => Next::Stop(format!("service rolled back: {message}")),
            // The orchestrator has watched them already.
            () if convergence.updated() || convergence.mode.is_job() => Next::Done,
            () if !left.is_zero() || convergence.updating() => Next::Watch(left),
            () => Next::Done,
        }
    }
}

/// Waits until the service has converged and shows how far it is.
///
/// # Errors
/// The service went away, its update was paused or taken back, its tasks keep failing or do not
/// come, or the managers stopped to answer.
pub async fn wait(
    client: &Client,
    service: Service,
    operation: Operation,
    policy: WaitPolicy,
) -> anyhow::Result<()> {
    let mut progress = Progress::new(policy.quiet);
    if !starts_tasks(&service, operation) {
        progress.tell(&not_run(&service));
        progress.stop();
        return Ok(());
    }
    let mut blocker = None;
    tokio::select! {
        outcome = follow(client, &service, operation, &mut progress, &mut blocker) => {
            progress.stop();
            outcome
        }
        over = policy.over() => {
            progress.stop();
            let why = blocker.map(|why| format!(". Pending: {why}")).unwrap_or_default();
            Err(anyhow::anyhow!("service {}: {over}{why}", service.name()))
        }
        signal = tokio::signal::ctrl_c() => {
            signal?;
            progress.stop();
            eprintln!(
                "Operation continuing in background.\n\
                 Use `shoal service ps {}` to check progress.",
                service.name()
            );
            Ok(())
        }
    }
}

/// Whether there is anything to wait for after a write. Scheduled jobs run later.
fn starts_tasks(written: &Service, operation: Operation) -> bool {
    let (old, is_rollback) = (written.previous_spec.as_ref(), operation == Operation::Rollback);
    written.spec.as_ref().is_none_or(|spec| spec.starts_run(old, is_rollback))
}

/// The line for a job that a write has not started.
fn not_run(job: &Service) -> String {
    match job.job_status.map_or(0, |status| status.next_run_at_ns) {
        0 => format!("{}: no longer scheduled", job.name()),
        at => format!("{}: next run at {} ({})", job.name(), rfc3339(at), ahead(at, now_ns())),
    }
}

async fn follow(
    client: &Client,
    service: &Service,
    operation: Operation,
    progress: &mut Progress,
    blocker: &mut Option<String>,
) -> anyhow::Result<()> {
    backends::wait(client, service).await?;
    let mut interval = PollInterval::default();
    let mut answered = Instant::now();
    let mut watch = Watch::new(operation, service.spec_version);
    loop {
        interval.tick().await;
        let convergence = match ask(client, &service.id).await {
            Ok(Some(convergence)) => convergence,
            Ok(None) => anyhow::bail!("service {} was removed", service.name()),
            Err(error) if passes(&error) && answered.elapsed() < LEADER_TIMEOUT => continue,
            Err(error) => return Err(error),
        };
        answered = Instant::now();
        progress.show(&convergence);
        warn_of_wait(service, &convergence);
        *blocker = convergence.blocker().map(str::to_owned);
        match watch.next(&convergence, answered) {
            Next::Wait => {}
            Next::Watch(left) => progress.watch(left),
            Next::Failed => progress.failed(),
            Next::Done => {
                progress.done(&service.id, &convergence);
                return Ok(());
            }
            Next::Nowhere => {
                progress.nowhere(&convergence);
                return Ok(());
            }
            Next::Stop(reason) => {
                let details = failure::explain(client, service).await;
                anyhow::bail!("service {}: {reason}\n{details}", service.name());
            }
        }
    }
}

/// In the managers' words, so that it is printed once if their response had it already.
fn warn_of_wait(service: &Service, convergence: &Convergence) {
    let waits = convergence.member_wait.iter();
    crate::warn::print(waits.map(|wait| format!("service {}: {wait}", service.name())));
}

/// Managers that elect a leader have one again soon.
fn passes(error: &anyhow::Error) -> bool {
    error.downcast_ref::<tonic::Status>().is_some_and(|status| {
        matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled
        )
    })
}

async fn ask(client: &Client, service_id: &str) -> anyhow::Result<Option<Convergence>> {
    let services = client.services().await?;
    let Some(service) = services.iter().find(|service| service.id == service_id) else {
        return Ok(None);
    };
    let tasks = client.tasks_of(&[service_id], &[]).await?;
    let nodes = client.nodes().await?;
    // Last, so that it is not older than the tasks that it is compared with.
    let status = client.status().await?;
    Ok(Some(evaluate(&Snapshot { service, tasks: &tasks, nodes: &nodes, status: &status })))
}

#[cfg(test)]
mod tests {
    use shoal_api::ServiceMode;

    use super::*;

    fn convergence(done: u64, state: UpdateState, spec_version: u64) -> Convergence {
        Convergence {
            done,
            wanted: Some(2),
            update: (state, "why".into()),
            spec_version,
            monitor: Duration::from_secs(5),
            ..Convergence::default()
        }
    }

    struct Case {
        watch: Watch,
        start: Instant,
    }

    impl Case {
        fn new(operation: Operation) -> Self {
            let watch = Watch::new(operation, 7);
            Self { watch, start: Instant::now() }
        }

        /// One look, so many seconds after the beginning.
        fn look(&mut self, seconds: u64, convergence: &Convergence, expected: Next) {
            let now = self.start + Duration::from_secs(seconds);
            assert_eq!(self.watch.next(convergence, now), expected, "after {seconds} s");
        }
    }

    use UpdateState::{Completed, None as Never, Paused, RollbackCompleted, RollbackPaused};
    use UpdateState::{RollbackStarted, Updating};

    #[test]
    fn tasks_are_watched_before_the_last_word() {
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(1, Never, 7), Next::Wait);
        case.look(1, &convergence(2, Never, 7), Next::Watch(Duration::from_secs(5)));
        case.look(4, &convergence(2, Never, 7), Next::Watch(Duration::from_secs(2)));
        case.look(5, &convergence(1, Never, 7), Next::Failed);
        case.look(6, &convergence(1, Never, 7), Next::Wait);
        case.look(7, &convergence(2, Never, 7), Next::Watch(Duration::from_secs(5)));
        case.look(12, &convergence(2, Never, 7), Next::Done);
    }

    #[test]
    fn an_update_has_ended_when_the_orchestrator_says_so() {
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(2, Updating, 7), Next::Watch(Duration::from_secs(5)));
        case.look(9, &convergence(2, Updating, 7), Next::Watch(Duration::ZERO));
        case.look(10, &convergence(2, Completed, 7), Next::Done);
        Case::new(Operation::Change).look(0, &convergence(2, Completed, 7), Next::Done);
    }

    #[test]
    fn an_update_that_stops_is_an_error_with_its_reason() {
        let stop = |text: &str| Next::Stop(text.to_owned());
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(1, Paused, 7), stop("service update paused: why"));
        case.look(0, &convergence(1, RollbackPaused, 8), stop("service rollback paused: why"));
        case.look(0, &convergence(1, RollbackStarted, 8), Next::Wait);
        case.look(0, &convergence(2, RollbackCompleted, 8), stop("service rolled back: why"));
        let mut case = Case::new(Operation::Change);
        case.look(0, &convergence(2, RollbackCompleted, 7), Next::Done);
        let mut case = Case::new(Operation::Rollback);
        case.look(0, &convergence(2, RollbackCompleted, 8), Next::Done);
    }

    #[test]
    fn nodes_that_hear_of_other_changes_are_no_failure_of_tasks() {
        let mut case = Case::new(Operation::Change);
        let behind = Convergence { behind: 1, ..convergence(2, Never, 7) };
        case.look(0, &behind, Next::Wait);
        case.look(1, &convergence(2, Never, 7), Next::Watch(Duration::from_secs(5)));
        case.look(3, &behind, Next::Wait);
        case.look(6, &convergence(2, Never, 7), Next::Done);
    }

    #[test]
    fn nobody_waits_for_what_does_not_come() {
        let stop = |text: &str| Next::Stop(text.to_owned());
        let failing = Convergence { failing: Some("exit 1".into()), ..convergence(0, Never, 7) };
        let said = "its tasks keep failing: exit 1";
        Case::new(Operation::Change).look(0, &failing, stop(said));
        let updating = Convergence { update: (Updating, String::new()), ..failing };
        Case::new(Operation::Change).look(0, &updating, Next::Wait);

        let stuck = |why: &str| Convergence { stuck: Some(why.into()), ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &stuck("no room"), Next::Wait);
        case.look(10, &stuck("no node"), Next::Wait);
        case.look(20, &stuck("no node"), Next::Wait);
        case.look(25, &stuck("no node"), stop("its tasks cannot be started: no node"));

        let short = |free| Convergence { unschedulable: Some(<_>::default()), ..stuck(free) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &short("1GiB free"), Next::Wait);
        case.look(15, &short("2GiB free"), stop("its tasks cannot be started: 2GiB free"));

        // The old tasks of an update serve meanwhile.
        let mut case = Case::new(Operation::Change);
        let updating = Convergence { update: (Updating, String::new()), ..stuck("no node") };
        case.look(0, &updating, Next::Wait);
        case.look(15, &updating, stop("its tasks cannot be started: no node"));

        let refusing =
            Convergence { refusing: Some("no image".into()), ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &refusing, Next::Wait);
        case.look(44, &refusing, Next::Wait);
        case.look(45, &refusing, stop("its tasks cannot be started: no image"));

        let nowhere = Convergence { wanted: None, ..convergence(0, Never, 7) };
        let mut case = Case::new(Operation::Change);
        case.look(0, &nowhere, Next::Wait);
        case.look(2, &nowhere, Next::Nowhere);
    }

    #[test]
    fn a_job_is_not_watched() {
        let job = Convergence { mode: ServiceMode::ReplicatedJob, ..convergence(2, Never, 7) };
        Case::new(Operation::Change).look(0, &job, Next::Done);
    }
}
