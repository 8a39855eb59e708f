//! The pace of an update: how many slots it replaces at a time, and when it goes on.
//!
//! * `parallelism` is the number of slots that may be *in the update* at a time. A slot is in the
//!   update from the creation of its new task until that task has run, or failed, for the update's
//!   `delay`.
//! * With `start-first`, the first tasks of an update show whether the new version works. Until one
//!   of them has run for `monitor`, no other slots are begun with, and the tasks that they replace
//!   serve on. Afterwards these stop as soon as the update goes on to the next slots.
//! * With `stop-first`, the last running task of a former spec stays until a new task has run for
//!   `monitor`, or all have failed and the update tolerates that.
//! * In a clustered service, too, no other slots are begun with until a new task has run for
//!   `monitor`. Its unavailable members count as well: see [`super::update_members`].
//! * With a slow start, a slot is in the update until its new task has its whole share. With
//!   `start-first`, the old task serves the rest meanwhile. `--balance connections` counts as a
//!   slow start of [`SETTLE_TIME`], so that one task's clients have settled before the next stops.
//! * When no slot is in the update any more, it waits for failures for `monitor` before it is
//!   complete. If `delay` is not shorter than `monitor`, it waits for `delay` and one second.
//! * Each new task is watched for that long, too, unless `monitor` is 0.
//! * If a node is drained during an update, its tasks move at the same pace, and before others.

use std::time::Duration;

use shoal_api::balancing::SETTLE_TIME;
use shoal_api::time::Timestamp;
use shoal_api::{FailureAction, Task, UpdateConfig, UpdateOrder, UpdateState, dirty};

use super::restart::OLD_TASK_TIMEOUT;
use super::service_pass::{ServicePass, created};
use super::slot_key::{SlotKey, SlotState};

/// How much longer than `delay` a new task is watched, if `monitor` is not longer.
const BEYOND_DELAY: Duration = Duration::from_secs(1);

impl<K: SlotKey> ServicePass<'_, '_, K> {
    /// Replaces tasks in as many slots as may be in the update at a time, and notes when to go on.
    #[doc(alias = "parallelism")]
    #[doc(alias = "delay")]
    #[doc(alias = "monitor")]
    pub(super) fn replace_at_pace(&mut self) {
        let config = self.config();
        let version = self.service.spec_version;
        let now = self.draft.now();
        let pause = self.time_to_next(&config);
        let since = (now - pause).nanos();
        let most = config.slots_at_once();
        let mut busy =
            if most == u64::MAX { 0 } else { self.slots.in_update(version, since, most) };
        let mut members = None;
        while busy < most {
            let Some(mut slot) = self.next_outdated() else { break };
            members = members.or_else(|| self.unavailable_members(slot));
            if let Some(unavailable) = &mut members {
                let Some(member) = self.next_member(slot, unavailable) else {
                    self.slots.update_at = self.next_change(unavailable);
                    return self.await_members(Some(unavailable));
                };
                unavailable.note_stopped(member.number());
                slot = member;
            }
            if self.is_held_back(slot, &config) {
                self.await_members(None);
                // Without a deadline, a task that still starts causes the next pass.
                let ran = self.slots.ran_after(version, (now - config.monitor()).nanos());
                self.slots.update_at = ran.map(|ran| Timestamp(ran) + config.monitor());
                return;
            }
            if self.is_full() {
                return;
            }
            self.replace(slot, &config);
            busy += 1;
        }
        self.await_members(None);
        let waits = self.slots.starting(version).is_some() || self.next_outdated().is_some();
        let at = if waits {
            // The next slot may follow when an earlier one has been running for the pause.
            let ran = self.slots.ran_after(version, since).filter(|_| !pause.is_zero());
            ran.map(|ran| Timestamp(ran) + pause)
        } else {
            let last = self.slots.ran_last(version).unwrap_or(0);
            Some(Timestamp(last) + config.delay() + final_wait(&config))
        };
        match at {
            Some(at) if !waits && at <= now => self.complete(),
            at => self.slots.update_at = at,
        }
    }

    /// Whether a slot has the last running task of a former spec, and the new tasks have yet to
    /// show that they work. A rollback does not wait: the tasks that it replaces are the bad ones.
    fn is_held_back(&mut self, slot: K, config: &UpdateConfig) -> bool {
        let applies = config.slots_at_once() < self.slots.filled()
            && !config.monitor().is_zero()
            && config.failure_action() != FailureAction::Continue
            && self.order(config) == UpdateOrder::StopFirst
            && self.status().state() == UpdateState::Updating;
        if !applies {
            return false;
        }
        let outdated = self.outdated_versions();
        let running: u64 =
            outdated.iter().map(|version| self.slots.count(*version, SlotState::Running)).sum();
        let holder = self.slots.holder(slot).filter(|it| it.state == SlotState::Running);
        let task = holder.and_then(|it| self.draft.task(&it.task));
        let since = (self.draft.now() - config.monitor()).nanos();
        running == 1
            // A task that only moves to another node is of the same spec as its replacement.
            && task.is_some_and(|task| !dirty::is_current(&self.service, task))
            && self.slots.in_update(self.service.spec_version, since, 1) > 0
            && !self.is_proven(config)
    }

