//! Routes, reduced to what probes and queries between nodes need.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_api::{
    Affinity, BackendState, Balancing, EncryptionPhase, PortConfig, RouteBackend, RouteService,
};
use shoal_routing::{Condition, State};

use super::frontends::Frontends;
use crate::task_state::conditions::ByTask;

/// The routes of one plan.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// As in [`State::routes_index`].
    pub(crate) index: u64,
    /// As in [`State::routes_digest`].
    pub(crate) digest: u32,
    /// This node's number.
    pub(crate) own: u16,
    /// Whether messages for other nodes go through WireGuard.
    pub(crate) is_encrypted: bool,
    /// Whether any node can have IPv6 clients.
    pub(crate) serves_ipv6: bool,
    /// The other nodes whose kernels answer probes, by number.
    pub(crate) peers: BTreeMap<u16, Peer>,
    /// Their numbers, by address.
    pub(crate) numbers: BTreeMap<IpAddr, u16>,
    /// This node's backends by number, with the ids of their tasks.
    own_backends: BTreeMap<u32, (String, BackendState)>,
    /// This node's tasks that may be ejected, by id.
    pub(crate) ejectable: BTreeMap<String, Ejectable>,
    /// This node's tasks to which client addresses stick, by id.
    pub(crate) sticky: BTreeSet<String>,
    /// For their rings, the backends that they are compared with, each with its node.
    pub(crate) siblings: BTreeMap<u32, Vec<(u32, u16)>>,
    /// The forwarders of each external backend of each ring, with their nodes.
    forwarders: Vec<Vec<(u32, u16)>>,
    /// The other nodes' backends that are not ready.
    pub(crate) not_ready: Vec<u32>,
    /// This node's forwarders, by task id.
    pub(crate) own_forwarders: BTreeMap<String, Forwarding>,
    /// This node's tasks whose services are balanced by connections, by id.
    pub(crate) balanced: BTreeSet<String>,
    /// By the id of each service that has a key for SYN cookies: its ring, and that key's id.
    pub(crate) floods: BTreeMap<String, (u16, u64)>,
    /// For the flow log.
    pub(crate) frontends: Frontends,
}

/// A task that may be ejected, in one of its rings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ejectable {
    pub(crate) ring: u32,
    pub(crate) backend: u32,
    /// It is a canary whose failed connections the leader counts, which an ejection would hide.
    pub(crate) is_on_trial: bool,
}

/// What the routes say about one of this node's forwarders.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forwarding {
    /// Its service's published ports. The forwarder's task has those of its creation.
    pub(crate) ports: Vec<PortConfig>,
    /// Whether its backend is one of the service's, and is not drained.
    pub(crate) is_wanted: bool,
    /// The service has `--on-unready reset`.
    pub(crate) resets_unready: bool,
    /// The backend numbers of the other nodes' forwarders for the same server.
    pub(crate) remote: Vec<u32>,
}

/// Another node.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    pub(crate) name: String,
    /// Whether its release has the path test.
    pub(crate) has_path_test: bool,
    /// Its backends that are in a ring, in rising order.
    pub(crate) backends: Vec<u32>,
}

impl Routes {
    pub(super) fn of(state: &State, node_id: &str) -> Self {
        let is_encrypted = state.encryption_phase() >= EncryptionPhase::Send;
        let mut routes = Self {
            index: state.routes_index(),
            digest: state.routes_digest(),
            is_encrypted,
            serves_ipv6: state.nodes().any(|node| node.serves_ipv6),
            floods: state.services().filter_map(flood_of).collect(),
            frontends: Frontends::of(state),
            ..Self::default()
        };
        for node in state.nodes() {
            let Ok(number) = u16::try_from(node.number) else { continue };
            if node.node_id == node_id {
                routes.own = number;
            } else if let (true, Ok(address)) = (node.answers_probes, node.data_path_addr.parse()) {
                let (name, has_path_test) = (node.hostname.clone(), node.searches);
                routes
                    .peers
                    .insert(number, Peer { address, name, has_path_test, backends: Vec::new() });
                routes.numbers.insert(address, number);
            }
        }
        let sticky = state.services().filter(|it| it.affinity() == Affinity::ClientIp);
        let sticky = BTreeSet::from_iter(sticky.map(|it| it.number));
        let mut forwarders = BTreeMap::<_, Vec<_>>::new();
        for backend in state.backends().filter(|backend| backend.service != 0) {
            let Ok(node) = u16::try_from(backend.node) else { continue };
            if !backend.external_backend.is_empty() && gets_traffic(backend) {
                let key = (backend.service, &backend.external_backend);
                forwarders.entry(key).or_default().push((backend.number, node));
            }
            if node == routes.own {
                let own = (backend.task_id.clone(), backend.ring_state());
                routes.own_backends.insert(backend.number, own);
                routes.note_forwarder(backend, state);
                if state.balancing(backend.service).is_some_and(|it| it.by_connections) {
                    routes.balanced.insert(backend.task_id.clone());
                }
                routes.note_ejectable(backend, state.balancing(backend.service));
                routes.sticky.extend(sticky.get(&backend.service).map(|_| backend.task_id.clone()));
            } else if backend.may_serve() {
                routes.peers.entry(node).and_modify(|peer| peer.backends.push(backend.number));
                routes.not_ready.extend(backend.not_ready.then_some(backend.number));
            }
        }
        routes.forwarders = forwarders.into_values().collect();
        routes.note_remote_forwarders();
        // Other nodes' forwarders get those nodes' traffic, which may be none.
        let own = u32::from(routes.own);
        let compares = |it: &RouteBackend| it.external_backend.is_empty() || it.node == own;
        for backend in state.backends().filter(|it| gets_traffic(it) && !it.canary && compares(it))
        {
            if let Some(siblings) = routes.siblings.get_mut(&backend.service) {
                siblings.extend(u16::try_from(backend.node).map(|node| (backend.number, node)));
            }
        }
        routes
    }

