//! What a service's task history and job status say about its failures.

use std::time::Duration;

use crate::{JobStatus, Service, Task, TaskState};

/// So many failures within the window are a crash loop.
const FAILURES: usize = 3;
const WINDOW: Duration = Duration::from_mins(5);
/// It is over after this long without another.
const QUIET_TIME: Duration = Duration::from_mins(1);

impl Task {
    /// When it failed or was rejected, by the leader's clock.
    #[must_use]
    pub fn failed_at_ns(&self) -> Option<u64> {
        let has_failed = matches!(self.state(), TaskState::Failed | TaskState::Rejected);
        self.meta.filter(|_| has_failed).map(|meta| meta.updated_at_ns)
    }

    /// Why it has failed, waits, or gets no traffic.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        Some(self.status.as_ref()?.err.as_str()).filter(|it| !it.is_empty())
    }
}

impl JobStatus {
    /// Whether the present run of a scheduled job has kept the next one from starting.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        !self.idle
            && self.iteration != 0
            && (self.queued || self.last_skipped_at_ns > self.started_at_ns)
    }
}

/// The last failure of a crash loop in one of the service's slots; 0 if there is none.
pub fn crash_loop_at_ns<'t>(service: &Service, tasks: impl Iterator<Item = &'t Task>) -> u64 {
    let current = tasks.filter(|it| it.spec_version == service.spec_version);
    let mut failures =
        Vec::from_iter(current.filter_map(|it| it.failed_at_ns().map(|at| (it.place(), at))));
    failures.sort_unstable();
    let loops = failures.windows(FAILURES).filter_map(|run| {
        let (first, last) = (run.first()?, run.last()?);
        (first.0 == last.0 && Duration::from_nanos(last.1 - first.1) < WINDOW).then_some(last.1)
    });
    loops.max().unwrap_or(0)
}

/// Whether that crash loop still continues.
#[must_use]
pub fn is_crash_looping(crash_loop_at_ns: u64, now_ns: u64) -> bool {
    crash_loop_at_ns != 0
        && Duration::from_nanos(now_ns.saturating_sub(crash_loop_at_ns)) < QUIET_TIME
}
