//! Rolling updates and rollbacks: replaces tasks that are out of date, and counts failures.
//!
//! Everything is read from the store, so a new leader goes on with an update where the old one was.
//! A newer update replaces a running one. The tasks that an update makes are marked
//! ([`Task::by_update`]). If such a task ends by itself before it runs, or while it is watched,
//! that is a failure of the update. How many tasks are replaced at a time, and how long they are
//! watched, is in [`super::update_pace`].
//!
//! * An update begins by counting the slots that are out of date. If there are none, it is
//!   complete.
//! * A paused update replaces no more tasks: see [`super::paused`].
//! * An update that waits as a canary replaces none either: see [`super::canaries`].
//! * An automatic rollback restores the previous spec. It is never rolled back itself. Tasks that
//!   are still of that spec stay.
//!
//! Source: `SwarmKit`, manager/orchestrator/update/updater.go. The difference: slots whose task has
//! no node come last and not at random, see [`SlotState::UPDATE_ORDER`].

use std::sync::Arc;
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{
    FailureAction, PortConfig, Predefined, Service, ServiceSpec, Task, TaskSpec, TaskState,
    UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, constraint, dirty,
};

use super::canaries::Track;
use super::restart::ended_by_itself;
use super::service_pass::{Entry, ServicePass};
use super::service_slots::MISFIT;
use super::slot_key::{SlotKey, SlotState};
use super::task::{Fate, Fit, is_stopped, is_wanted, new_task};
use super::update_pace::watch_period;
use crate::features;
use crate::id::Id;
use crate::ipam::ports;
use crate::writes::{networks, secrets};

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// Continues the service's update, or begins one if slots are out of date.
    pub(crate) fn update(&mut self) {
        (self.slots.update_at, self.slots.awaits_members) = (None, false);
        let status = self.status();
        match status.state() {
            UpdateState::Paused | UpdateState::RollbackPaused => return,
            UpdateState::Updating | UpdateState::RollbackStarted => {
                if status.slots == 0 {
                    let slots = self.count_outdated() + self.count_watched();
                    if slots == 0 {
                        return self.complete();
                    }
                    self.set_status(UpdateStatus { slots, ..status });
                }
            }
            _ => {
                let slots = self.count_outdated();
                if slots == 0 {
                    return;
                }
                let started_at_ns = self.draft.now().nanos();
                self.set_status(UpdateStatus {
                    state: UpdateState::Updating.into(),
                    started_at_ns,
                    message: "update in progress".into(),
                    slots,
                    ..UpdateStatus::default()
                });
            }
        }
        match self.service.stable_version() {
            Some(_) => self.start_canaries(),
            None => self.replace_at_pace(),
        }
    }

    /// Replaces the tasks of a slot by one of the present spec.
    pub(super) fn replace(&mut self, slot: K, config: &UpdateConfig) {
        let tasks = self.tasks_of(slot);
        let wanted: Vec<_> = tasks.iter().filter(|task| is_wanted(task)).collect();
        // One task stays: the oldest one, since a newer one may not have shown yet that it works.
        let fate = |task: &Task| Fate::of(self.draft, task);
        let serving = wanted
            .iter()
            .filter(|task| task.state() == TaskState::Running && fate(task) != Fate::Gone);
        let serving = serving.min_by_key(|task| fate(task) != Fate::Stays).copied();
        let starts_first = self.order(config) == UpdateOrder::StartFirst;
        let stays = serving.filter(|old| {
            let is_kept = Fate::of(self.draft, old) == Fate::Stays;
            starts_first || is_kept && !self.leaves_its_place(slot, old)
        });
        let stays = stays.map(|task| task.id.clone());
        let goes = |task: &&Arc<Task>| stays.as_ref() != Some(&task.id);
        let stops = tasks.iter().filter(goes).any(|task| !is_stopped(self.draft, task));
        for task in wanted.into_iter().filter(goes) {
            // In the same batch as the new task, so that the slot is never left empty.
            self.end(&task.id, TaskState::Shutdown);
        }
        let waits = stops || stays.is_some() && !starts_first;
        let entry = if waits { Entry::After(Duration::ZERO) } else { Entry::AtOnce };
        self.create(slot, entry, true, Track::Present);
        self.settle(slot);
    }

    /// Whether a task of the present spec fits on the node of one that stops for it. If not, the
    /// new one must find another node first: there may be none.
    fn leaves_its_place(&mut self, slot: K, old: &Task) -> bool {
        let spec = self.service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        let is_alike = old.spec.as_ref().zip(spec).is_some_and(|(old, new)| need_alike(old, new));
        let has_host_port = self.service.ports.iter().any(PortConfig::is_host);
        let node = self.draft.node(&old.node_id);
        if is_alike
            && !has_host_port
            && !spec.is_some_and(|spec| spec.has_local_volume())
            && node.is_some_and(|node| Fit::of(&self.service, node) == Fit::Takes)
        {
            // The usual case, without a look at the node's other tasks.
            return true;
        }
        let now = self.draft.now();
        let new = new_task(&self.service, String::new(), slot.number(), slot.node_id(), now);
        self.capacities.succession(self.draft, &self.service, &new, old).is_some()
    }

    /// In which order tasks are replaced. On the host's own network, both would listen on the same
    /// ports, and a volume with one writer would have two.
    pub(super) fn order(&self, config: &UpdateConfig) -> UpdateOrder {
        let excludes_overlap = |spec: &ServiceSpec| {
            spec.predefined_network() == Some(Predefined::Host)
                || spec.single_writer_volume().is_some()
        };
        match self.service.spec.as_ref().is_some_and(excludes_overlap) {
            true => UpdateOrder::StopFirst,
            false => config.order(),
        }
    }

    /// Counts a task that ended as a failure of the update, if the update made it and still watches
    /// it. Too many failures pause the update or roll it back, as the update config says.
    pub(crate) fn note_failure(&mut self, task: &Task) {
        let status = self.status();
        let rolls_back = status.state() == UpdateState::RollbackStarted;
        let config = self.config();
        let watched_until = Timestamp(task.running_at_ns) + watch_period(&config);
        let is_watched = self.service.is_canary(task)
            || task.by_update && (task.running_at_ns == 0 || self.draft.now() <= watched_until);
        let counts = (rolls_back || status.state() == UpdateState::Updating)
            && is_watched
            && task.spec_version == self.service.spec_version
            && !task.readiness_overdue
            && ended_by_itself(task);
        if counts {
            self.count_failure(&format!("due to failure or early termination of task {}", task.id));
        }
    }

    /// * `why` - ends the message of a pause or a rollback.
    pub(super) fn count_failure(&mut self, why: &str) {
        let (status, config) = (self.status(), self.config());
        let rolls_back = status.state() == UpdateState::RollbackStarted;
        let status = UpdateStatus { failed: status.failed + 1, ..status };
        let borne = is_borne(status.failed, status.slots, config.max_failure_ratio);
        self.set_status(status);
        if borne {
            return;
        }
        match config.failure_action() {
            FailureAction::Continue => {}
            FailureAction::Pause => self.pause(format!("update paused {why}")),
            FailureAction::Rollback if self.status().rebalances => {
                self.pause(format!("update paused {why}"));
            }
            FailureAction::Rollback if rolls_back => self.pause(format!("rollback paused {why}")),
            FailureAction::Rollback => {
                // There may be no previous spec, or its ports may belong to another service by now.
                if !self.roll_back(format!("update rolled back {why}")) {
                    self.pause(format!("update paused {why}"));
                }
            }
        }
    }

    fn pause(&mut self, message: String) {
        let status = self.status();
        let state = match status.state() {
            UpdateState::RollbackStarted => UpdateState::RollbackPaused,
            _ => UpdateState::Paused,
        };
        let status = UpdateStatus { awaited_members: String::new(), ..status };
        self.set_status(UpdateStatus { state: state.into(), message, reason: 0, ..status });
    }

    /// Restores the previous spec with its ports and networks. Returns whether that was possible.
    fn roll_back(&mut self, message: String) -> bool {
        let mut service = Service::clone(&self.service);
        let Some(mut spec) = service.previous_spec.take() else { return false };
        spec.keep_autoscaled_replicas(service.spec.as_ref());
        let chosen = ports::choose(self.draft, &service.id, spec.ports(), &service.ports);
        let Ok(chosen) = chosen else { return false };
        // A network may be gone or full, a secret may be gone, and a node may be too old.
        let refused = networks::needs_ingress_network(self.draft, &spec)
            .and_then(|()| secrets::are_there(self.draft, &spec))
            .and_then(|()| features::check_rollback(self.draft, &self.service));
        if refused.is_err() {
            return false;
        }
        let virtual_ips = networks::renew(self.draft, &spec, &service.virtual_ips);
        let Ok(virtual_ips) = virtual_ips else { return false };
        service.virtual_ips = virtual_ips;
        service.ports = chosen.take_over(self.draft, &service.id);
        service.spec = Some(spec);
        service.spec_version += 1;
        service.update_status = Some(UpdateStatus {
            state: UpdateState::RollbackStarted.into(),
            message,
            slots: 0,
            failed: 0,
            stable_version: 0,
            previous_version: 0,
            // The user has forced the update, not its rollback.
            forced: false,
            ..self.status()
        });
        self.put(service);
        self.slots.judge_anew(&self.service);
        true
    }

    pub(super) fn complete(&mut self) {
        let status = self.status();
        let (state, message) = match status.state() {
            _ if status.reason() == shoal_api::ErrorReason::CanaryFailed => {
                (UpdateState::RollbackCompleted, status.message.as_str())
            }
            UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed"),
            _ => (UpdateState::Completed, "update completed"),
        };
        let completed_at_ns = self.draft.now().nanos();
        let message = message.into();
        let awaited_members = String::new();
        let status =
            UpdateStatus { message, completed_at_ns, stable_version: 0, awaited_members, ..status };
        self.set_status(UpdateStatus { state: state.into(), ..status });
    }

    pub(super) fn status(&self) -> UpdateStatus {
        self.service.update_status.clone().unwrap_or_default()
    }

    pub(super) fn set_status(&mut self, status: UpdateStatus) {
        let update_status = Some(status);
        self.put(Service { update_status, ..Service::clone(&self.service) });
    }

    pub(super) fn put(&mut self, service: Service) {
        self.draft.put(service.clone());
        self.service = service.into();
    }

    pub(super) fn config(&self) -> UpdateConfig {
        let spec = self.service.spec.as_ref();
        let config = spec.map(|spec| match self.status().state() {
            UpdateState::RollbackStarted | UpdateState::RollbackPaused => spec.rollback_config(),
            _ => spec.update_config(),
        });
        config.unwrap_or_default()
    }

    pub(crate) fn is_updating(&self) -> bool {
        let state = self.status().state();
        matches!(state, UpdateState::Updating | UpdateState::RollbackStarted)
    }

    /// Versions of tasks that fill slots but are not up to date.
    pub(super) fn outdated_versions(&mut self) -> Vec<u64> {
        let mut outdated = Vec::new();
        for version in self.slots.versions() {
            let current = version != MISFIT
                && self
                    .slots
                    .verdicts
                    .get(&version)
                    .copied()
                    .unwrap_or_else(|| self.judge(version));
            if !current {
                outdated.push(version);
            }
        }
        outdated
    }

    /// Whether tasks of this version are up to date. All are alike, so one of them is enough.
    fn judge(&mut self, version: u64) -> bool {
        let slots =
            SlotState::UPDATE_ORDER.iter().filter_map(|of| self.slots.of_version(version, *of));
        let holders = slots.flatten().filter_map(|slot| self.slots.holder(*slot));
        let mut tasks = holders.filter_map(|holder| self.draft.task(&holder.task));
        let task = tasks.find(|task| task.spec_version == version);
        let verdict = task.is_none_or(|task| dirty::is_current(&self.service, task));
        self.slots.verdicts.insert(version, verdict);
        verdict
    }

    fn count_outdated(&mut self) -> u64 {
        let mut count = 0;
        for version in self.outdated_versions() {
            let slots =
                SlotState::UPDATE_ORDER.iter().filter_map(|of| self.slots.of_version(version, *of));
            count += slots.map(std::collections::BTreeSet::len).sum::<usize>();
        }
        u64::try_from(count).expect("a length fits in 64 bits")
    }

    /// The next slot to update. One whose task gets no traffic is the least missed.
    pub(super) fn next_outdated(&mut self) -> Option<K> {
        let versions = self.outdated_versions();
        let is_outdated =
            |slot: &K| self.slots.holder(*slot).is_some_and(|it| versions.contains(&it.version));
        if let Some(slot) = self.slots.sidelined.iter().copied().find(is_outdated) {
            return Some(slot);
        }
        SlotState::UPDATE_ORDER.iter().find_map(|state| {
            let slots = versions.iter().filter_map(|of| self.slots.of_version(*of, *state));
            slots.filter_map(|slots| slots.first()).min().copied()
        })
    }

    /// Checks which nodes do not fit the service any more, when an update begins or changes the
    /// placement. At other times the enforcer does this.
    pub(crate) fn check_misfits(&mut self) {
        let placement = self.service.spec.as_ref().and_then(|spec| spec.placement().cloned());
        let updating = self.is_updating() && self.service.stable_version().is_none();
        // If each node has a slot of its own, a slot on a node that does not fit is emptied, not
        // updated.
        let checked = placement
            .filter(|_| K::MOVES)
            .filter(|it| updating && !(it.constraints.is_empty() && it.platforms.is_empty()));
        let checked = checked.map(|placement| (self.status().started_at_ns, placement));
        if checked == self.slots.checked_for {
            return;
        }
        self.slots.checked_for = checked;
        self.slots.fits.clear();
        let tasks: Vec<_> = self.slots.holders().map(|(slot, it)| (slot, *it)).collect();
        for (slot, holder) in tasks {
            if self.fits_node(holder.node) == (holder.version == MISFIT) {
                self.slots.dirty.insert(slot);
            }
        }
    }

    /// Whether a task's node fits the update's placement, and no rebalance moves the task. A task
    /// without a node fits, too.
    pub(crate) fn fits(&mut self, task: &Task) -> bool {
        task.state() < TaskState::Assigned || !task.surplus && self.fits_node(Id::of(&task.node_id))
    }

    fn fits_node(&mut self, id: Id) -> bool {
        let Some((_, placement)) = &self.slots.checked_for else { return true };
        let Some(node) = self.draft.node(&id) else { return true };
        match self.slots.fits.get(&id) {
            Some((version, fits)) if *version == node.version() => *fits,
            _ => {
                let constraints = constraint::parse(&placement.constraints).unwrap_or_default();
                let fits = constraint::matches(&constraints, node)
                    && constraint::platform_fits(&placement.platforms, node);
                self.slots.fits.insert(id, (node.version(), fits));
                fits
            }
        }
    }
}

/// Whether two specs need the same of a node, but for its ports.
fn need_alike(one: &TaskSpec, other: &TaskSpec) -> bool {
    let mounts = |spec: &TaskSpec| spec.clone().normalized().container.map(|it| it.mounts);
    (&one.placement, &one.resources) == (&other.placement, &other.resources)
        && mounts(one) == mounts(other)
}

/// Whether the share of failures is within the allowed ratio.
fn is_borne(failed: u64, slots: u64, ratio: f64) -> bool {
    let float = |count| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
    float(failed) / float(slots.max(1)) <= ratio
}
