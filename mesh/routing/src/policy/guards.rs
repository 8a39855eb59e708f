//! Follows a node's assignments, and works out the access lists of its tasks' interfaces.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use ipnetwork::IpNetwork;
use shoal_api::assignment_change::Item;
use shoal_api::policy::{CLUSTER_NUMBER, EgressRule, Ports, egress_in_force};
use shoal_api::{AssignmentChange, Assignments, AssignmentsType, RouteBackend, RoutePolicy, Task};
use shoal_datapath::abi::{InterfaceKey, TaskKey};

use super::compile::{Guards, Lists, everybody, number_of};
use super::port_set::PortSet;
use crate::keys::{address_bytes, own_mac, parse_mac};

/// The cluster's policies, and the tasks of this node.
#[derive(Debug, Default)]
pub struct Policies {
    /// By the number of their route.
    policies: BTreeMap<u32, Policy>,
    tasks: BTreeMap<String, OwnTask>,
    /// The networks on which one of those tasks had an access list last.
    closed_networks: BTreeSet<u32>,
    /// The egress lists that were in use last, by number. Compiling one takes quadratic time.
    compiled: BTreeMap<u64, Guards>,
}

#[derive(Debug)]
struct Policy {
    service_id: String,
    /// The ports by [caller](shoal_api::RouteCaller::service). `None` if the service is open.
    callers: Option<HashMap<String, Vec<Ports>>>,
    egress: Option<Vec<EgressRule>>,
    logs_only: bool,
}

#[derive(Debug)]
struct OwnTask {
    service_id: String,
    /// Empty for a container outside any service.
    service: String,
    /// Each with its VNI, which is 0 for an interface that may lead to external networks.
    interfaces: Vec<(InterfaceKey, u32)>,
}

impl Policies {
    /// Takes the complete set of assignments, or the next changes. Returns whether they may change
    /// the [guards](Self::guards).
    pub fn follow(&mut self, assignments: &Assignments) -> bool {
        let is_complete = assignments.r#type() == AssignmentsType::Complete;
        if is_complete {
            self.policies.clear();
            self.tasks.clear();
        }
        for change in &assignments.changes {
            match &change.item {
                Some(Item::Policy(it)) if change.remove => drop(self.policies.remove(&it.number)),
                Some(Item::Policy(it)) => drop(self.policies.insert(it.number, Policy::of(it))),
                Some(Item::Task(it)) if change.remove => drop(self.tasks.remove(&it.id)),
                Some(Item::Task(it)) => drop(self.tasks.insert(it.id.clone(), OwnTask::of(it))),
                _ => {}
            }
        }
        let matters = |change: &AssignmentChange| match &change.item {
            Some(Item::Policy(_) | Item::Task(_)) => true,
            // A removal has only the backend's number.
            Some(Item::Backend(_)) if change.remove => !self.closed_networks.is_empty(),
            Some(Item::Backend(it)) => self.closed_networks.contains(&it.vni),
            _ => false,
        };
        is_complete || assignments.changes.iter().any(matters)
    }

    /// Whether no service of the cluster has a policy, and the cluster has no egress rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    /// The interfaces of this node's tasks, each with the name of its service.
    pub(super) fn interfaces(&self) -> impl Iterator<Item = (InterfaceKey, &str)> {
        let tasks = self.tasks.values();
        tasks.flat_map(|task| task.interfaces.iter().map(|(key, _)| (*key, &*task.service)))
    }

