//! Scheduled jobs: decides when a job's run begins and when it is over.
//!
//! 1. The time of the next run is stored in the job's status. One write starts a run and moves that
//!    time on, so a new leader neither repeats nor misses a run, whatever its clock says.
//! 2. If several runs have become due, as after an outage, one stands for all of them.
//! 3. A run that is due while the previous one has tasks is skipped, or queued until they have
//!    stopped. One run can be queued. With `replace` the previous run is ended for it. A run is
//!    never skipped for one that is retrying a task: it is queued. While a run is queued, failed
//!    tasks are not retried, so a failing run ends, and a task that still works is left alone.
//! 4. A job whose run is over is *idle*. The orchestrator then starts no task, so that a change of
//!    the spec or a node that returns does not run the job at the wrong time.
//! 5. Runs repeat only if the cluster's time is set back by three hours or more.
//!
//! The tasks of a run are made by [`super::jobs`], as for any job.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use shoal_api::time::Timestamp;
use shoal_api::{JobStatus, Schedule, ScheduleOverlap, Service, ServiceSpec, Task, TaskState};

use super::task::{is_stopped, is_wanted};
use crate::draft::{Draft, Touched};
use crate::id::Id;
use crate::log::LogLine;
use crate::store::Store;
use crate::store::rewind::UNKNOWN_RUN;

/// Missed runs that are counted after an outage. Counting years of minutes would stall the leader.
const MISSED_MAX: usize = 1_000;

/// The scheduled jobs, and which of them need a look.
#[derive(Debug, Default)]
pub(crate) struct Cron {
    /// When each is due next; `None` if never.
    next: BTreeMap<Id, Option<Timestamp>>,
    /// The same, by time.
    wakes: BTreeSet<(Timestamp, Id)>,
    /// Jobs with a queued run. A node that goes down may end their wait.
    queued: BTreeSet<Id>,
    dirty: BTreeSet<Id>,
}

impl Cron {
    /// Reads the whole store.
    pub(crate) fn reset(&mut self, store: &Store) {
        *self = Self::default();
        for service in store.services() {
            self.hear_of_service(store, Id::of(&service.id));
        }
    }

    /// Begins and ends the runs for which it is time.
    ///
    /// * `is_behind` - whether the orchestrator has yet to make or end tasks of a job. Until then
    ///   the tasks do not tell whether the run is over.
    pub(crate) fn step(
        &mut self,
        draft: &mut Draft<'_>,
        news: &BTreeSet<Touched>,
        log: &mut Vec<LogLine>,
        is_behind: impl Fn(Id) -> bool,
    ) {
        for touched in news {
            match touched {
                Touched::Service(id) => self.hear_of_service(draft, *id),
                Touched::Task { service_id, .. } if self.next.contains_key(service_id) => {
                    self.dirty.insert(*service_id);
                }
                Touched::Node(_) => self.dirty.extend(&self.queued),
                Touched::Task { .. }
                | Touched::Network(_)
                | Touched::Cluster
                | Touched::Ingress
                | Touched::Volume(_) => {}
            }
        }
        let now = draft.now();
        while let Some((at, id)) = self.wakes.first().copied().filter(|(at, _)| *at <= now) {
            self.wakes.remove(&(at, id));
            self.dirty.insert(id);
        }
        self.dirty.retain(|id| {
            let waits = is_behind(*id) || !draft.has_room();
            if !waits {
                look_at(draft, *id, log);
            }
            waits
        });
    }

    pub(crate) fn has_more(&self) -> bool {
        !self.dirty.is_empty()
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.wakes.first().map(|(at, _)| *at)
    }

    fn hear_of_service(&mut self, store: &Store, id: Id) {
        if let Some(Some(at)) = self.next.remove(&id) {
            self.wakes.remove(&(at, id));
        }
        self.queued.remove(&id);
        let Some((_, _, job)) = scheduled(store, id) else { return };
        self.next.insert(id, next_run(&job));
        self.wakes.extend(next_run(&job).map(|at| (at, id)));
        self.queued.extend(job.queued.then_some(id));
        self.dirty.insert(id);
    }
}

/// The status of a job after a user has written its spec; `None` if the service is no job.
///
/// * `before` - the service until now, unless it is new.
pub(crate) fn job_status(
    draft: &Draft<'_>,
    before: Option<&Service>,
    spec: &ServiceSpec,
    is_rollback: bool,
) -> Option<JobStatus> {
    if !spec.mode().is_job() {
        return None;
    }
    let mut job = before.and_then(|service| service.job_status).unwrap_or_default();
    let (old, new) = (before.and_then(Service::schedule), spec.schedule.as_ref());
    if old.map(times) != new.map(times) {
        let next = new.and_then(|schedule| schedule.timetable().ok()?.next(draft.now()));
        let JobStatus { iteration, started_at_ns, idle, .. } = job;
        let next_run_at_ns = next.map_or(0, Timestamp::nanos);
        job = JobStatus { iteration, started_at_ns, idle, next_run_at_ns, ..JobStatus::default() };
    }
    if spec.starts_run(before.and_then(|service| service.spec.as_ref()), is_rollback) {
        begin(&mut job, draft.now());
    } else if old.is_none() {
        // Without a schedule nobody noted the end of a run. The draft will not do: it may lack the
        // successor of a task that has just ended.
        job.idle |= !before.is_some_and(|service| has_work(draft.committed(), service));
    }
    Some(job)
}

