//! What the task loops observe beside their tasks' statuses: start times and health checks.
//!
//! It is for users who inspect a task, and decides nothing. So it stays in memory, and a restarted
//! daemon begins without it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use shoal_api::{HealthCheckResult, TaskDetails};

/// Health checks that are kept of a task: Docker's number.
const CHECKS_KEPT: usize = 5;

/// Those of all tasks, by id; clones share them.
#[derive(Clone, Debug, Default)]
pub struct Observations(Arc<Mutex<HashMap<String, TaskDetails>>>);

/// Records those of one task.
#[derive(Clone, Debug)]
pub struct Observer {
    all: Observations,
    task_id: String,
}

impl Observations {
    /// Returns the recorder for one task.
    pub fn observer(&self, task_id: &str) -> Observer {
        Observer { all: self.clone(), task_id: task_id.to_owned() }
    }

    /// Returns what is known of a task.
    pub fn get(&self, task_id: &str) -> TaskDetails {
        self.0.lock().get(task_id).cloned().unwrap_or_default()
    }

    /// Drops what is known of a removed task.
    pub fn forget(&self, task_id: &str) {
        self.0.lock().remove(task_id);
    }
}

impl Observer {
    /// The task's command runs.
    pub fn started(&self, pid: u32) {
        self.record(|details| (details.pid, details.started_at_ns) = (pid, now_ns()));
    }

    /// A health check has ended.
    pub fn checked(&self, result: HealthCheckResult, failing_streak: u64) {
        self.record(|details| {
            if details.checks.len() == CHECKS_KEPT {
                details.checks.remove(0);
            }
            details.checks.push(result);
            details.failing_streak = failing_streak;
        });
    }

    fn record(&self, change: impl FnOnce(&mut TaskDetails)) {
        change(self.all.0.lock().entry(self.task_id.clone()).or_default());
    }
}

/// By this host's clock.
pub fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_checks_are_kept_until_the_task_is_forgotten() {
        let all = Observations::default();
        for exit_code in 0..7 {
            all.observer("t").checked(HealthCheckResult { exit_code, ..Default::default() }, 2);
        }
        let details = all.get("t");
        let codes: Vec<i32> = details.checks.iter().map(|check| check.exit_code).collect();
        assert_eq!((codes, details.failing_streak), (vec![2, 3, 4, 5, 6], 2));
        all.forget("t");
        assert_eq!(all.get("t"), TaskDetails::default());
    }
}