    /// What the kernel must hold, given all backends of the cluster.
    pub fn guards<'b>(&mut self, backends: impl Iterator<Item = &'b RouteBackend>) -> Guards {
        let by_service: HashMap<&str, &Policy> =
            self.policies.range(..CLUSTER_NUMBER).map(|(_, it)| (&*it.service_id, it)).collect();
        let of_cluster = self.policies.get(&CLUSTER_NUMBER).and_then(|it| it.egress.as_deref());
        let mut guards = Guards::default();
        let (mut closed, mut egress) = (BTreeMap::new(), BTreeMap::new());
        let mut egress_list = |parts: [_; 2]| {
            let parts: Vec<&[EgressRule]> = parts.into_iter().flatten().collect();
            let number = if parts.is_empty() { 0 } else { number_of(&("egress", &parts)) };
            egress.extend((number != 0).then_some((number, parts)));
            number
        };
        let mut lists_of = HashMap::new();
        for task in self.tasks.values() {
            let policy = by_service.get(&*task.service_id);
            let logs_only = policy.is_some_and(|it| it.logs_only);
            for &(interface, vni) in &task.interfaces {
                let lists = *lists_of.entry((&task.service_id, vni)).or_insert_with(|| {
                    if vni == 0 {
                        let own = policy.and_then(|it| it.egress.as_deref());
                        let enforced = egress_list([of_cluster, own.filter(|_| !logs_only)]);
                        return Lists {
                            enforced,
                            logged: egress_list([None, own.filter(|_| logs_only)]),
                        };
                    }
                    let Some(callers) = policy.and_then(|it| it.callers.as_ref()) else {
                        return Lists::default();
                    };
                    let list = number_of(&("callers", &task.service_id, vni));
                    closed.insert(list, (vni, callers));
                    if logs_only {
                        Lists { enforced: 0, logged: list }
                    } else {
                        Lists { enforced: list, logged: 0 }
                    }
                });
                // An ended task that has lost its address does not open it for the next one.
                let entry = guards.interfaces.entry(interface).or_default();
                *entry = if lists == Lists::default() { *entry } else { lists };
            }
        }
        self.closed_networks = closed.values().map(|(vni, _)| *vni).collect();
        let addresses = addresses_by_service(backends, &self.closed_networks);
        for (list, (vni, callers)) in closed {
            let of_all = callers.get("");
            let mut allow = |named: [Option<&Vec<Ports>>; 2], networks: &[IpNetwork]| {
                if named.iter().any(Option::is_some) {
                    let ports = named.into_iter().chain([of_all]).flatten().flatten();
                    let ports = guards.add_ports(&PortSet::union(ports.copied()));
                    networks.iter().for_each(|network| guards.add_network(list, *network, ports));
                }
            };
            allow([of_all, None], &[everybody(Ipv4Addr::UNSPECIFIED.into())]);
            for ((service, stack), networks) in addresses.get(&vni).into_iter().flatten() {
                allow([callers.get(*service), callers.get(stack)], networks);
            }
        }
        self.compiled.retain(|number, _| egress.contains_key(number));
        for (number, parts) in egress {
            let compiled = self.compiled.entry(number);
            let compiled = compiled.or_insert_with(|| Guards::of_egress(number, &parts));
            guards.port_sets.extend(&compiled.port_sets);
            guards.lists.extend(&compiled.lists);
        }
        guards
    }
}

/// The addresses of the tasks on one network, by the two callers that name them: their service and
/// their stack.
type Addresses<'b> = HashMap<(&'b str, String), Vec<IpNetwork>>;

/// The addresses of the services' tasks on these networks, by VNI.
fn addresses_by_service<'b>(
    backends: impl Iterator<Item = &'b RouteBackend>,
    vnis: &BTreeSet<u32>,
) -> HashMap<u32, Addresses<'b>> {
    let mut addresses = HashMap::<_, Addresses<'b>>::new();
    let backends = backends.take_while(|_| !vnis.is_empty()).filter(|it| vnis.contains(&it.vni));
    for backend in backends {
        if let Some(names) = backend.names.as_ref().filter(|names| !names.is_container)
            && let Some(service) = names.service.first()
            && let Ok(address) = backend.address.parse::<IpAddr>()
        {
            let callers = (service.as_str(), format!("{}/*", names.stack));
            addresses
                .entry(backend.vni)
                .or_default()
                .entry(callers)
                .or_default()
                .push(address.into());
        }
    }
    addresses
}

impl Policy {
    /// A rule that cannot be read allows nothing.
    fn of(route: &RoutePolicy) -> Self {
        let mut callers = HashMap::<_, Vec<_>>::new();
        for caller in &route.callers {
            callers
                .entry(caller.service.clone())
                .or_default()
                .extend(caller.ports.parse::<Ports>());
        }
        Self {
            service_id: route.service_id.clone(),
            callers: route.is_closed.then_some(callers),
            egress: egress_in_force(&route.egress),
            logs_only: route.logs_only,
        }
    }
}

impl OwnTask {
    fn of(task: &Task) -> Self {
        let attached = task.attachments.iter().filter_map(|it| {
            let key = if it.vni == 0 {
                InterfaceKey::egress(parse_mac(&it.mac)?)
            } else {
                let address = address_bytes(it.address.parse::<IpNetwork>().ok()?.ip());
                InterfaceKey::overlay(TaskKey::new(it.vni, &address))
            };
            Some((key, it.vni))
        });
        let mut interfaces = Vec::from_iter(attached);
        // Without the ingress network, a task gets an interface of its own for egress.
        if interfaces.iter().all(|(_, vni)| *vni != 0) {
            interfaces.push((InterfaceKey::egress(own_mac(&task.id)), 0));
        }
        interfaces.retain(|_| !task.state().is_terminal());
        let service = if task.service_id.is_empty() { "" } else { &task.service_name };
        Self { service_id: task.service_id.clone(), service: service.to_owned(), interfaces }
    }
}
