//! The routes: what the data planes of all nodes must know of nodes, networks, services and tasks.
//!
//! All nodes have the same routes. They are kept up to date from the objects that each batch
//! touched, and remember what changed since the sessions were told. A number can pass from one
//! object to another in one batch, so an object removes an entry only if the entry is still its
//! own.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::balancing::WEIGHT_LABEL;
use shoal_api::time::Timestamp;
use shoal_api::{
    Address, Attachment, BackendNames, BackendState, DenyList, Encryption, Network, Node,
    NodeAvailability, NodeState, Predefined, RouteAddress, RouteAddresses, RouteBackend,
    RouteNetwork, RouteNode, RouteService, RouteVirtualIp, RouteWireguard, Service, ServiceSpec,
    Task, TaskState, VirtualIp, constraint,
    template::{self, NodeFacts},
};

use crate::id::{Id, digest64};
use crate::store::Store;
use crate::traffic::Steering;

use super::dnsrr::DnsrrNames;
use super::messages::Changes;
use super::outages::Outages;
use super::policies::Policies;
use super::slow_start::SlowStarts;
use super::table::RouteTable;

/// The routes, by number.
#[derive(Debug, Default)]
pub(super) struct Routes {
    nodes: RouteTable<RouteNode>,
    services: RouteTable<RouteService>,
    backends: RouteTable<RouteBackend>,
    networks: RouteTable<RouteNetwork>,
    virtual_ips: RouteTable<RouteVirtualIp>,
    addresses: RouteTable<RouteAddresses>,
    deny_lists: RouteTable<DenyList>,
    encryption: RouteTable<Encryption>,
    pub(super) policies: Policies,
    /// VNI of each overlay network.
    known_networks: BTreeMap<Id, u32>,
    /// The parts of nodes and services that the routes of their tasks depend on.
    known_nodes: BTreeMap<Id, NodeView>,
    known_services: BTreeMap<Id, ServiceView>,
    dnsrr: DnsrrNames,
    /// For each replicated service the highest slot in which a task ever ran. Higher slots have no
    /// part in the ring yet.
    reached: BTreeMap<Id, u64>,
    /// What every node's route has of the cluster's spec.
    pub(super) settings: RouteNode,
    /// The node labels that services prefer by, by service.
    preferences: BTreeMap<Id, String>,
    pub(super) slow_starts: SlowStarts,
    pub(super) outages: Outages,
    /// By task, where it is not the default.
    pub(super) steering: BTreeMap<Id, Steering>,
}

/// Number of the node, whether it is up, and whether its tasks have IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeView(u32, bool, bool);

/// Number of the service, whether it publishes ports, its slow start, stable version and cookie
/// key, its stack, and its virtual IPs.
#[derive(Clone, Debug, PartialEq)]
struct ServiceView(u32, bool, (u64, [Option<u64>; 2]), String, Vec<VirtualIp>);

impl Routes {
    /// Ids of all nodes, services and networks with routes.
    pub(super) fn known(&self) -> [Vec<Id>; 3] {
        [
            self.known_nodes.keys().copied().collect(),
            self.known_services.keys().copied().collect(),
            self.known_networks.keys().copied().collect(),
        ]
    }

    /// A network was created, changed or removed. This must come before the services and tasks on
    /// it.
    pub(super) fn network(&mut self, id: &Id, network: Option<&Network>) {
        let overlay = network.filter(|network| network.vni != 0);
        let before = match overlay {
            Some(network) => self.known_networks.insert(*id, network.vni),
            None => self.known_networks.remove(id),
        };
        let route = overlay.map(|network| {
            let route = RouteNetwork {
                vni: network.vni,
                network_id: network.id.clone(),
                name: network.name().to_owned(),
                internal: network.spec.as_ref().is_some_and(|spec| spec.internal),
                subnet6: network.subnet6.clone(),
                attachable: network.spec.as_ref().is_some_and(|spec| spec.attachable),
                dnsrr_names: self.dnsrr.on(&network.id, network.name()),
            };
            (network.vni, route)
        });
        self.networks.set(id, before.unwrap_or_default(), route);
    }

