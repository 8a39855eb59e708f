//! The filters: what a group of tasks needs of a node, and which need a node fails first.
//!
//! Tasks of one service and one spec version have the same needs, so these are read once per group.
//! Resources and ports are read from the task's own spec. Placement is read from the service's
//! present spec, since a change of placement alone makes no new version.
//!
//! Source: `SwarmKit`, manager/scheduler/filter.go, for the order of the filters.

use std::collections::BTreeMap;

use shoal_api::constraint::{self, Constraint};
use shoal_api::{
    GenericResource, Node, NodeState, Obstacle, Placement, PortConfig, SchedulerFilter as Filter,
    Service, Task, TaskState, generic_resource, policy, single_ports,
};

use super::node_set::{HostPort, NodeInfo, host_port, is_active};
use crate::ipam::ports::DYNAMIC_PORTS;
use crate::store::Store;

/// All filters, in the order in which they are applied, which is that of their numbers.
pub(super) const FILTERS: [Filter; 11] = [
    Filter::Ready,
    Filter::DiskFull,
    Filter::DiskReadOnly,
    Filter::Runtime,
    Filter::Resource,
    Filter::Plugin,
    Filter::Constraint,
    Filter::Platform,
    Filter::HostPort,
    Filter::MaxReplicas,
    Filter::Wireguard,
];

/// Log drivers of the native runtime. A Docker Engine may have any.
const NATIVE_LOG_DRIVERS: [&str; 6] = ["", "json-file", "local", "none", "journald", "syslog"];

/// What a group of tasks needs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Needs {
    pub(super) nano_cpus: u64,
    pub(super) memory_bytes: u64,
    pub(super) generic: BTreeMap<String, u64>,
    pub(super) placement: Placement,
    /// The placement's constraints, parsed. `None` if they cannot be: no node meets them then.
    constraints: Option<Vec<Constraint>>,
    /// By node id, the tasks that do not count toward the limit of replicas per node.
    uncounted: BTreeMap<String, u32>,
    host_ports: Vec<HostPort>,
    /// The spec leaves a host port open, so one must be chosen on the node.
    pub(super) chooses_ports: bool,
    /// Only a Docker Engine has its log driver. Volume plugins come and go, so a node that lacks
    /// one rejects the task instead.
    needs_engine: bool,
    /// The image is a directory of the host, or there is none: it needs no Docker Engine.
    from_directory: bool,
    needs_wireguard: bool,
    /// A network policy applies to the tasks, which a downgraded node would ignore.
    has_rules: bool,
    pub(super) has_local_volume: bool,
    /// Labels whose values the tasks are spread over, the most important first.
    pub(super) spread: Vec<String>,
}

/// Whether a service has canaries and a limit of replicas per node. They run beside the stable
/// tasks, so the limit applies to each of the two by itself.
pub(super) fn limits_tracks(service: &Service) -> bool {
    let placement = || service.spec.as_ref()?.placement();
    service.stable_version().is_some() && placement().is_some_and(|it| it.max_replicas != 0)
}

/// By node id, the stable tasks if this one is a canary, and else the canaries.
fn other_track(store: &Store, service: &Service, task: &Task) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    if limits_tracks(service) {
        let placed = store.tasks_of_service(&service.id).filter(|it| is_active(it));
        let placed = placed.filter(|it| it.state() >= TaskState::Assigned);
        for other in placed.filter(|it| service.is_canary(it) != service.is_canary(task)) {
            *counts.entry(other.node_id.clone()).or_default() += 1;
        }
    }
    counts
}

impl Needs {
    /// * `service` - the task's service, if it still exists.
    pub(super) fn of(store: &Store, task: &Task, service: Option<&Service>) -> Self {
        let of_cluster = store.cluster().and_then(|it| it.spec.as_ref());
        let has_rules = of_cluster.is_some_and(|it| policy::restricts(it.egress()))
            || service.and_then(|it| it.spec.as_ref()).is_some_and(|it| it.policy().has_rules());
        // Its orchestrator has applied the constraints, and it is no replica.
        let service = service.filter(|_| !task.is_forwarder());
        let spec = task.spec.as_ref();
        let present =
            service.and_then(|service| service.spec.as_ref()).and_then(|it| it.task.as_ref());
        let placement = present.or(spec).and_then(|spec| spec.placement.as_ref());
        let none = Placement::default();
        let placement = placement.unwrap_or(&none);
        let reserved = spec.and_then(|spec| spec.reservations());
        let mut generic = BTreeMap::new();
        for resource in reserved.map_or(&[][..], |reserved| &reserved.generic) {
            let count = match &resource.value {
                Some(generic_resource::Value::Discrete(count)) => *count,
                Some(generic_resource::Value::Named(_)) => 1,
                None => 0,
            };
            *generic.entry(resource.kind.clone()).or_insert(0_u64) += count;
        }
        generic.retain(|_, count| *count > 0);
        let host: Vec<_> = single_ports(&task.ports)
            .filter(PortConfig::is_host)
            .map(|it| host_port(&it))
            .collect();
        let spread = placement.preferences.iter().map(|preference| &preference.spread);
        let is_label = |key: &&String| constraint::spread_value(key, &Node::default()).is_some();
        Self {
            nano_cpus: reserved.map_or(0, |reserved| reserved.nano_cpus),
            memory_bytes: reserved.map_or(0, |reserved| reserved.memory_bytes),
            generic,
            constraints: constraint::parse(&placement.constraints).ok(),
            placement: placement.clone(),
            uncounted: service.map(|it| other_track(store, it, task)).unwrap_or_default(),
            host_ports: host.iter().copied().filter(|(_, port)| *port != 0).collect(),
            chooses_ports: host.iter().any(|(_, port)| *port == 0),
            needs_engine: spec
                .and_then(|spec| spec.log_driver.as_ref())
                .is_some_and(|driver| !NATIVE_LOG_DRIVERS.contains(&driver.name.as_str())),
            from_directory: task.is_forwarder()
                || spec
                    .and_then(|spec| spec.container.as_ref())
                    .is_some_and(|container| container.image.starts_with("rootfs:/")),
            needs_wireguard: task.needs_wireguard(),
            has_rules,
            has_local_volume: spec.is_some_and(|spec| spec.has_local_volume()),
            spread: spread.filter(is_label).cloned().collect(),
        }
    }

