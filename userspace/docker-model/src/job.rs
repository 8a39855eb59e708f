//! The status of a job: Docker's two fields, and those of a schedule, which Docker lacks.

use serde_json::{Value, json};
use shoal_api::JobStatus;

/// The object `JobStatus`. A job without a schedule has only Docker's fields.
///
/// * `iteration` - the number of the run, which `inspect` and the Engine API count differently.
/// * `time` - formats nanoseconds since the epoch.
#[must_use]
pub fn job_status(job: &JobStatus, iteration: &Value, time: fn(u64) -> String) -> Value {
    let mut document = json!({ "JobIteration": iteration });
    let times = [
        ("LastExecution", job.started_at_ns),
        ("NextExecution", job.next_run_at_ns),
        ("LastSkipped", job.last_skipped_at_ns),
    ];
    for (name, at) in times.into_iter().filter(|(_, at)| *at != 0) {
        document[name] = time(at).into();
    }
    if job.next_run_at_ns != 0 {
        document["SkippedRuns"] = job.skipped_runs.into();
        document["Queued"] = job.queued.into();
    }
    document
}