/// What the times of the runs depend on.
fn times(schedule: &Schedule) -> (&str, &str) {
    (&schedule.cron, schedule.zone_name())
}

fn next_run(job: &JobStatus) -> Option<Timestamp> {
    (job.next_run_at_ns != 0).then_some(Timestamp(job.next_run_at_ns))
}

fn scheduled(store: &Store, id: Id) -> Option<(&Service, &Schedule, JobStatus)> {
    let service: &Service = store.service(&id).filter(|service| !service.pending_delete)?;
    Some((service, service.schedule()?, service.job_status?))
}

/// Writes a job's next status.
fn look_at(draft: &mut Draft<'_>, id: Id, log: &mut Vec<LogLine>) {
    let now = draft.now();
    let store: &Store = draft;
    let Some((service, schedule, before)) = scheduled(store, id) else { return };
    let (mut job, name) = (before, service.name());
    if job.next_run_at_ns == UNKNOWN_RUN {
        let next = schedule.timetable().ok().and_then(|it| it.next(now));
        job.next_run_at_ns = next.map_or(0, Timestamp::nanos);
    }
    let due = next_run(&job).filter(|at| *at <= now);
    // A global job has no task while no node fits it. Its run waits for one, until the next is due.
    let waits = || due.is_none() && service.mode().is_global() && !has_begun(store, service);
    job.idle = job.idle || !(has_work(store, service) || waits());
    let is_busy = |job: &JobStatus| {
        !job.idle || store.tasks_of_service(&service.id).any(|task| !is_stopped(store, task))
    };
    let is_retrying = !job.idle && work(store, service).any(is_retry);
    if let Some(first) = due {
        let last = move_on(&mut job, schedule, first, now);
        if last != first {
            log.push(LogLine::warning(format!("job {name} missed runs: only the last is run now")));
        }
        let may_skip = schedule.overlap() == ScheduleOverlap::Skip && !is_retrying;
        if job.queued || (may_skip && is_busy(&job)) {
            skip(&mut job, last);
            let text = format!("job {name} skips a run: the previous one has not finished");
            log.push(LogLine::warning(text));
        } else {
            job.queued = true;
            if is_retrying {
                let text = format!(
                    "job {name} stops retrying the failed tasks of run {}: the next run is due",
                    job.iteration
                );
                log.push(LogLine::warning(text));
            }
        }
        job.idle |= schedule.overlap() == ScheduleOverlap::Replace;
    }
    let is_delayed = |task: &Task| is_retry(task) && task.desired_state() == TaskState::Ready;
    job.idle |= job.queued && is_retrying && work(store, service).all(is_delayed);
    if job.queued && !is_busy(&job) {
        begin(&mut job, now);
        log.push(LogLine::info(format!("job {name} begins run {}", job.iteration)));
    }
    if job != before {
        let service = Service { job_status: Some(job), ..service.clone() };
        draft.put(service);
    }
}

/// Moves the next run into the future. Of the runs that are due from `first` on, it skips all but
/// the last, and returns when that one was due.
fn move_on(
    job: &mut JobStatus,
    schedule: &Schedule,
    first: Timestamp,
    now: Timestamp,
) -> Timestamp {
    let timetable = schedule.timetable().ok();
    let next = |after: &Timestamp| timetable.as_ref()?.next(*after);
    job.next_run_at_ns = next(&now).map_or(0, Timestamp::nanos);
    let mut last = first;
    for due in iter::successors(next(&first), next).take_while(|at| *at <= now).take(MISSED_MAX) {
        skip(job, last);
        last = due;
    }
    last
}

fn skip(job: &mut JobStatus, due: Timestamp) {
    job.skipped_runs += 1;
    job.last_skipped_at_ns = due.nanos();
}

fn begin(job: &mut JobStatus, now: Timestamp) {
    job.iteration += 1;
    job.started_at_ns = now.nanos();
    (job.idle, job.queued) = (false, false);
}

/// Whether the present run has a task.
fn has_begun(store: &Store, service: &Service) -> bool {
    store.tasks_of_service(&service.id).any(|task| task.job_iteration == service.job_iteration())
}

fn has_work(store: &Store, service: &Service) -> bool {
    work(store, service).next().is_some()
}

/// Whether a task replaces one that did not complete. That one may have left the history.
fn is_retry(task: &Task) -> bool {
    task.start_after_ns != 0
}

/// The tasks of the present run that have yet to complete, or to be tried again.
fn work<'a>(store: &'a Store, service: &'a Service) -> impl Iterator<Item = &'a Task> {
    store.tasks_of_service(&service.id).map(|task| &**task).filter(|task| {
        task.job_iteration == service.job_iteration()
            && is_wanted(task)
            && task.state() != TaskState::Complete
    })
}
