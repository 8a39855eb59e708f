//! The status of a job: Docker's two fields, and those of a schedule, which Docker lacks.

use serde_json::{Value, json};
use shoal_api::JobStatus;

/// The object `JobStatus`. A job without a schedule has only Docker's fields.
pub(super) fn job_status(job: &JobStatus) -> Value {
    let mut document = json!({ "JobIteration": iteration(job.iteration) });
    let times = [
        ("LastExecution", job.started_at_ns),
        ("NextExecution", job.next_run_at_ns),
        ("LastSkipped", job.last_skipped_at_ns),
    ];
    for (name, at) in times.into_iter().filter(|(_, at)| *at != 0) {
        document[name] = crate::time::rfc3339(at).into();
    }
    if job.next_run_at_ns != 0 {
        document["SkippedRuns"] = job.skipped_runs.into();
        document["Queued"] = job.queued.into();
    }
    document
}

/// Which run of a job it is. Docker counts from 0, and does not show that.
pub(super) fn iteration(number: u64) -> Value {
    match number {
        0 | 1 => json!({}),
        number => json!({ "Index": number - 1 }),
    }
}