    fn note_forwarder(&mut self, backend: &RouteBackend, state: &State) {
        if backend.external_backend.is_empty() {
            return;
        }
        // It has a route for each of its networks.
        let forwarding = self.own_forwarders.entry(backend.task_id.clone()).or_default();
        forwarding.is_wanted = backend.state() != BackendState::Draining && !backend.drained;
        forwarding.resets_unready =
            state.balancing(backend.service).is_some_and(|it| it.resets_unready);
        if let Some(service) = state.service(backend.service) {
            forwarding.ports = [&service.ports[..], &service.bound_ports].concat();
        }
    }

    fn note_remote_forwarders(&mut self) {
        for all in &self.forwarders {
            let remote =
                all.iter().filter(|(_, node)| *node != self.own).map(|(number, _)| *number);
            for (task, _) in all.iter().filter_map(|(number, _)| self.own_backends.get(number)) {
                let own = self.own_forwarders.get_mut(task).into_iter();
                own.for_each(|forwarding| forwarding.remote.extend(remote.clone()));
            }
        }
    }

    fn note_ejectable(&mut self, backend: &RouteBackend, policy: Option<&Balancing>) {
        if gets_traffic(backend) && policy.is_none_or(|it| !it.no_outlier_ejection) {
            let is_on_trial =
                backend.canary && policy.is_some_and(|it| it.canary_max_failures.is_some());
            let task = Ejectable { ring: backend.service, backend: backend.number, is_on_trial };
            self.ejectable.insert(backend.task_id.clone(), task);
            self.siblings.entry(backend.service).or_default();
        }
    }

    /// Other nodes' forwarders that count as ready though their backend fails some node's check,
    /// each with its node.
    pub(crate) fn disputed(
        &self,
        tasks: &ByTask,
        reported: &BTreeMap<u32, Condition>,
    ) -> Vec<(u32, u16)> {
        if tasks.is_empty() && reported.is_empty() {
            return Vec::new();
        }
        let condition = |(backend, _): &(u32, u16)| match self.task_of(*backend) {
            Some(task) => tasks.get(task),
            None => reported.get(backend),
        };
        let fails = |it| {
            matches!(
                condition(it),
                Some(Condition::NotReady | Condition::Closed | Condition::Ended)
            )
        };
        let failing = self.forwarders.iter().filter(|all| all.iter().any(fails));
        let is_ready = |it| condition(it) < Some(&Condition::NotReady);
        failing.flatten().filter(|it| it.1 != self.own && is_ready(it)).copied().collect()
    }

    /// The id of the task of one of this node's backends.
    pub(crate) fn task_of(&self, backend: u32) -> Option<&str> {
        self.own_backends.get(&backend).map(|(task, _)| task.as_str())
    }

    /// This node's backends that get new connections by the routes, and should not. A draining
    /// forwarder would get them as a last resort, although its server refuses its check.
    pub(crate) fn own_conditions(&self, tasks: &ByTask) -> BTreeMap<u32, Condition> {
        let refuses = |task| {
            self.own_forwarders.contains_key(task) && tasks.get(task) == Some(&Condition::Ended)
        };
        let own = self.own_backends.iter();
        let active = own.filter(|(_, (task, it))| *it == BackendState::Active || refuses(task));
        active.filter_map(|(number, (task, _))| Some((*number, *tasks.get(task)?))).collect()
    }

    /// What to tell another node of one of this node's backends.
    ///
    /// * `index` - of that node's routes. These routes count only if they are newer.
    pub(crate) fn condition(&self, number: u32, tasks: &ByTask, index: u64) -> Option<Condition> {
        let is_newer = self.index > index;
        let Some((task, state)) = self.own_backends.get(&number) else {
            return is_newer.then_some(Condition::Ended);
        };
        let drains = is_newer && *state == BackendState::Draining;
        tasks.get(task).copied().max(drains.then_some(Condition::Draining))
    }
}

fn flood_of(service: &RouteService) -> Option<(String, (u16, u64))> {
    let key = service.cookie_key?;
    Some((service.service_id.clone(), (service.number.try_into().ok()?, key.id)))
}

fn gets_traffic(backend: &RouteBackend) -> bool {
    backend.state() == BackendState::Active && !backend.drained
}