    /// These services have changed. Returns whether the routes of nodes need other labels.
    pub(super) fn follow_preferences(&mut self, store: &Store, services: &BTreeSet<Id>) -> bool {
        let mut has_changed = false;
        for id in services {
            let label = store.service(id).and_then(|it| it.balancing().preferred_label());
            let before = match label {
                Some(label) => self.preferences.insert(*id, label.to_owned()),
                None => self.preferences.remove(id),
            };
            has_changed |= before.as_deref() != label;
        }
        has_changed
    }

    /// The labels of a node that others balance by. Workers are told no more.
    fn labels_of(&self, node: &Node) -> BTreeMap<String, String> {
        let mut labels = node.spec.as_ref().map(|spec| spec.labels.clone()).unwrap_or_default();
        labels
            .retain(|key, _| key == WEIGHT_LABEL || self.preferences.values().any(|it| it == key));
        labels
    }

    /// A node was created, changed or removed. Returns whether the routes of its tasks may change,
    /// too.
    pub(super) fn node(&mut self, id: &Id, node: Option<&Node>) -> bool {
        self.outages.follow(id, node);
        let view = node
            .map(|node| NodeView(node.number, node.state() != NodeState::Down, gives_ipv6(node)));
        let before = match view {
            Some(view) => self.known_nodes.insert(*id, view),
            None => self.known_nodes.remove(id),
        };
        let reachable = node.filter(|node| node.number != 0 && !node.data_path_addr.is_empty());
        let route = reachable.map(|node| {
            let route = RouteNode {
                number: node.number,
                node_id: node.id.clone(),
                data_path_addr: node.data_path_addr.clone(),
                hostname: node.hostname().to_owned(),
                answers_probes: node.answers_probes(),
                drained: node.availability() == NodeAvailability::Drain,
                labels: self.labels_of(node),
                keeps_clients: true,
                searches: true,
                serves_ipv6: node.serves_ipv6,
                wireguard: wireguard_of(node),
                ..self.settings.clone()
            };
            (node.number, route)
        });
        self.nodes.set(id, before.map_or(0, |NodeView(number, ..)| number), route);
        before != view
    }

    /// A service was created, changed or removed. Returns whether the routes of its tasks may
    /// change, too.
    pub(super) fn service(&mut self, id: &Id, service: Option<&Service>) -> bool {
        self.dnsrr.follow(id, service);
        let view = service.map(|service| {
            let versions = [service.stable_version(), service.cookie_key_id()];
            let shares = (service.balancing().slow_start_ns, versions);
            ServiceView(
                service.number,
                !service.ports.is_empty(),
                shares,
                service.spec.as_ref().map_or("", ServiceSpec::stack).to_owned(),
                service.virtual_ips.clone(),
            )
        });
        let before = match view.clone() {
            Some(view) => self.known_services.insert(*id, view),
            None => self.known_services.remove(id),
        };
        // If the service is scaled down, slots above its size lose their part in the ring, and
        // begin anew when it grows again.
        let places = service.zip(self.reached.get_mut(id)).map_or(0, |(service, reached)| {
            *reached = service.replicas().min(*reached);
            *reached
        });
        let old = before.as_ref().map_or(&[][..], |ServiceView(.., virtual_ips)| virtual_ips);
        let old: Vec<u32> = old.iter().map(|virtual_ip| virtual_ip.number).collect();
        let new = service.map(|service| self.routes_of(service, places)).unwrap_or_default();
        self.virtual_ips.set_all(id, &old, new);
        // Until they are replaced, tasks on the host network listen, and need their filters.
        let listens = |spec: &ServiceSpec| {
            spec.predefined_network() == Some(Predefined::Host) && !spec.ports().is_empty()
        };
        let has_ports =
            |it: &Service| !it.ports.is_empty() || it.previous_spec.as_ref().is_some_and(listens);
        let published = service.filter(|service| service.number != 0 && has_ports(service));
        let route = published.map(|service| {
            let endpoint = service.spec.as_ref().and_then(|spec| spec.endpoint.as_ref());
            let ports = service.ports.iter().filter(|port| !port.is_host()).copied();
            let (bound_ports, ports) = ports.partition(|port| port.host_ip.is_some());
            let route = RouteService {
                number: service.number,
                service_id: service.id.clone(),
                name: service.name().to_owned(),
                ports,
                bound_ports,
                places,
                affinity: endpoint.map_or(0, |endpoint| endpoint.affinity),
                allow_from: endpoint.map_or_else(Vec::new, |endpoint| endpoint.allow_from.clone()),
                deny_from: endpoint.map_or_else(Vec::new, |endpoint| endpoint.deny_from.clone()),
                rate_limit: endpoint.map_or(0, |endpoint| endpoint.rate_limit),
                client_rate_limit: endpoint.map_or(0, |endpoint| endpoint.client_rate_limit),
                balancing: service.routed_balancing(),
                cookie_key: service.syn_flood.and_then(|it| it.key),
            };
            (service.number, route)
        });
        let number = before.as_ref().map_or(0, |ServiceView(number, ..)| *number);
        self.services.set(id, number, route);
        if view.is_none() {
            self.reached.remove(id);
        }
        before != view
    }

