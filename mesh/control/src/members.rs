//! The members of a clustered service: which are unavailable, and whether another one may stop.
//!
//! A service's parallelism is the number of members that may be unavailable at a time, for whatever
//! reason. Stopping one that does not run costs nothing, so it is always allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use shoal_api::constraint::abridged;
use shoal_api::time::Timestamp;
use shoal_api::{NodeState, Service, ServiceSpec, Task, TaskState, VolumeLocation};

use crate::draft::Draft;
use crate::orchestrator::is_wanted;
use crate::refusal::Refusal;
use crate::store::Store;

/// How long a member must have run to count, since one in a crash loop runs for moments too.
const STEADY: Duration = Duration::from_secs(5);

/// How far a member is from being available; the best case comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Availability {
    Available,
    /// It runs, and is available from this instant on.
    Young(Timestamp),
    /// Its node's daemon has started, and has not reported yet whether it survived.
    Unchecked,
    /// Its node has not been heard of lately, so it may or may not run.
    NodeSilent,
    /// It fails its readiness check, but may still vote: all members fail without a quorum.
    NotReady,
    NotRunning,
    NodeDown,
    Stopped,
    Exited,
}

impl Availability {
    fn of_task(draft: &Draft<'_>, task: &Task) -> Self {
        let node = draft.node(&task.node_id);
        // An update watches its own tasks, as its config says.
        let started_at = Timestamp(if task.by_update { 0 } else { task.running_at_ns });
        // A member that was cut off needs a moment to rejoin the others.
        let steady_at = node.map_or(started_at, |it| it.returned_at().max(started_at)) + STEADY;
        if !is_wanted(task) {
            Self::Exited
        } else if node.is_some_and(|node| node.state() == NodeState::Down) {
            Self::NodeDown
        } else if task.is_not_ready() && task.state() == TaskState::Running {
            Self::NotReady
        } else if task.state() != TaskState::Running || task.displaced || node.is_none() {
            Self::NotRunning
        } else if node.is_some_and(|node| node.state() != NodeState::Ready) {
            Self::NodeSilent
        } else if node.is_some_and(|node| node.has_unchecked_members()) {
            Self::Unchecked
        } else if steady_at > draft.now() {
            Self::Young(steady_at)
        } else {
            Self::Available
        }
    }

    /// Whether stopping the member takes something from its service.
    fn serves(self) -> bool {
        self <= Self::NotReady
    }

    fn words(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Young(_) => "only just back",
            Self::Unchecked => "its node's daemon is starting",
            Self::NotReady => "not ready",
            Self::NotRunning => "not running",
            Self::NodeSilent | Self::NodeDown => "its node is not Ready",
            Self::Stopped => "stopped",
            Self::Exited => "exited",
        }
    }
}

/// The unavailable members of a service. It is shown as their names with the causes.
#[derive(Debug)]
pub(crate) struct Unavailable {
    service: String,
    slots: BTreeMap<u64, Availability>,
}

impl Unavailable {
    /// Reads all tasks of a replicated service.
    pub(crate) fn of(draft: &Draft<'_>, service: &Service) -> Self {
        let mut slots = BTreeMap::new();
        for task in draft.tasks_of_service(&service.id) {
            if task.desired_state() < TaskState::Remove {
                let found = Availability::of_task(draft, task);
                slots.entry(task.slot).and_modify(|it| *it = found.min(*it)).or_insert(found);
            }
        }
        slots.extend(service.stopped_slots.iter().map(|slot| (*slot, Availability::Stopped)));
        slots.extend(service.restarting_slots.iter().map(|slot| (*slot, Availability::NotRunning)));
        // A slot that holds only history is no member, if others make up the replicas.
        let mut slots = Vec::from_iter(slots);
        slots.sort_by_key(|(_, availability)| *availability);
        slots.truncate(usize::try_from(service.replicas()).unwrap_or(usize::MAX));
        slots.retain(|(_, availability)| *availability != Availability::Available);
        Self { service: service.name().to_owned(), slots: slots.into_iter().collect() }
    }

    /// The slots whose task does not run, or is not ready.
    pub(crate) fn broken(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().filter(|(_, it)| **it >= Availability::NotReady).map(|(slot, _)| *slot)
    }

    /// Whether they all merely have not run for long enough.
    pub(crate) fn are_all_young(&self) -> bool {
        self.slots.values().all(|it| matches!(it, Availability::Young(_)))
    }

    /// Whether a slot's task may stop, if `most` members may be unavailable.
    pub(crate) fn may_stop(&self, slot: u64, most: u64) -> bool {
        self.slots.get(&slot).is_some_and(|own| !own.serves()) || self.has_room_beside(slot, most)
    }

    /// Whether fewer than `most` other members are unavailable.
    pub(crate) fn has_room_beside(&self, slot: u64, most: u64) -> bool {
        let others = self.slots.len() - usize::from(self.slots.contains_key(&slot));
        u64::try_from(others).is_ok_and(|others| others < most)
    }

    /// Notes that a slot's task was told to stop.
    pub(crate) fn note_stopped(&mut self, slot: u64) {
        self.slots.insert(slot, Availability::NotRunning);
    }

    /// When the next member has run for long enough.
    pub(crate) fn next_steady(&self) -> Option<Timestamp> {
        let young = self.slots.values().filter_map(|availability| match availability {
            Availability::Young(at) => Some(*at),
            _ => None,
        });
        young.min()
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |(slot, why): (&u64, &Availability)| {
            format!("{}.{slot} ({})", self.service, why.words())
        };
        f.write_str(&abridged(self.slots.iter().map(name)))
    }
}

/// Checks that a user's request may stop the task of a slot.
pub(crate) fn check_stop(draft: &Draft<'_>, service: &Service, slot: u64) -> Result<(), Refusal> {
    if !draft.tasks_of_slot(&service.id, slot).any(|it| is_wanted(it) && it.has_identity()) {
        return Ok(());
    }
    let config = service.spec.as_ref().map(ServiceSpec::update_config).unwrap_or_default();
    let mut unavailable = Unavailable::of(draft, service);
    if unavailable.may_stop(slot, config.slots_at_once()) {
        return Ok(());
    }
    unavailable.slots.remove(&slot);
    let member = format!("{}.{slot}", service.name());
    Err(Refusal::MembersUnavailable { member, others: unavailable.to_string() })
}

/// Checks that a move may stop the members that mount a copy of a volume.
pub(crate) fn check_move(draft: &Draft<'_>, copy: &VolumeLocation) -> Result<(), Refusal> {
    let members = members_on(draft, copy);
    members.into_iter().try_for_each(|(service_id, slot)| match draft.service(service_id) {
        Some(service) => check_stop(draft, service, slot),
        None => Ok(()),
    })
}

/// The service id and slot of each member that mounts a copy.
fn members_on<'s>(store: &'s Store, copy: &'s VolumeLocation) -> BTreeSet<(&'s str, u64)> {
    let mounts = |task: &Task| {
        let volumes = store.service(&task.service_id).map(|service| task.local_volumes(service));
        volumes.into_iter().flatten().any(|volume| volume.name == copy.name)
    };
    let tasks = store.tasks_of_node(&copy.node_id);
    let members = tasks.filter(|task| is_wanted(task) && task.has_identity() && mounts(task));
    members.map(|task| (task.service_id.as_str(), task.slot)).collect()
}
