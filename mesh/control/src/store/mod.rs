//! The store: all objects of the cluster at one Raft index.
//!
//! The tables are persistent maps, so a clone costs a few pointers and shares all that does not
//! change. Readers, the leader's draft and a snapshot that is being written all use clones.
//! [`Store::apply`] is the only way to change the state. It gives the same result on every manager,
//! since it uses no clock, no random numbers and only ordered maps.
//!
//! A change is staged over the tables first, and written into them ("settled") when the whole batch
//! is valid. The leader's draft is a clone in which nothing is ever settled.
//!
//! Source: `SwarmKit`, manager/state/store, for the indexes.

mod apply;
mod claims;
mod migration;
pub(crate) mod rewind;
mod stored;
mod table;
mod volumes;

use std::net::IpAddr;
use std::sync::Arc;

use shoal_api::{
    Address, Cluster, Config, DenyList, FileKind, FileSpec, Kind, Network, Node, Object, Secret,
    Service, Snapshot, Task, VolumeLocation,
};

use crate::id::Id;

use table::Table;

pub use apply::Conflict;
pub use claims::Claim;
pub(crate) use claims::address;
pub use stored::{Stored, Written};

/// All objects of the cluster at one Raft index. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Store {
    index: u64,
    required_level: u32,
    clusters: Table<Id, Arc<Cluster>>,
    nodes: Table<Id, Arc<Node>>,
    services: Table<Id, Arc<Service>>,
    tasks: Table<Id, Arc<Task>>,
    networks: Table<Id, Arc<Network>>,
    secrets: Table<Id, Arc<Secret>>,
    configs: Table<Id, Arc<Config>>,
    addresses: Table<Id, Arc<Address>>,
    deny_lists: Table<Id, Arc<DenyList>>,
    volume_locations: Table<Id, Arc<VolumeLocation>>,
    /// Tasks by service id, slot and id.
    by_slot: Table<(Id, u64, Id), ()>,
    /// Tasks by node id, service id and id.
    by_node: Table<(Id, Id, Id), ()>,
    /// Nodes by data-path address and id.
    by_address: Table<(IpAddr, Id), ()>,
    /// The object that has each claim.
    claims: Table<Claim, Id>,
}

/// Objects that are settled at a time while a snapshot is read.
const RESTORED_TOGETHER: usize = 1_024;

impl Store {
    /// Raft index of the last applied batch; 0 before the first.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The feature level that a manager needs for this store and the log that led to it. It never
    /// decreases, because the log may still contain a removed object.
    #[must_use]
    pub fn required_level(&self) -> u32 {
        self.required_level
    }

    /// Whether the leader may write objects of this feature level.
    #[must_use]
    pub fn managers_support(&self, level: u32) -> bool {
        self.required_level >= level || self.managers().all(|node| node.feature_level() >= level)
    }

