//! A second opinion: reads specs, nodes and tasks with code of its own, as plainly as possible.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_api::{
    GenericResource, Node, NodeAvailability, NodeState, Placement, PortConfig, RestartCondition,
    Service, ServiceMode, Task, TaskState, UpdateConfig, UpdateOrder, UpdateState, VolumeState,
    generic_resource,
};
use shoal_control::Store;

/// What a task and its replacement share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotTuple {
    pub service: String,
    pub run: u64,
    pub slot: u64,
    /// Empty if the service is not global.
    pub node: String,
}

impl SlotTuple {
    pub fn of(store: &Store, task: &Task) -> Self {
        let global = store.service(&task.service_id).is_some_and(|it| is_global(it));
        Self {
            service: task.service_id.clone(),
            run: task.job_iteration,
            slot: task.slot,
            node: if global { task.node_id.clone() } else { String::new() },
        }
    }

    /// All tasks of the slot, old before new.
    pub fn tasks(&self, store: &Store) -> Vec<Arc<Task>> {
        let all = store.tasks_of_service(&self.service);
        let mut tasks: Vec<_> =
            all.filter(|task| Self::of(store, task) == *self).cloned().collect();
        tasks.sort_by_key(|task| (created(task), task.id.clone()));
        tasks
    }
}

pub fn created(task: &Task) -> u64 {
    task.meta.map_or(0, |meta| meta.created_at_ns)
}

pub fn is_global(service: &Service) -> bool {
    matches!(service.mode(), ServiceMode::Global | ServiceMode::GlobalJob)
}

pub fn is_job(service: &Service) -> bool {
    matches!(service.mode(), ServiceMode::ReplicatedJob | ServiceMode::GlobalJob)
}

/// Whether the task should run, or complete.
pub fn is_wanted(task: &Task) -> bool {
    task.desired_state() <= TaskState::Complete
}

/// Whether the task uses something of its node.
pub fn is_placed(task: &Task) -> bool {
    task.state() >= TaskState::Assigned && !task.state().is_terminal()
}

/// Whether nothing of the task can still run on a node that can be reached.
pub fn is_stopped(store: &Store, task: &Task) -> bool {
    let is_given_up = |node: &Arc<Node>| {
        node.state() == NodeState::Down
            || node.state() != NodeState::Ready && !task.evicted.is_empty()
    };
    !is_placed(task) || store.node(&task.node_id).is_none_or(is_given_up)
}