    /// Updates the names that networks have of services without a virtual IP. This must come after
    /// the services.
    pub(super) fn dnsrr_names(&mut self) {
        let changed = std::mem::take(&mut self.dnsrr.changed);
        if changed.is_empty() {
            return;
        }
        for (id, vni) in &self.known_networks {
            let is_changed =
                |it: &&RouteNetwork| changed.contains(&it.network_id) || changed.contains(&it.name);
            let Some(mut route) = self.networks.get(*vni).filter(is_changed).cloned() else {
                continue;
            };
            route.dnsrr_names = self.dnsrr.on(&route.network_id, &route.name);
            self.networks.set(id, *vni, Some((*vni, route)));
        }
    }

    fn routes_of(&self, service: &Service, places: u64) -> Vec<(u32, RouteVirtualIp)> {
        let route = |virtual_ip: &VirtualIp| {
            let vni = *self.known_networks.get(&Id::of(&virtual_ip.network_id))?;
            let spec = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
            let name = self.networks.get(vni).map(|network| &network.name);
            let mut networks = spec.iter().flat_map(|spec| &spec.networks);
            let config =
                networks.find(|it| it.target == virtual_ip.network_id || Some(&it.target) == name);
            let container = spec.and_then(|spec| spec.container.as_ref());
            let stack = container.and_then(|it| it.labels.get(shoal_api::labels::STACK));
            let route = RouteVirtualIp {
                aliases: config.map_or_else(Vec::new, |config| config.aliases.clone()),
                stack: stack.cloned().unwrap_or_default(),
                number: virtual_ip.number,
                service_id: service.id.clone(),
                vni,
                address: bare(&virtual_ip.address),
                name: service.name().to_owned(),
                places,
                balancing: service.routed_balancing(),
            };
            Some((virtual_ip.number, route))
        };
        service.virtual_ips.iter().filter_map(route).collect()
    }

    /// A task was created, changed or removed. Returns the numbers of its routes, one for each
    /// network.
    ///
    /// * `old` - the numbers that this returned for the task last time.
    pub(super) fn task(
        &mut self,
        (store, now): (&Store, Timestamp),
        id: &Id,
        old: &[u32],
        task: Option<&Task>,
    ) -> Vec<u32> {
        if let Some(task) = task.filter(|task| !task.attachments.is_empty()) {
            self.reach(store, task);
        }
        let routes = task.map(|task| backends(store, task, self.outages.keeps(task)));
        let mut routes = routes.unwrap_or_default();
        for (_, route) in routes.iter_mut().filter(|(_, it)| it.state() == BackendState::Active) {
            let of = task.and_then(|task| Some((store.service(&task.service_id)?, task)));
            route.cold = of.map_or(0, |(service, task)| self.slow_starts.cold(service, task, now));
            let Steering { cookie_key, load_percent } =
                self.steering.get(id).copied().unwrap_or_default();
            route.gets_cookies =
                route.vni == 0 && of.is_some_and(|(it, _)| it.cookie_key_id() == Some(cookie_key));
            route.load_percent = load_percent;
        }
        if old.is_empty() && routes.is_empty() {
            return Vec::new();
        }
        self.backends.set_all(id, old, routes)
    }