    /// The first filter that the node fails, if any.
    ///
    /// * `of_service` - the number of the service's tasks on the node.
    pub(super) fn fails(&self, row: &NodeInfo, of_service: u32) -> Option<Filter> {
        if row.is_available() { self.fails_if_active(row, of_service) } else { Some(Filter::Ready) }
    }

    /// The same, whether or not the node is paused or drained.
    pub(super) fn fails_if_active(&self, row: &NodeInfo, of_service: u32) -> Option<Filter> {
        let node = row.node.as_deref().filter(|node| node.state() == NodeState::Ready);
        let Some(node) = node else { return Some(Filter::Ready) };
        match node.obstacle() {
            Obstacle::None => {}
            Obstacle::ShuttingDown => return Some(Filter::Ready),
            Obstacle::DiskFull => return Some(Filter::DiskFull),
            Obstacle::DiskReadOnly => return Some(Filter::DiskReadOnly),
            Obstacle::NoRuntime if self.from_directory => {}
            Obstacle::NoRuntime => return Some(Filter::Runtime),
        }
        if self.has_rules && !node.applies_policies() {
            return Some(Filter::Ready);
        }
        if !self.has_resources(row) {
            return Some(Filter::Resource);
        }
        let has_engine =
            node.description.as_ref().is_some_and(|it| it.runtime.starts_with("docker"));
        if self.needs_engine && (self.from_directory || !has_engine) {
            return Some(Filter::Plugin);
        }
        if !self.constraints.as_ref().is_some_and(|it| constraint::matches(it, node)) {
            return Some(Filter::Constraint);
        }
        if !constraint::platform_fits(&self.placement.platforms, node) {
            return Some(Filter::Platform);
        }
        if self.host_ports.iter().any(|port| row.uses_port(*port)) {
            return Some(Filter::HostPort);
        }
        let limit = self.placement.max_replicas;
        let uncounted = self.uncounted.get(&node.id).copied().unwrap_or(0);
        if limit != 0 && u64::from(of_service.saturating_sub(uncounted)) >= limit {
            return Some(Filter::MaxReplicas);
        }
        (self.needs_wireguard && !node.has_wireguard()).then_some(Filter::Wireguard)
    }

    pub(super) fn unconstrained(&self) -> Self {
        Self { constraints: Some(Vec::new()), ..self.clone() }
    }

    /// Whether a node without any task would have too little.
    pub(super) fn exceed(&self, node: &Node) -> bool {
        let has = node.description.as_ref();
        self.nano_cpus > has.map_or(0, |has| has.nano_cpus)
            || self.memory_bytes > has.map_or(0, |has| has.memory_bytes)
    }

    pub(super) fn has_resources(&self, row: &NodeInfo) -> bool {
        if self.nano_cpus != 0 || self.memory_bytes != 0 {
            let (cpus, memory) = row.free();
            if self.nano_cpus > cpus || self.memory_bytes > memory {
                return false;
            }
        }
        self.generic.iter().all(|(kind, count)| {
            let free = row.free_generic(kind);
            free.discrete >= *count || free.named.len() as u64 >= *count
        })
    }

    /// The generic resources for a task on a node that fits: a number of them, or the first names.
    pub(super) fn claim(&self, row: &NodeInfo) -> Vec<GenericResource> {
        let mut claimed = Vec::new();
        for (kind, count) in &self.generic {
            let free = row.free_generic(kind);
            let of = |value| GenericResource { kind: kind.clone(), value: Some(value) };
            if free.discrete >= *count {
                claimed.push(of(generic_resource::Value::Discrete(*count)));
            } else {
                let names =
                    free.named.into_iter().take(usize::try_from(*count).unwrap_or(usize::MAX));
                claimed.extend(names.map(|name| of(generic_resource::Value::Named(name))));
            }
        }
        claimed
    }
}

/// The task's ports, with numbers for the open ones in host mode. These are free on the node, and
/// no service publishes them. `None` if too few are free.
pub(super) fn choose_ports(
    store: &Store,
    row: &NodeInfo,
    ports: &[PortConfig],
) -> Option<Vec<PortConfig>> {
    let mut chosen = ports.to_vec();
    for index in 0..chosen.len() {
        let requested = chosen[index];
        if !requested.is_host() || requested.published_port != 0 {
            continue;
        }
        let free = |port: &u32| {
            let candidate = (requested.protocol, *port);
            let is_chosen =
                |it: &PortConfig| it.protocol == requested.protocol && it.is_published_as(*port);
            !chosen.iter().any(is_chosen)
                && !row.uses_port(candidate)
                && store.publisher(requested.protocol, *port).is_none()
        };
        let port = DYNAMIC_PORTS.clone().find(free)?;
        chosen[index].published_port = port;
    }
    Some(chosen)
}
