//! Edits of a service whose update or rollback is running or paused.
//!
//! Only a change of the tasks starts a new update, and only the user resumes a paused one. Either
//! way, a rollback still leads to the tasks from before the unfinished update.

use shoal_api::dirty::{same_nodes, same_tasks};
use shoal_api::time::Timestamp;
use shoal_api::{Service, ServiceSpec, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus};

use super::rollback_target::with_edit;
use crate::refusal::Refusal;

/// A service's update status and previous spec.
pub(super) type History = (Option<UpdateStatus>, Option<ServiceSpec>);

/// An update or rollback that is running or paused.
pub(super) struct Unfinished<'a> {
    status: &'a UpdateStatus,
    spec: &'a ServiceSpec,
    previous: Option<&'a ServiceSpec>,
}

impl<'a> Unfinished<'a> {
    /// `None` also for a canary, which has its own rules.
    pub(super) fn of(service: &'a Service) -> Option<Self> {
        let (status, spec) = (service.update_status.as_ref()?, service.spec.as_ref()?);
        let update = Self { status, spec, previous: service.previous_spec.as_ref() };
        (status.state().is_unfinished() && status.stable_version == 0).then_some(update)
    }

    /// The history after an edit that replaces no tasks.
    ///
    /// * `resumed_at` - set if the user wants a paused update to continue.
    pub(super) fn keep(
        &self,
        new: &ServiceSpec,
        resumed_at: Option<Timestamp>,
    ) -> Result<History, Refusal> {
        let mut status = self.status.clone();
        let (before, after) = (self.config(self.spec), self.config(new));
        if !status.state().is_paused() {
            // Failures that the old settings tolerated do not count against the new ones.
            if before != after {
                status.failed = 0;
            }
        } else if let Some(now) = resumed_at {
            status = self.resumed(now);
        } else if stops_sooner(&before, &after) {
            return Err(self.refusal("its update order or monitor period"));
        }
        let previous = match status.rebalances {
            true => Some(self.spec.clone()),
            false => self.previous.map(|target| with_edit(target, self.spec, new)),
        };
        Ok((Some(status), previous))
    }

    /// The history after an edit that starts a new update.
    ///
    /// * `fresh` - as it would be after a finished update.
    pub(super) fn supersede(&self, new: &ServiceSpec, fresh: History) -> Result<History, Refusal> {
        let is_alike = |a, b| same_tasks(a, b) && same_nodes(a, b);
        // If the failed update itself changed only ports, other ports may be its fix.
        let failed_for_ports = self.previous.is_some_and(|previous| is_alike(previous, self.spec));
        if self.status.state().is_paused() && is_alike(self.spec, new) && !failed_for_ports {
            return Err(self.refusal("these ports"));
        }
        // An update that is reverted by hand becomes the target only if it has not failed.
        let stays = |target: &&ServiceSpec| *target != new || self.status.state().is_paused();
        let target = self
            .previous
            .filter(|target| !self.rolls_back() && !self.status.rebalances && stays(target));
        let Some(target) = target else { return Ok(fresh) };
        let previous_version = self.status.previous_version;
        Ok((fresh.0.map(|it| UpdateStatus { previous_version, ..it }), Some(target.clone())))
    }

    fn resumed(&self, now: Timestamp) -> UpdateStatus {
        let (state, message) = match self.rolls_back() {
            true => (UpdateState::RollbackStarted, "rollback in progress"),
            false => (UpdateState::Updating, "update in progress"),
        };
        UpdateStatus {
            state: state.into(),
            message: message.into(),
            started_at_ns: now.nanos(),
            slots: 0,
            failed: 0,
            reason: 0,
            ..self.status.clone()
        }
    }

    fn rolls_back(&self) -> bool {
        matches!(self.status.state(), UpdateState::RollbackStarted | UpdateState::RollbackPaused)
    }

    fn config(&self, spec: &ServiceSpec) -> UpdateConfig {
        if self.rolls_back() { spec.rollback_config() } else { spec.update_config() }
    }

    fn refusal(&self, what: &'static str) -> Refusal {
        Refusal::UpdatePaused { service: self.spec.name.clone(), what }
    }
}

/// Whether new settings could stop an old task that serves beside its failing replacement.
fn stops_sooner(old: &UpdateConfig, new: &UpdateConfig) -> bool {
    old.order() == UpdateOrder::StartFirst
        && (new.order() != old.order() || new.monitor() < old.monitor())
}