    fn reach(&mut self, store: &Store, task: &Task) {
        let ran = task.running_at_ns != 0 || task.state() == TaskState::Running;
        let service = Id::of(&task.service_id);
        if ran && task.slot > self.reached.get(&service).copied().unwrap_or_default() {
            self.reached.insert(service, task.slot);
            self.service(&service, store.service(&service).map(|service| &**service));
        }
    }

    /// Floating IPs or nodes have changed.
    pub(super) fn addresses(&mut self, store: &Store) {
        let all: Vec<_> = store.addresses().map(|address| route_of(store, address)).collect();
        self.addresses.set("", 1, (!all.is_empty()).then_some((1, RouteAddresses { all })));
    }

    /// The deny list has changed.
    pub(super) fn deny_lists(&mut self, store: &Store) {
        for shard in 0..=u8::MAX {
            let number = u32::from(shard) + 1;
            let list = store
                .deny_list(shard)
                .map(|list| (number, DenyList { lists: BTreeMap::new(), ..DenyList::clone(list) }));
            self.deny_lists.set("", number, list);
        }
    }

    /// The cluster's object may have changed.
    pub(super) fn encryption(&mut self, store: &Store) {
        let encryption = store.cluster().and_then(|cluster| cluster.encryption);
        self.encryption.set("", 1, encryption.map(|encryption| (1, encryption)));
    }

    /// The changes since the last call.
    pub(super) fn changes(&mut self) -> Changes {
        let mut changes = Changes::default();
        self.nodes.changes(&mut changes);
        self.networks.changes(&mut changes);
        self.virtual_ips.changes(&mut changes);
        self.services.changes(&mut changes);
        self.backends.changes(&mut changes);
        self.addresses.changes(&mut changes);
        self.deny_lists.changes(&mut changes);
        self.encryption.changes(&mut changes);
        self.policies.table.changes(&mut changes);
        changes
    }

    /// All routes, for a session that was sent nothing yet.
    pub(super) fn all(&self) -> Changes {
        let mut changes = Changes::default();
        self.nodes.all(&mut changes);
        self.networks.all(&mut changes);
        self.virtual_ips.all(&mut changes);
        self.services.all(&mut changes);
        self.backends.all(&mut changes);
        self.addresses.all(&mut changes);
        self.deny_lists.all(&mut changes);
        self.encryption.all(&mut changes);
        self.policies.table.all(&mut changes);
        changes
    }
}

fn wireguard_of(node: &Node) -> Option<RouteWireguard> {
    let description = node.description.as_ref().filter(|it| it.has_wireguard())?;
    Some(RouteWireguard {
        devices: node.wireguard.clone(),
        endpoint: description.wireguard_endpoint.clone(),
        nat_addr: node.nat_addr.clone(),
    })
}

fn route_of(store: &Store, address: &Address) -> RouteAddress {
    let mut spec = address.spec.clone().unwrap_or_default();
    spec.labels.clear();
    let nodes = match constraint::parse(&spec.constraints) {
        Ok(constraints) if !constraints.is_empty() => {
            let nodes = store.nodes().filter(|node| constraint::matches(&constraints, node));
            nodes.map(|node| node.number).collect()
        }
        _ => Vec::new(),
    };
    RouteAddress { spec: Some(spec), nodes }
}

