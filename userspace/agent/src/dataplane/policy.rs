//! Keeps the kernel's access lists up to date, and collects what it has counted of calls.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use shoal_api::time::Timestamp;
use shoal_api::{Assignments, AssignmentsType, CallReport};
use shoal_routing::policy::{CallLog, Policies};
use shoal_routing::{DataplaneDriver, DriverError, State};
use tokio::time::Instant;

use super::saved::Saved;

/// How often the records are saved while only their counts grow. A new record is saved at once.
const SAVE_INTERVAL: Duration = Duration::from_mins(1);

pub(super) struct Enforcer {
    policies: Policies,
    /// Whether a manager has sent the policies. Until then, the kernel keeps those that it has.
    is_assigned: bool,
    /// Whether the kernel may differ from `policies`.
    is_behind: bool,
    /// Whether the kernel may hold any guard.
    may_have_guards: bool,
    calls: CallLog,
    pub(super) file: Saved,
    saved_at: Instant,
    saved_version: u64,
}

impl Enforcer {
    pub(super) fn new(file: PathBuf) -> Self {
        Self {
            policies: Policies::default(),
            is_assigned: false,
            is_behind: false,
            may_have_guards: true,
            calls: CallLog::default(),
            file: Saved::at(file),
            saved_at: Instant::now(),
            saved_version: 0,
        }
    }

    /// Goes on from the last daemon's records.
    pub(super) async fn restore(&mut self) {
        if let Some(saved) = self.file.read::<CallReport>().await {
            self.calls = CallLog::restored(saved, now());
        }
    }

    /// Names the counted addresses before assignments take away the tasks that had them.
    pub(super) fn prepare_for(
        &mut self,
        assignments: &Assignments,
        driver: &mut dyn DataplaneDriver,
        state: &State,
    ) {
        let is_complete = assignments.r#type() == AssignmentsType::Complete;
        if is_complete || assignments.changes.iter().any(|change| change.remove) {
            self.collect(driver, state);
        }
    }

    pub(super) fn follow(&mut self, assignments: &Assignments) {
        self.is_behind |= self.policies.follow(assignments);
        self.is_assigned = true;
    }

    /// Writes the access lists, unless the kernel is known to hold them.
    pub(super) fn enforce(
        &mut self,
        driver: &mut dyn DataplaneDriver,
        state: &State,
    ) -> Result<(), DriverError> {
        if self.is_behind && (self.may_have_guards || !self.policies.is_empty()) {
            self.may_have_guards = true;
            driver.guard(&self.policies.guards(state.backends()))?;
            self.may_have_guards = !self.policies.is_empty();
        }
        self.is_behind = false;
        Ok(())
    }

    /// Adds the kernel's counts to the records.
    pub(super) fn collect(&mut self, driver: &mut dyn DataplaneDriver, state: &State) {
        if !self.is_assigned {
            return;
        }
        let counts = driver.take_calls().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the counts of calls");
            Vec::new()
        });
        let has_news = self.calls.add(&counts, (&self.policies, state.backends()), now());
        if has_news || self.saved_at.elapsed() >= SAVE_INTERVAL && self.is_unsaved() {
            self.file.changed();
        }
    }

    /// The records that have changed after a version, and the present version. `None` until a
    /// manager has said which tasks the counted addresses belong to.
    pub(super) fn report(&self, seen: Option<u64>) -> Option<(CallReport, u64)> {
        self.is_assigned.then(|| (self.calls.report(seen), self.calls.version()))
    }

    fn is_unsaved(&self) -> bool {
        self.saved_version != self.calls.version()
    }

    pub(super) fn save(&mut self) {
        (self.saved_at, self.saved_version) = (Instant::now(), self.calls.version());
        self.file.write(|| self.calls.report(None));
    }

    /// Saves what has not been saved, and waits for that.
    pub(super) async fn flush(&mut self) {
        if self.is_unsaved() {
            self.file.changed();
        }
        self.file.flush(|| self.calls.report(None)).await;
    }
}

fn now() -> Timestamp {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp(since_epoch.as_nanos().try_into().unwrap_or(u64::MAX))
}