pub fn ended_by_itself(task: &Task) -> bool {
    matches!(task.state(), TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

pub fn is_unfinished(service: &Service) -> bool {
    !matches!(
        update_state(service),
        UpdateState::None | UpdateState::Completed | UpdateState::RollbackCompleted
    )
}

pub fn update_state(service: &Service) -> UpdateState {
    service.update_status.as_ref().map_or(UpdateState::None, shoal_api::UpdateStatus::state)
}

/// The config that the service's update or rollback goes by.
pub fn config(service: &Service) -> UpdateConfig {
    let spec = service.spec.clone().unwrap_or_default();
    let config = match update_state(service) {
        UpdateState::RollbackStarted | UpdateState::RollbackPaused => spec.rollback,
        _ => spec.update,
    };
    config.unwrap_or_default()
}

/// Whether its tasks may start before those that they replace stop.
pub fn may_double(service: &Service) -> bool {
    let spec = service.spec.clone().unwrap_or_default();
    let start_first = |config: &UpdateConfig| config.order() == UpdateOrder::StartFirst;
    spec.update.as_ref().is_some_and(start_first) || spec.rollback.as_ref().is_some_and(start_first)
}

pub fn placement(service: &Service) -> Placement {
    let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
    task.and_then(|task| task.placement.clone()).unwrap_or_default()
}

/// Whether the service's tasks reserve resources.
pub fn reserves(service: &Service) -> bool {
    let task = service.spec.as_ref().and_then(|spec| spec.task.clone()).unwrap_or_default();
    let mut share = Share::default();
    share.add(&Task { spec: Some(task), ..Task::default() });
    share != Share::default()
}

/// Whether the node meets the service's constraints, of those that the simulation makes.
pub fn meets(service: &Service, node: &Node) -> bool {
    placement(service).constraints.iter().all(|text| {
        let (key, value, equal) = match text.split_once("==") {
            Some((key, value)) => (key, value, true),
            None => {
                let (key, value) = text.split_once("!=").expect("a constraint has an operator");
                (key, value, false)
            }
        };
        let description = node.description.clone().unwrap_or_default();
        let spec = node.spec.clone().unwrap_or_default();
        let has = match key.trim() {
            "node.id" => node.id.clone(),
            "node.hostname" => description.hostname,
            "node.role" if node.is_manager() => "manager".into(),
            "node.role" => "worker".into(),
            "engine.labels.disk" => description.labels.get("disk").cloned().unwrap_or_default(),
            "node.labels.zone" => spec.labels.get("zone").cloned().unwrap_or_default(),
            other => panic!("the simulation makes no {other}"),
        };
        has.eq_ignore_ascii_case(value.trim()) == equal
    })
}

pub fn is_available(node: &Node) -> bool {
    node.state() == NodeState::Ready && node.availability() == NodeAvailability::Active
}

/// Resources that are used, or that a node has.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    pub ssds: u64,
}

impl Share {
    pub fn of_node(node: &Node) -> Self {
        let description = node.description.clone().unwrap_or_default();
        Self {
            nano_cpus: description.nano_cpus,
            memory_bytes: description.memory_bytes,
            ssds: count(&description.generic),
        }
    }

    pub fn add(&mut self, task: &Task) {
        let resources = task.spec.as_ref().and_then(|spec| spec.resources.clone());
        let wish = resources.and_then(|it| it.reservations).unwrap_or_default();
        self.nano_cpus += wish.nano_cpus;
        self.memory_bytes += wish.memory_bytes;
        self.ssds += count(&wish.generic);
    }

    pub fn is_within(&self, other: &Self) -> bool {
        self.nano_cpus <= other.nano_cpus
            && self.memory_bytes <= other.memory_bytes
            && self.ssds <= other.ssds
    }
}

fn count(generic: &[GenericResource]) -> u64 {
    let counts = generic.iter().map(|it| match it.value {
        Some(generic_resource::Value::Discrete(count)) => count,
        _ => 0,
    });
    counts.sum()
}

/// The ports of its node that a task has, or wants.
pub fn host_ports(task: &Task) -> BTreeSet<(i32, u32)> {
    let fixed = |port: &&PortConfig| port.is_host() && port.published_port != 0;
    task.ports.iter().filter(fixed).map(|port| (port.protocol, port.published_port)).collect()
}

/// Whether the task could be placed on the node.
pub fn could_take(store: &Store, service: &Service, task: &Task, node: &Node) -> bool {
    let there: Vec<_> = store.tasks_of_node(&node.id).filter(|it| is_placed(it)).collect();
    let mut share = Share::default();
    there.iter().for_each(|it| share.add(it));
    share.add(task);
    let ports: BTreeSet<_> = there.iter().flat_map(|it| host_ports(it)).collect();
    let most = placement(service).max_replicas;
    let alike =
        there.iter().filter(|it| it.service_id == service.id && is_wanted(it)).count() as u64;
    is_available(node)
        && meets(service, node)
        && share.is_within(&Share::of_node(node))
        && ports.is_disjoint(&host_ports(task))
        && (most == 0 || alike < most)
}

/// Whether the restart policy allows that an ended task is not replaced. A completed task of a job
/// is never replaced, even if it was told to stop meanwhile.
pub fn may_be_finished(service: &Service, task: &Task) -> bool {
    if is_job(service) && task.state() == TaskState::Complete {
        return true;
    }
    let policy = service.restart_policy();
    let limited = policy.max_attempts != 0;
    match policy.condition() {
        RestartCondition::None => true,
        RestartCondition::Any => limited && ended_by_itself(task),
        RestartCondition::OnFailure => {
            task.state() == TaskState::Complete || (limited && ended_by_itself(task))
        }
    }
}

/// The slots of a service's present run, with their tasks from old to new.
pub fn slots(store: &Store, service: &Service) -> BTreeMap<SlotTuple, Vec<Arc<Task>>> {
    let mut slots: BTreeMap<SlotTuple, Vec<Arc<Task>>> = BTreeMap::new();
    for task in store.tasks_of_service(&service.id) {
        if task.job_iteration == service.job_status.map_or(0, |job| job.iteration) {
            slots.entry(SlotTuple::of(store, task)).or_default().push(task.clone());
        }
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| (created(task), task.id.clone()));
    }
    slots
}

/// The names of a task's volumes.
pub fn volumes(task: &Task) -> Vec<String> {
    let mounts = task.spec.iter().flat_map(|spec| &spec.container).flat_map(|it| &it.mounts);
    mounts.map(|mount| mount.source.replace("{{.Task.Slot}}", &task.slot.to_string())).collect()
}

/// Whether a task stays on its node for a volume.
pub fn is_bound(task: &Task) -> bool {
    !task.displaced && task.bound_volumes.iter().any(|name| volumes(task).contains(name))
}

/// Whether a volume that a task needs is on other nodes, or is missing or outdated on this one.
pub fn lacks_data(store: &Store, task: &Task, node: &Node) -> bool {
    volumes(task).iter().flat_map(|name| store.copies_of(name)).any(|copy| {
        match copy.node_id == node.id {
            true => copy.state() == VolumeState::Missing || copy.has_outdated_files(),
            false => copy.is_active(),
        }
    })
}