/// The routes to a task; none if it must not get packets. On overlay networks a task has them
/// before it starts, so that its first requests are answered. A task that keeps its place in the
/// ring has them on the ingress network, too.
///
/// * `is_kept` - the task keeps its routes through an [outage](super::outages).
fn backends(store: &Store, task: &Task, is_kept: bool) -> Vec<(u32, RouteBackend)> {
    let state = match task.state() {
        _ if task.attachments.is_empty() => return Vec::new(),
        _ if is_kept => BackendState::Draining,
        TaskState::Running if task.desired_state() <= TaskState::Complete => BackendState::Active,
        TaskState::Running => BackendState::Draining,
        // It may have connections, as a last resort.
        _ if task.is_not_ready() && task.desired_state() > TaskState::Complete => {
            BackendState::Draining
        }
        state if (TaskState::Assigned..TaskState::Running).contains(&state) => {
            BackendState::Starting
        }
        _ => return Vec::new(),
    };
    let node = store.node(&task.node_id).filter(|node| is_kept || node.state() != NodeState::Down);
    let service = store.service(&task.service_id).map(|service| &**service);
    let Some(node) = node.filter(|_| service.is_some() || task.attached_container().is_some())
    else {
        return Vec::new();
    };
    let is_global = service.is_some_and(|service| service.mode().is_global());
    let place = if is_global { digest64(&task.node_id) } else { task.slot };
    let starts = state == BackendState::Starting;
    let keeps_place = is_kept || (starts && task.by_update);
    let not_ready = task.is_not_ready();
    let route = |attachment: &Attachment| {
        let overlay = attachment.vni != 0;
        // A service that publishes nothing any more is reached on its overlay networks only.
        let publishes = service.is_some_and(|service| !service.ports.is_empty());
        let unpublished = !publishes || (starts && !keeps_place && !not_ready);
        if attachment.backend == 0 || (!overlay && unpublished) {
            return None;
        }
        let virtual_ip = || {
            let mut virtual_ips = service?.virtual_ips.iter();
            virtual_ips.find(|it| it.network_id == attachment.network_id)
        };
        let ring = match service {
            Some(service) if !overlay => service.number,
            _ => virtual_ip().map_or(0, |it| it.number),
        };
        let has_host_ports = !overlay && (!starts || not_ready);
        let host_ports = task.ports.iter().filter(|port| port.is_host() && has_host_ports);
        let route = RouteBackend {
            number: attachment.backend,
            task_id: task.id.clone(),
            service: ring,
            node: node.number,
            address: bare(&attachment.address),
            address6: if gives_ipv6(node) { bare(&attachment.address6) } else { String::new() },
            mac: attachment.mac.clone(),
            state: state.into(),
            place,
            keeps_place,
            host_ports: host_ports.copied().collect(),
            vni: attachment.vni,
            names: overlay.then(|| names(store, service, task, node, attachment)),
            canary: service.is_some_and(|service| service.is_canary(task)),
            cold: 0,
            gets_cookies: false,
            load_percent: 0,
            drained: task.drained,
            has_identity: overlay && task.has_identity(),
            not_ready,
            external_backend: task.external_backend().unwrap_or_default().to_owned(),
        };
        Some((attachment.backend, route))
    };
    task.attachments.iter().filter_map(route).collect()
}

/// The names of a task on one of its networks.
fn names(
    store: &Store,
    service: Option<&Service>,
    task: &Task,
    node: &Node,
    attachment: &Attachment,
) -> BackendNames {
    let network = store.network(&attachment.network_id);
    let is_named = |target: &String| {
        *target == attachment.network_id || network.is_some_and(|it| it.name() == target)
    };
    let networks = task.spec.as_ref().map_or(&[][..], |spec| &spec.networks);
    let config = networks.iter().find(|config| is_named(&config.target));
    let aliases = config.map_or(&[][..], |config| &config.aliases).iter().cloned();
    let of_service = service.and_then(|it| it.spec.as_ref()).map(ServiceSpec::stack);
    let of_service = of_service.filter(|stack| !stack.is_empty());
    BackendNames {
        service: std::iter::once(service.map_or(&*task.service_name, Service::name).to_owned())
            .chain(aliases)
            .collect(),
        task: template::task_name(task),
        hostname: template::hostname(task, || facts(node)).unwrap_or_default(),
        stack: of_service.unwrap_or_else(|| task.stack()).to_owned(),
        is_container: service.is_none(),
    }
}

/// What placeholders in a host name can refer to.
fn facts(node: &Node) -> NodeFacts {
    let description = node.description.clone().unwrap_or_default();
    NodeFacts {
        id: node.id.clone(),
        hostname: description.hostname,
        os: description.os,
        arch: description.arch,
    }
}

/// Whether the tasks on this node have IPv6.
fn gives_ipv6(node: &Node) -> bool {
    node.description.as_ref().is_none_or(|description| !description.no_ipv6)
}

/// An address without its prefix length.
fn bare(address: &str) -> String {
    address.split('/').next().unwrap_or_default().to_owned()
}
