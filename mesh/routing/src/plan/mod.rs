//! Everything that one node's kernel must hold.
//!
//! [`State`] takes the assignments that the dispatcher sends. [`Plan`] has the tables that follow
//! from them. A ring is computed again only if the service's backends have changed. An assignment
//! with an error, such as an invalid address, is left out of the plan and listed in
//! [`State::problems`]. All others are planned.
//!
//! A service has frontends only while it has backends. Without frontends, connections to the port
//! are refused, so a client need not wait for a timeout. If all backends of a
//! service drain, they still get new connections until they are gone.
//!
//! The node's own [`LocalView`] takes further backends out of the rings. If it leaves a service
//! none, the service's frontends and virtual IPs refuse new connections.
//!
//! A port in host mode is a frontend on the task's own node only. It names the task instead of a
//! ring, except at floating IPs.
//!
//! On overlay networks, a service's virtual IP has a ring, and a task's address names the
//! task. For a while after a task has ended, its address leads to the ring.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, BackendState, EncryptionPhase, RouteBackend,
    RouteNode, RouteService, RouteVirtualIp,
    assignment_change::Item,
    limits::{MOST_BACKENDS, MOST_BOUND_PORTS, MOST_NODES, MOST_RINGS},
    validate::ALLOW_FROM_MAX,
};
use shoal_datapath::abi::{
    ALLOWED_MAX, Address, BACKENDS_MAX, BOUND_MAX, Backend, NODES_MAX, Peer, PeerKey, REFUSES_NEW,
    SERVICES_MAX, VNI_OVERLAY_MAX, VNI_OVERLAY_MIN,
};

use crate::directory::Directory;
use crate::keys::parse_mac;
use crate::local_view::{LocalView, Reach};
use crate::names::Names;
use crate::ring::Member;

mod cached_ring;
mod denied;
mod digest;
mod encryption;
mod external;
mod floating;
mod floating_ports;
mod former;
mod frontends;
mod health;
mod host_network;
mod links;
mod outages;
mod problem;
mod rings;
mod saved;
mod screening;
mod state;
mod tables;

pub use cached_ring::SEARCHED_FOR;
use cached_ring::{Ring, Selection};
pub use denied::{Denied, Prefix};
pub use problem::Problem;
use rings::Assigned;

pub use self::state::State;
pub use self::tables::Plan;
pub(crate) use self::tables::is_same;
use self::tables::{address_of, assigned, parse_address, peer_key};

const _: () = assert!(
    MOST_NODES < NODES_MAX && MOST_RINGS < SERVICES_MAX && MOST_BACKENDS < BACKENDS_MAX,
    "each number that the managers allocate fits in the tables"
);
const _: () = assert!(MOST_BOUND_PORTS <= BOUND_MAX as usize, "all bound ports fit");
const _: () = assert!(
    ALLOW_FROM_MAX * SERVICES_MAX as usize <= ALLOWED_MAX as usize,
    "one service's networks never leave another's without room"
);

/// Changes are missing, so the node must open a new session and get the complete set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("assignments apply to index {applies_to}, but this node is at index {held}")]
pub struct Gap {
    /// Index of the assignments that the node has.
    pub held: u64,
    /// Index to which the changes apply.
    pub applies_to: u64,
}