    /// The cluster's own object; `None` before the first manager's bootstrap.
    #[must_use]
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.clusters.first()
    }

    /// The node with that id.
    #[must_use]
    pub fn node(&self, id: &str) -> Option<&Arc<Node>> {
        self.nodes.get(&Id::of(id))
    }

    /// All nodes by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.iter().map(|(_, node)| node)
    }

    /// The nodes with this data-path address, by id.
    pub fn nodes_at(&self, data_path_addr: IpAddr) -> impl Iterator<Item = &Arc<Node>> {
        let address = data_path_addr.to_canonical();
        let keys = self.by_address.range((address, Id::default()), (address, Id::NONE));
        keys.filter_map(|((_, id), ())| self.nodes.get(id))
    }

    /// How many nodes there are.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// All managers, by Raft id. They are found without looking at all nodes.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        let ids = self.claims.range(Claim::RaftId(0), Claim::RaftId(u64::MAX));
        ids.filter_map(|(_, id)| self.nodes.get(id))
    }

    /// `host:port` of every manager's gRPC server, by Raft id.
    #[must_use]
    pub fn manager_addrs(&self) -> Vec<String> {
        let managers = self.managers().filter_map(|node| node.manager.as_ref());
        managers.map(|manager| manager.addr.clone()).collect()
    }

    /// The service with that id.
    #[must_use]
    pub fn service(&self, id: &str) -> Option<&Arc<Service>> {
        self.services.get(&Id::of(id))
    }

    /// All services by id, also those that are being removed.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().map(|(_, service)| service)
    }

    /// The service with that name, unless it is being removed.
    #[must_use]
    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        self.service(self.holder(&Claim::ServiceName(name.to_owned()))?)
    }

    /// The task with that id.
    #[must_use]
    pub fn task(&self, id: &str) -> Option<&Arc<Task>> {
        self.tasks.get(&Id::of(id))
    }

    /// All tasks by id.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.iter().map(|(_, task)| task)
    }

    /// How many tasks there are.
    #[must_use]
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// The tasks of a service, also old ones, by slot and id. Forwarders are not among them.
    pub fn tasks_of_service<'a>(
        &'a self,
        service_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.tasks_and_forwarders(service_id).filter(|task| !task.is_forwarder())
    }

    /// The forwarders of a service's external backends, by id.
    pub fn forwarders<'a>(
        &'a self,
        service_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let unnumbered = self.tasks_and_forwarders(service_id).take_while(|task| task.slot == 0);
        unnumbered.filter(|task| task.is_forwarder())
    }

    /// Both.
    pub fn tasks_and_forwarders<'a>(
        &'a self,
        service_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let service = Id::of(service_id);
        let keys = self.by_slot.range((service, 0, Id::default()), (service, u64::MAX, Id::NONE));
        keys.filter_map(|((_, _, id), ())| self.tasks.get(id))
    }

    /// The tasks in one slot of a service, also old ones, by id.
    pub fn tasks_of_slot<'a>(
        &'a self,
        service_id: &str,
        slot: u64,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let service = Id::of(service_id);
        let keys = self.by_slot.range((service, slot, Id::default()), (service, slot, Id::NONE));
        keys.filter_map(|((_, _, id), ())| self.tasks.get(id)).filter(|task| !task.is_forwarder())
    }

    /// The tasks assigned to a node, also old ones, by service and id.
    pub fn tasks_of_node<'a>(
        &'a self,
        node_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let node = Id::of(node_id);
        let first = (node, Id::default(), Id::default());
        let keys = self.by_node.range(first, (node, Id::NONE, Id::NONE));
        keys.filter_map(|((_, _, id), ())| self.tasks.get(id))
    }

    /// The tasks of one service assigned to a node, also old ones, by id.
    pub fn tasks_of_service_on<'a>(
        &'a self,
        node_id: &str,
        service_id: &str,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let (node, service) = (Id::of(node_id), Id::of(service_id));
        let first = (node, service, Id::default());
        let keys = self.by_node.range(first, (node, service, Id::NONE));
        keys.filter_map(|((_, _, id), ())| self.tasks.get(id)).filter(|task| !task.is_forwarder())
    }

    /// The network with that id.
    #[must_use]
    pub fn network(&self, id: &str) -> Option<&Arc<Network>> {
        self.networks.get(&Id::of(id))
    }

    /// All networks by id.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.iter().map(|(_, network)| network)
    }

    /// The network with that id, or else with that name.
    #[must_use]
    pub fn network_named(&self, target: &str) -> Option<&Arc<Network>> {
        let by_name = || self.network(self.holder(&Claim::NetworkName(target.to_owned()))?);
        self.network(target).or_else(by_name)
    }

    /// The ingress network.
    #[must_use]
    pub fn ingress_network(&self) -> Option<&Arc<Network>> {
        self.networks().find(|network| network.is_ingress())
    }

    /// The secret with that id.
    #[must_use]
    pub fn secret(&self, id: &str) -> Option<&Arc<Secret>> {
        self.secrets.get(&Id::of(id))
    }

    /// All secrets by id.
    pub fn secrets(&self) -> impl Iterator<Item = &Arc<Secret>> {
        self.secrets.iter().map(|(_, secret)| secret)
    }

    /// The config with that id.
    #[must_use]
    pub fn config(&self, id: &str) -> Option<&Arc<Config>> {
        self.configs.get(&Id::of(id))
    }

    /// All configs by id.
    pub fn configs(&self) -> impl Iterator<Item = &Arc<Config>> {
        self.configs.iter().map(|(_, config)| config)
    }

    /// The floating IPs with that id.
    #[must_use]
    pub fn address(&self, id: &str) -> Option<&Arc<Address>> {
        self.addresses.get(&Id::of(id))
    }

    /// All floating IPs by id.
    pub fn addresses(&self) -> impl Iterator<Item = &Arc<Address>> {
        self.addresses.iter().map(|(_, address)| address)
    }

    /// A shard of the deny list, unless it is empty.
    #[must_use]
    pub fn deny_list(&self, shard: u8) -> Option<&Arc<DenyList>> {
        self.deny_lists.get(&Id::of(&DenyList::id_of(shard)))
    }

    /// All shards of the deny list.
    pub fn deny_lists(&self) -> impl Iterator<Item = &Arc<DenyList>> {
        self.deny_lists.iter().map(|(_, list)| list)
    }

    /// Id of a service that publishes a port in ingress mode, on whichever address.
    #[must_use]
    pub fn publisher(&self, protocol: i32, port: u32) -> Option<&str> {
        let [first, last] =
            [port, port.saturating_add(1)].map(|it| Claim::Port(protocol, it, None));
        let mut claims = self.claims.range(first, last.clone());
        claims.find(|(claim, _)| **claim != last).map(|(_, id)| id.as_str())
    }

    /// The spec of the secret or config with that id.
    #[must_use]
    pub fn file(&self, kind: FileKind, id: &str) -> Option<&FileSpec> {
        match kind {
            FileKind::Secret => self.secret(id)?.spec.as_ref(),
            FileKind::Config => self.config(id)?.spec.as_ref(),
        }
    }

    /// Id of the object that has a claim; `None` if it is free.
    #[must_use]
    pub fn holder(&self, claim: &Claim) -> Option<&str> {
        self.claims.get(claim).map(Id::as_str)
    }

    /// The object with that kind and id.
    #[must_use]
    pub fn stored(&self, kind: Kind, id: &str) -> Option<Stored> {
        self.stored_at(kind, &Id::of(id))
    }

    /// All objects. Equal stores return them in the same order.
    pub fn objects(&self) -> impl Iterator<Item = Object> {
        let clusters = self.clusters.iter().map(|(_, object)| Cluster::clone(object).into());
        let nodes = self.nodes().map(|object| Node::clone(object).into());
        let services = self.services().map(|object| Service::clone(object).into());
        let tasks = self.tasks().map(|object| Task::clone(object).into());
        let networks = self.networks().map(|object| Network::clone(object).into());
        let secrets = self.secrets().map(|object| Secret::clone(object).into());
        let configs = self.configs().map(|object| Config::clone(object).into());
        let objects = clusters.chain(nodes).chain(services).chain(tasks).chain(networks);
        let addresses = self.addresses().map(|object| Address::clone(object).into());
        let deny_lists = self.deny_lists().map(|object| DenyList::clone(object).into());
        let volume_locations =
            self.volume_locations().map(|object| VolumeLocation::clone(object).into());
        objects
            .chain(secrets)
            .chain(configs)
            .chain(addresses)
            .chain(deny_lists)
            .chain(volume_locations)
    }

    /// All objects, for a Raft snapshot. Equal stores give equal bytes.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            index: self.index,
            required_level: self.required_level,
            objects: self.objects().collect(),
        }
    }

    /// The store from a snapshot. The caller has checked that this release knows all its objects.
    #[must_use]
    pub fn restore(snapshot: Snapshot) -> Self {
        let mut store = Self {
            index: snapshot.index,
            required_level: snapshot.required_level,
            ..Self::default()
        };
        for (at, object) in snapshot.objects.into_iter().enumerate() {
            if let Some(mut object) = Stored::of(object) {
                store.share_spec(None, Some(&mut object));
                store.stage(object);
            }
            if at % RESTORED_TOGETHER == 0 {
                store.settle();
            }
        }
        store.settle();
        store
    }

    /// Stages an object in place of the one with its id. If another object has one of its claims,
    /// the claim passes to the new object, and is returned with the other's id.
    pub(crate) fn stage(&mut self, object: Stored) -> Option<(Claim, Id)> {
        let old = self.stored_at(object.kind(), &object.key());
        self.stage_over(old.as_ref(), object)
    }

    /// As [`stage`](Self::stage), if the old object is known.
    pub(crate) fn stage_over(
        &mut self,
        old: Option<&Stored>,
        object: Stored,
    ) -> Option<(Claim, Id)> {
        let (kind, id) = (object.kind(), object.key());
        self.required_level = self.required_level.max(object.manager_level());
        let mut shared = None;
        if !claims::are_same(old, Some(&object)) {
            if let Some(old) = old {
                self.release(id, old);
            }
            shared = self.claim(id, &object);
        }
        self.exchange(kind, id, old, Some(object));
        shared
    }

    /// Stages the removal of an object and of its claims.
    pub(crate) fn stage_removal(&mut self, kind: Kind, id: Id) -> Option<Stored> {
        let old = self.stored_at(kind, &id)?;
        self.exchange(kind, id, Some(&old), None);
        self.release(id, &old);
        Some(old)
    }

    /// Changes a staged task in place. Returns `false` if the task is not staged.
    pub(crate) fn edit_staged_task(&mut self, id: Id, edit: impl FnOnce(&mut Task)) -> bool {
        let Some(task) = self.tasks.staged_mut(&id) else { return false };
        let before = task_keys(&id, task);
        let attached = task.attachments.clone();
        edit(Arc::make_mut(task));
        let (after, task) = (task_keys(&id, task), task.clone());
        self.exchange_keys(Some(before), Some(after));
        if attached != task.attachments {
            self.release(id, &Task { attachments: attached, ..Task::default() }.into());
            let shared = self.claim(id, &Stored::Task(task));
            debug_assert_eq!(shared, None, "a role takes free numbers only");
        }
        true
    }

    /// Whether this object is staged.
    pub(crate) fn is_staged(&self, kind: Kind, id: &Id) -> bool {
        match kind {
            Kind::Cluster => self.clusters.is_staged(id),
            Kind::Node => self.nodes.is_staged(id),
            Kind::Service => self.services.is_staged(id),
            Kind::Task => self.tasks.is_staged(id),
            Kind::Network => self.networks.is_staged(id),
            Kind::Secret => self.secrets.is_staged(id),
            Kind::Config => self.configs.is_staged(id),
            Kind::Address => self.addresses.is_staged(id),
            Kind::DenyList => self.deny_lists.is_staged(id),
            Kind::VolumeLocation => self.volume_locations.is_staged(id),
        }
    }

    /// How many objects are staged.
    pub(crate) fn staged_len(&self) -> usize {
        self.clusters.staged_len()
            + self.nodes.staged_len()
            + self.services.staged_len()
            + self.tasks.staged_len()
            + self.networks.staged_len()
            + self.secrets.staged_len()
            + self.configs.staged_len()
            + self.addresses.staged_len()
            + self.deny_lists.staged_len()
            + self.volume_locations.staged_len()
    }

    /// Removes and returns all staged objects, by kind and id. Removals are `None`.
    pub(crate) fn take_staged(&mut self) -> Vec<(Kind, Id, Option<Stored>)> {
        let mut staged = Vec::with_capacity(self.staged_len());
        macro_rules! take {
            ($($table:ident $kind:ident),*) => {
                $(staged.extend(self.$table.take_staged().into_iter().map(|(id, object)| {
                    (Kind::$kind, id, object.map(Stored::$kind))
                }));)*
            };
        }
        take!(clusters Cluster, nodes Node, services Service, tasks Task, networks Network);
        take!(secrets Secret, configs Config, addresses Address, deny_lists DenyList);
        take!(volume_locations VolumeLocation);
        staged
    }

    fn stored_at(&self, kind: Kind, id: &Id) -> Option<Stored> {
        match kind {
            Kind::Cluster => self.clusters.get(id).cloned().map(Stored::Cluster),
            Kind::Node => self.nodes.get(id).cloned().map(Stored::Node),
            Kind::Service => self.services.get(id).cloned().map(Stored::Service),
            Kind::Task => self.tasks.get(id).cloned().map(Stored::Task),
            Kind::Network => self.networks.get(id).cloned().map(Stored::Network),
            Kind::Secret => self.secrets.get(id).cloned().map(Stored::Secret),
            Kind::Config => self.configs.get(id).cloned().map(Stored::Config),
            Kind::Address => self.addresses.get(id).cloned().map(Stored::Address),
            Kind::DenyList => self.deny_lists.get(id).cloned().map(Stored::DenyList),
            Kind::VolumeLocation => {
                self.volume_locations.get(id).cloned().map(Stored::VolumeLocation)
            }
        }
    }

    /// Stages an object or its removal. Leaves the claims as they are.
    fn exchange(&mut self, kind: Kind, id: Id, old: Option<&Stored>, new: Option<Stored>) {
        if kind == Kind::Task {
            let keys = |object: Option<&Stored>| match object {
                Some(Stored::Task(task)) => Some(task_keys(&id, task)),
                _ => None,
            };
            self.exchange_keys(keys(old), keys(new.as_ref()));
        }
        if kind == Kind::Node {
            let [old, new] = [old, new.as_ref()].map(|node| Some((node.and_then(address_of)?, id)));
            if old != new {
                old.into_iter().for_each(|key| self.by_address.stage(key, None));
                new.into_iter().for_each(|key| self.by_address.stage(key, Some(())));
            }
        }
        match new {
            Some(Stored::Cluster(object)) => self.clusters.stage(id, Some(object)),
            Some(Stored::Node(object)) => self.nodes.stage(id, Some(object)),
            Some(Stored::Service(object)) => self.services.stage(id, Some(object)),
            Some(Stored::Task(object)) => self.tasks.stage(id, Some(object)),
            Some(Stored::Network(object)) => self.networks.stage(id, Some(object)),
            Some(Stored::Secret(object)) => self.secrets.stage(id, Some(object)),
            Some(Stored::Config(object)) => self.configs.stage(id, Some(object)),
            Some(Stored::Address(object)) => self.addresses.stage(id, Some(object)),
            Some(Stored::DenyList(object)) => self.deny_lists.stage(id, Some(object)),
            Some(Stored::VolumeLocation(object)) => self.volume_locations.stage(id, Some(object)),
            None => match kind {
                Kind::Cluster => self.clusters.stage(id, None),
                Kind::Node => self.nodes.stage(id, None),
                Kind::Service => self.services.stage(id, None),
                Kind::Task => self.tasks.stage(id, None),
                Kind::Network => self.networks.stage(id, None),
                Kind::Secret => self.secrets.stage(id, None),
                Kind::Config => self.configs.stage(id, None),
                Kind::Address => self.addresses.stage(id, None),
                Kind::DenyList => self.deny_lists.stage(id, None),
                Kind::VolumeLocation => self.volume_locations.stage(id, None),
            },
        }
    }

    /// Updates the indexes of tasks, where a key has changed.
    fn exchange_keys(&mut self, old: Option<TaskKeys>, new: Option<TaskKeys>) {
        let slots = (old.map(|keys| keys.by_slot), new.map(|keys| keys.by_slot));
        if slots.0 != slots.1 {
            slots.0.into_iter().for_each(|key| self.by_slot.stage(key, None));
            slots.1.into_iter().for_each(|key| self.by_slot.stage(key, Some(())));
        }
        let of_node = |keys: TaskKeys| (!keys.by_node.0.is_empty()).then_some(keys.by_node);
        let nodes = (old.and_then(of_node), new.and_then(of_node));
        if nodes.0 != nodes.1 {
            nodes.0.into_iter().for_each(|key| self.by_node.stage(key, None));
            nodes.1.into_iter().for_each(|key| self.by_node.stage(key, Some(())));
        }
    }

    /// Frees the claims of an object.
    fn release(&mut self, id: Id, object: &Stored) {
        for claim in claims::of(object) {
            if self.claims.get(&claim) == Some(&id) {
                self.claims.stage(claim, None);
            }
        }
    }

    /// Takes the claims of an object. Returns one that another object had, if any.
    fn claim(&mut self, id: Id, object: &Stored) -> Option<(Claim, Id)> {
        let mut shared = None;
        for claim in claims::of(object) {
            if let Some(holder) = self.claims.get(&claim).filter(|holder| **holder != id) {
                shared = Some((claim.clone(), *holder));
            }
            self.claims.stage(claim, Some(id));
        }
        shared
    }

    /// Writes all staged changes into the tables.
    fn settle(&mut self) {
        self.clusters.settle();
        self.nodes.settle();
        self.services.settle();
        self.tasks.settle();
        self.networks.settle();
        self.secrets.settle();
        self.configs.settle();
        self.addresses.settle();
        self.deny_lists.settle();
        self.volume_locations.settle();
        self.by_slot.settle();
        self.by_node.settle();
        self.by_address.settle();
        self.claims.settle();
    }

    /// Drops all staged changes.
    fn unstage(&mut self) {
        self.take_staged();
        self.by_slot.take_staged();
        self.by_node.take_staged();
        self.by_address.take_staged();
        self.claims.take_staged();
    }
}

/// A node's data-path address, if it has one.
fn address_of(object: &Stored) -> Option<IpAddr> {
    let Stored::Node(node) = object else { return None };
    node.data_path_addr.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// A task's keys in the indexes.
#[derive(Clone, Copy)]
struct TaskKeys {
    by_slot: (Id, u64, Id),
    by_node: (Id, Id, Id),
}

fn task_keys(id: &Id, task: &Task) -> TaskKeys {
    let service = Id::of(&task.service_id);
    TaskKeys { by_slot: (service, task.slot, *id), by_node: (Id::of(&task.node_id), service, *id) }
}
