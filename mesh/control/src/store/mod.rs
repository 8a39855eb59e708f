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
mod staging;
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

pub use apply::Conflict;
pub use claims::Claim;
pub(crate) use claims::address;
pub use stored::{Stored, Written};
use table::Table;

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

fn with_id_prefix<'a, V: Clone>(
    table: &'a Table<Id, V>,
    prefix: &'a str,
) -> impl Iterator<Item = &'a V> {
    let from_there = table.range(Id::of(prefix), Id::NONE);
    from_there.take_while(move |(id, _)| id.starts_with(prefix)).map(|(_, object)| object)
}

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

    /// The tasks whose id begins with this text.
    pub fn tasks_with_id_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        with_id_prefix(&self.tasks, prefix)
    }

    /// The services whose id begins with this text.
    pub fn services_with_id_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        with_id_prefix(&self.services, prefix)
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
}