    /// How long a new task must run before the update goes on to the next slot.
    fn time_to_next(&self, config: &UpdateConfig) -> Duration {
        let pause = config.delay().max(self.slow_start());
        let is_careful = self.order(config) == UpdateOrder::StartFirst
            || self.service.has_members() && !self.status().rebalances;
        if is_careful && !self.is_proven(config) { pause.max(config.monitor()) } else { pause }
    }

    fn slow_start(&self) -> Duration {
        let policy = self.service.balancing();
        let least = if policy.by_connections { SETTLE_TIME } else { Duration::ZERO };
        Duration::from_nanos(policy.slow_start_ns).max(least)
    }

    /// Whether a task of the present update has been running for `monitor`.
    fn is_proven(&self, config: &UpdateConfig) -> bool {
        let by = self.draft.now() - config.monitor();
        self.slots.runs_since(self.service.spec_version, by.nanos())
    }

    /// Until when the task that a new one replaces serves on, with `start-first`. `None` if it may
    /// stop.
    pub(super) fn on_trial_until(&self, new: &Task) -> Option<Timestamp> {
        let (config, now) = (self.config(), self.draft.now());
        let started = Timestamp(new.running_at_ns);
        let version = self.service.spec_version;
        // If all slots are updated at once, none waits for the room of an old task.
        let is_paced = self.is_updating()
            && new.by_update
            && new.spec_version == version
            && config.slots_at_once() != u64::MAX;
        let until = if !is_paced {
            started + config.monitor()
        } else if self.is_proven(&config) {
            started + config.delay().min(config.monitor())
        } else {
            // Another new task may have shown earlier that the version works.
            let first = self.slots.ran_after(version, (now - config.monitor()).nanos());
            started.min(first.map_or(started, Timestamp)) + config.monitor()
        };
        Some(until.max(started + self.slow_start())).filter(|until| *until > now)
    }

    /// When a slot on a drained node is looked at again, if the update has already taken as many
    /// slots out of service as it may. Otherwise the service would lack the tasks of both, and its
    /// connections would move between tasks faster than the rings can remember. An update that is
    /// stuck does not hold up a drain.
    pub(crate) fn postponed_until(&self) -> Option<Timestamp> {
        if !self.is_updating() || self.has_room_in_update() {
            return None;
        }
        let starting = self.slots.starting(self.service.spec_version)?;
        let tasks = self.tasks_of(starting);
        let new = tasks.last().filter(|new| !self.is_stuck(new))?;
        Some(created(new, self.draft.now()) + OLD_TASK_TIMEOUT)
    }

    /// Lets a waiting slot leave its drained node, if the update has room for it.
    pub(crate) fn resume_postponed(&mut self) {
        // This is nearly always so, and asked for every slot.
        if self.slots.postponed.is_empty() {
            return;
        }
        // A rollback that has just begun has not counted yet which slots are out of service.
        if !self.is_updating() || self.status().slots > 0 && self.has_room_in_update() {
            let slot = self.slots.postponed.pop_first();
            self.slots.dirty.extend(slot);
        }
    }

    /// Whether fewer slots are out of service than may be. Slots that run again do not count, even
    /// if their delay is not over.
    fn has_room_in_update(&self) -> bool {
        let most = self.config().slots_at_once();
        let now = self.draft.now().nanos();
        most == u64::MAX || self.slots.in_update(self.service.spec_version, now, most) < most
    }

    /// Number of slots that an earlier update to the present version replaced and still watches. So
    /// scaling a service during an update does not end the update.
    pub(super) fn count_watched(&self) -> u64 {
        let config = self.config();
        let since = (self.draft.now() - config.delay().max(config.monitor())).nanos();
        self.slots.in_update(self.service.spec_version, since, u64::MAX)
    }
}

/// How long after its start the end of a new task is a failure of the update. This covers the
/// delay: otherwise the update would go on from a task that has crashed meanwhile.
pub(super) fn watch_period(config: &UpdateConfig) -> Duration {
    if config.monitor().is_zero() { Duration::ZERO } else { final_wait(config) }
}

/// How long an update waits for failures after its last slot.
fn final_wait(config: &UpdateConfig) -> Duration {
    if config.delay() >= config.monitor() {
        config.delay() + BEYOND_DELAY
    } else {
        config.monitor()
    }
}