impl State {
    /// Takes the complete set of assignments, or the next changes.
    ///
    /// The caller handles tasks, secrets, configs and [policies](crate::policy).
    ///
    /// # Errors
    /// [`Gap`] if earlier changes are missing. The state is unchanged then.
    pub fn apply(&mut self, assignments: &Assignments) -> Result<(), Gap> {
        let mut before = None;
        match assignments.r#type() {
            AssignmentsType::Complete => {
                self.names = Names::default();
                self.networks.clear();
                self.host_network_tasks.clear();
                self.denied = Denied::default();
                before = Some((
                    take(&mut self.nodes),
                    take(&mut self.services),
                    take(&mut self.backends),
                    take(&mut self.virtual_ips),
                    (take(&mut self.addresses), take(&mut self.deny_lists), self.encryption.take()),
                ));
            }
            AssignmentsType::Changes if assignments.applies_to != self.index => {
                return Err(Gap { held: self.index, applies_to: assignments.applies_to });
            }
            AssignmentsType::Changes => {}
        }
        let mut is_news = false;
        for change in &assignments.changes {
            is_news |= self.change(change);
        }
        if let Some((nodes, services, backends, virtual_ips, (addresses, deny_lists, encryption))) =
            &before
        {
            is_news = (nodes, services, backends, virtual_ips)
                != (&self.nodes, &self.services, &self.backends, &self.virtual_ips)
                || (addresses, deny_lists, encryption)
                    != (&self.addresses, &self.deny_lists, &self.encryption);
            // An older backup must not turn it off.
            let was_on = encryption.is_some_and(|it| it.phase() >= EncryptionPhase::Send);
            self.keeps_encryption = was_on && self.encryption.is_none();
            if self.keeps_encryption {
                self.encryption = *encryption;
            }
            for (number, old) in backends {
                self.former.replace(old, self.backends.get(number));
            }
        }
        // After a restore from a backup, indexes are lower than they were.
        if is_news || assignments.results_in < self.routes_index {
            self.routes_index = assignments.results_in;
        }
        self.index = assignments.results_in;
        Ok(())
    }

    /// Takes the tables that the kernel still holds as the last plan, because the previous owners
    /// of ring slots are stored nowhere else. Must be called before the first plan. Later calls do
    /// nothing.
    pub fn recall(&mut self, held: &Plan) {
        if self.rings.is_empty() && self.named.is_empty() {
            let unknown = |slots| Ring::found(Arc::clone(slots));
            self.rings =
                held.rings.iter().map(|(number, slots)| (*number, unknown(slots))).collect();
            self.named = held.backends.clone();
            self.former.recall(&held.peers);
        }
    }

    /// Lets the rings and the addresses of ended tasks age. Returns whether the next plan is
    /// another for it.
    ///
    /// * `now` - from any beginning.
    pub fn age(&mut self, now: Duration) -> bool {
        self.rings
            .values_mut()
            .fold(self.former.age(now), |has_aged, ring| ring.age(now) | has_aged)
    }

    /// Raft index of the assignments.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Raft index from which on the routes have been as they are. Of two nodes, the one with the
    /// higher index knows all that the other does.
    #[must_use]
    pub fn routes_index(&self) -> u64 {
        self.routes_index
    }

    /// Sets what the node knows by itself, for the next plans. Returns whether that is news.
    pub fn set_local_view(&mut self, local_view: LocalView) -> bool {
        let is_news = self.local_view != local_view;
        self.local_view = local_view;
        is_news
    }

    /// How far all traffic is encrypted, as of the last assignments.
    #[must_use]
    pub fn encryption_phase(&self) -> EncryptionPhase {
        self.encryption.unwrap_or_default().phase()
    }

    /// All backends, as of the last assignments.
    pub fn backends(&self) -> impl Iterator<Item = &RouteBackend> {
        self.backends.values()
    }

    /// The services that have a ring on the ingress network.
    pub fn services(&self) -> impl Iterator<Item = &RouteService> {
        self.services.values()
    }

    /// The one of them whose ring has this number.
    #[must_use]
    pub fn service(&self, ring: u32) -> Option<&RouteService> {
        self.services.get(&ring)
    }

    /// The virtual IPs of all services.
    pub fn virtual_ips(&self) -> impl Iterator<Item = &RouteVirtualIp> {
        self.virtual_ips.values()
    }

    /// The names on the overlay networks, as of the last assignments. Cheap to clone.
    #[must_use]
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// All nodes, as of the last assignments.
    pub fn nodes(&self) -> impl Iterator<Item = &RouteNode> {
        self.nodes.values()
    }

    /// The number of each ring, with the id and the name of its service.
    pub fn ring_owners(&self) -> impl Iterator<Item = (u32, &str, &str)> {
        let published = self.services.values().map(|it| (it.number, &*it.service_id, &*it.name));
        published.chain(self.virtual_ips.values().map(|it| (it.number, &*it.service_id, &*it.name)))
    }

    /// The balancing policy of a ring's service, if it has one.
    #[must_use]
    pub fn balancing(&self, ring: u32) -> Option<&shoal_api::Balancing> {
        let published = self.services.get(&ring).map(|it| &it.balancing);
        published.or_else(|| self.virtual_ips.get(&ring).map(|it| &it.balancing))?.as_ref()
    }

    /// Names for the numbers in the tables, as of the last assignments.
    #[must_use]
    pub fn directory(&self) -> Directory {
        let rings = self.rings.iter().map(|(number, ring)| (*number, ring.slots.len()));
        Directory::new(&self.nodes, &self.services, &self.backends, rings.collect())
    }

    /// The errors for which the last plan left assignments out.
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// The tables of the node with this id.
    ///
    /// A node without a number gets no frontends, because local and remote backends could not be
    /// distinguished.
    pub fn plan(&mut self, node_id: &str) -> Plan {
        self.problems.clear();
        let (node, nodes) = self.plan_nodes(node_id);
        let (backends, mut members) = self.plan_backends(&nodes);
        let view = self.view_with_outages(node);
        self.silent = view.silent().collect();
        let mut unreached = BTreeMap::new();
        for (number, ring) in &mut members {
            let node_of = |backend| backends.get(&backend).map_or(0, |backend| backend.node);
            unreached.extend(view.choose(ring, node_of).map(|reach| (*number, reach)));
        }
        let mut plan = Plan { index: self.index, node, nodes, backends, ..Plan::default() };
        plan.denied = self.denied.clone();
        plan.tunnel_bypass = self.nodes.get(&node.into()).is_some_and(|own| own.tunnel_bypass);
        self.plan_encryption(&mut plan);
        self.problems.extend(self.keeps_encryption.then_some(Problem::Encryption));
        self.plan_affinity(&mut plan, &members);
        self.plan_links(&mut plan);
        if node != 0 {
            self.plan_frontends(&mut plan, &members);
            let mut serves_all = true;
            for frontend in plan
                .frontends
                .values_mut()
                .chain(plan.bound.values_mut().filter(|it| it.has_ring()))
            {
                let reach = unreached.get(&frontend.service.into()).copied();
                // No other node reaches a host that is down, either.
                serves_all &= reach.is_none_or(|reach| reach == Reach::Down);
                frontend.flags |= if reach >= Some(Reach::Lost) { REFUSES_NEW } else { 0 };
            }
            self.plan_host_ports(&mut plan);
            self.plan_host_network(&mut plan);
            let is_healthy = self.plan_health(&mut plan, serves_all);
            frontends::mark_bound(&mut plan);
            self.plan_floating(&mut plan, is_healthy);
            self.plan_peers(&mut plan, &members);
            self.refuse_unreachable_peers(&mut plan, &unreached);
        }
        self.rings.retain(|number, _| plan.rings.contains_key(number));
        self.named.clone_from(&plan.backends);
        self.unreached = unreached;
        plan
    }

    /// Returns whether the item is a route.
    fn change(&mut self, change: &AssignmentChange) -> bool {
        self.names.change(change);
        match &change.item {
            Some(Item::Node(node)) => put(&mut self.nodes, node.number, node, change.remove),
            Some(Item::Service(service)) => {
                put(&mut self.services, service.number, service, change.remove);
            }
            Some(Item::Backend(backend)) => {
                if let Some(old) = self.backends.get(&backend.number) {
                    self.former.replace(old, (!change.remove).then_some(backend));
                }
                put(&mut self.backends, backend.number, backend, change.remove);
            }
            Some(Item::VirtualIp(virtual_ip)) => {
                put(&mut self.virtual_ips, virtual_ip.number, virtual_ip, change.remove);
            }
            Some(Item::Network(network)) => {
                put(&mut self.networks, network.vni, network, change.remove);
            }
            Some(Item::Addresses(addresses)) => self.addresses.clone_from(&addresses.all),
            Some(Item::Encryption(now)) => {
                (self.encryption, self.keeps_encryption) =
                    ((!change.remove).then_some(*now), false);
            }
            Some(Item::DenyList(list)) => {
                self.denied.put_shard(list);
                put(&mut self.deny_lists, list.shard, list, change.remove);
            }
            Some(Item::Task(task)) => {
                self.follow_task(task, change.remove);
                return false;
            }
            Some(Item::Secret(_) | Item::Config(_) | Item::Policy(_)) | None => return false,
        }
        true
    }

    fn plan_nodes(&mut self, node_id: &str) -> (u16, BTreeMap<u16, Address>) {
        let mut own = 0;
        let mut nodes = BTreeMap::new();
        for (number, node) in &self.nodes {
            let fits = u16::try_from(*number).ok().filter(|n| *n != 0 && *number < NODES_MAX);
            match (fits, parse_address(&node.data_path_addr)) {
                (Some(number), Some(address)) => {
                    nodes.insert(number, address);
                    if node.node_id == node_id {
                        own = number;
                    }
                }
                _ => self
                    .problems
                    .push(Problem::Node { number: *number, address: node.data_path_addr.clone() }),
            }
        }
        (own, nodes)
    }

    /// Returns all backends whose node is known, and the members of each ring by its number.
    fn plan_backends(
        &mut self,
        nodes: &BTreeMap<u16, Address>,
    ) -> (BTreeMap<u32, Backend>, BTreeMap<u32, Vec<Member>>) {
        let mut backends = BTreeMap::new();
        let mut members: BTreeMap<u32, Vec<Member>> = BTreeMap::new();
        for (number, backend) in &self.backends {
            let (true, Some(address), Some(mac)) =
                ((1..BACKENDS_MAX).contains(number), address_of(backend), parse_mac(&backend.mac))
            else {
                self.problems.push(Problem::Backend {
                    number: *number,
                    task_id: backend.task_id.clone(),
                    address: [backend.address.as_str(), &backend.address6].join(" ").trim().into(),
                    mac: backend.mac.clone(),
                });
                continue;
            };
            let Some(node) = u16::try_from(backend.node).ok().filter(|n| nodes.contains_key(n))
            else {
                // A node that is down is left out once another has its address.
                self.problems.extend((!outages::is_down(backend)).then(|| Problem::NodeUnknown {
                    task_id: backend.task_id.clone(),
                    node: backend.node,
                }));
                continue;
            };
            // A service with an invalid number gets no frontends, and `plan_frontends` reports it.
            let service = u16::try_from(backend.service).unwrap_or_default();
            backends.insert(*number, Backend { address, mac, node, service, ..Backend::default() });
            let state = backend.ring_state();
            if state != BackendState::Starting || backend.keeps_place {
                let member =
                    Member { number: *number, place: place(backend.place, *number), state };
                members.entry(backend.service).or_default().push(member);
            }
        }
        // A ring needs a task that runs.
        members.retain(|_, ring| ring.iter().any(|it| it.state != BackendState::Starting));
        (backends, members)
    }

    /// Plans the virtual IPs of services that have tasks, and the addresses of present and
    /// former tasks on overlay networks.
    fn plan_peers(&mut self, plan: &mut Plan, members: &BTreeMap<u32, Vec<Member>>) {
        self.plan_virtual_ips(plan, members);
        for (number, backend) in &self.backends {
            let Some((key, planned)) = peer_key(backend).zip(plan.backends.get(number)) else {
                continue;
            };
            let ring = former::stand_in(backend, planned.service);
            let drains =
                backend.state() == BackendState::Draining && plan.rings.contains_key(&ring.into());
            let state = if drains { Peer::DRAINING } else { 0 };
            plan.peers.entry(key).or_insert(Peer { backend: *number, ring, state });
        }
        self.former.plan(plan, &self.virtual_ips);
    }

    fn plan_virtual_ips(&mut self, plan: &mut Plan, members: &BTreeMap<u32, Vec<Member>>) {
        let virtual_ips = take(&mut self.virtual_ips);
        for (number, virtual_ip) in &virtual_ips {
            let ring = u16::try_from(*number).ok().filter(|number| *number != 0);
            let overlay = (VNI_OVERLAY_MIN..=VNI_OVERLAY_MAX).contains(&virtual_ip.vni);
            let address = parse_address(&virtual_ip.address).filter(|_| overlay);
            let Some((ring, address)) = ring.zip(address) else {
                self.problems.push(Problem::VirtualIp {
                    name: virtual_ip.name.clone(),
                    number: *number,
                    address: virtual_ip.address.clone(),
                    vni: virtual_ip.vni,
                });
                continue;
            };
            let Some(members) = members.get(number) else { continue };
            let RouteVirtualIp { service_id, places, balancing, .. } = virtual_ip;
            let (places, balancing) = (*places, balancing.as_ref());
            let selection = Selection::default();
            let assigned =
                Assigned { number: ring, service_id, places, balancing, members, selection };
            self.plan_overlay_ring(plan, assigned);
            let key = PeerKey { address, vni: virtual_ip.vni, pad: 0 };
            plan.peers.insert(key, Peer { ring, ..Peer::default() });
        }
        self.virtual_ips = virtual_ips;
    }
}

/// What a backend and its replacement share in the ring. If a manager of another release sends
/// nothing, the backend gets a value of its own, which differs from all slot numbers.
fn place(given: u64, number: u32) -> u64 {
    if given == 0 { u64::MAX - u64::from(number) } else { given }
}

fn put<T: Clone>(table: &mut BTreeMap<u32, T>, number: u32, item: &T, remove: bool) {
    if remove {
        table.remove(&number);
    } else {
        table.insert(number, item.clone());
    }
}

#[cfg(test)]
mod tests;
