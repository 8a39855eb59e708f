//! Names for the numbers, MAC addresses and addresses in a node's tables, for users who trace
//! packets.
//!
//! The names come from the node's assignments, so workers know them even without a manager. Nodes
//! are named by their ids, because assignments have no other name for them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use shoal_api::balancing::{DEFAULT_WEIGHT, SLOW_START_STEPS, weight_of};
use shoal_api::{
    Affinity, EndpointSpec, Protocol, RouteBackend, RouteNode, RouteService, single_ports,
};
use shoal_datapath::abi::{Mac, wireguard_node};
use shoal_datapath::hash;

use crate::keys::{address_bytes, frontend_key, parse_mac};

/// A task on one of its networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Task {
    /// `web.2`, or `web.NODE` for a global service.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Id of its node.
    pub node_id: String,
    /// Its service's name.
    pub service: String,
    /// The service's number on the ingress network. 0 on other networks.
    pub service_number: u16,
    /// What sets its share of the ring apart, such as `canary`.
    pub traits: Vec<String>,
}

#[derive(Clone, Debug)]
struct Service {
    name: String,
    by_client_address: bool,
    /// Keys of the frontends that use its ring.
    frontends: Vec<u32>,
    options: BTreeMap<String, String>,
}

/// Names by number, MAC address and address.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    services: BTreeMap<u16, Service>,
    tasks: BTreeMap<u32, Task>,
    numbers: BTreeMap<Mac, u32>,
    nodes: BTreeMap<u16, String>,
    addresses: BTreeMap<IpAddr, u16>,
    /// Number of slots in each service's ring.
    rings: BTreeMap<u32, usize>,
}

impl Directory {
    pub(crate) fn new(
        nodes: &BTreeMap<u32, RouteNode>,
        services: &BTreeMap<u32, RouteService>,
        backends: &BTreeMap<u32, RouteBackend>,
        rings: BTreeMap<u32, usize>,
    ) -> Self {
        let mut directory = Self { rings, ..Self::default() };
        for (number, node) in numbered(nodes) {
            directory.nodes.insert(number, node.node_id.clone());
            if let Ok(address) = node.data_path_addr.parse() {
                directory.addresses.insert(address, number);
            }
        }
        for (number, service) in numbered(services) {
            let ports = single_ports(&service.ports)
                .chain(single_ports(&service.bound_ports))
                .filter(|port| !port.is_host());
            let key = |port: u32| u16::try_from(port).ok();
            let frontends = ports
                .filter_map(|port| Some(frontend_key(port.protocol(), key(port.published_port)?)));
            let service = Service {
                name: service.name.clone(),
                by_client_address: service.affinity() == Affinity::ClientIp,
                frontends: frontends.collect(),
                options: options(service),
            };
            directory.services.insert(number, service);
        }
        for (&number, backend) in backends {
            let node_id = u16::try_from(backend.node).ok().and_then(|node| directory.node(node));
            let node_id = node_id.unwrap_or_default().to_owned();
            let task = task(backend, services.get(&backend.service), node_id);
            let traits = traits(backend, nodes.get(&backend.node));
            directory.tasks.insert(number, Task { traits, ..task });
            if let Some(mac) = parse_mac(&backend.mac) {
                directory.numbers.insert(mac, number);
            }
        }
        directory
    }

    /// The task with this backend number.
    #[must_use]
    pub fn task(&self, backend: u32) -> Option<&Task> {
        self.tasks.get(&backend)
    }

    /// The task with this MAC address.
    #[must_use]
    pub fn task_at(&self, mac: Mac) -> Option<&Task> {
        self.task(*self.numbers.get(&mac)?)
    }

    /// The task with this id, on any of its networks.
    #[must_use]
    pub fn task_of(&self, id: &str) -> Option<&Task> {
        self.tasks.values().find(|task| task.id == id)
    }

    /// Id of the node with this number.
    #[must_use]
    pub fn node(&self, number: u16) -> Option<&str> {
        self.nodes.get(&number).map(String::as_str)
    }

    /// Id of the node with this data-path address, or this address inside WireGuard.
    #[must_use]
    pub fn node_at(&self, address: IpAddr) -> Option<&str> {
        if let Some(number) = self.addresses.get(&address) {
            return self.node(*number);
        }
        if let IpAddr::V4(address) = address
            && let Some(node) = wireguard_node(address.into()).and_then(|it| self.node(it))
        {
            return Some(node);
        }
        // Of an IPv6 address, a trace has only the last four bytes.
        let end = address_bytes(address);
        let mut alike = self.addresses.iter().filter(|(node, _)| {
            node.is_ipv6() && address.is_ipv4() && address_bytes(**node)[12..] == end[12..]
        });
        self.node(*alike.next().filter(|_| alike.next().is_none())?.1)
    }

    /// Name of the service with this number.
    #[must_use]
    pub fn service(&self, number: u16) -> Option<&str> {
        self.services.get(&number).map(|service| service.name.as_str())
    }

    /// The load-balancing options of the service with this number, by the names of their flags.
    #[must_use]
    pub fn options(&self, number: u16) -> BTreeMap<String, String> {
        self.services.get(&number).map(|service| service.options.clone()).unwrap_or_default()
    }

    /// Numbers and names of the services that publish ports. Managers do not send others.
    pub fn services(&self) -> impl Iterator<Item = (u16, &str)> {
        self.services.iter().map(|(number, service)| (*number, service.name.as_str()))
    }

    /// The slot of a service's ring that a client gets. `None` if the frontend has no ring.
    ///
    /// * `port` - the published port.
    #[must_use]
    pub fn slot(
        &self,
        service: u16,
        (protocol, port): (Protocol, u16),
        client: SocketAddr,
    ) -> Option<usize> {
        let known = self.services.get(&service)?;
        if !known.frontends.contains(&frontend_key(protocol, port)) {
            return None;
        }
        let port = if known.by_client_address { 0 } else { client.port() };
        let hash = hash::hash(&address_bytes(client.ip()), port, service);
        Some(hash::slot(hash, *self.rings.get(&service.into())?))
    }
}

/// The items whose number fits in a table.
fn numbered<T>(items: &BTreeMap<u32, T>) -> impl Iterator<Item = (u16, &T)> {
    items.iter().filter_map(|(number, item)| Some((u16::try_from(*number).ok()?, item)))
}

fn options(service: &RouteService) -> BTreeMap<String, String> {
    let endpoint = EndpointSpec {
        affinity: service.affinity,
        allow_from: service.allow_from.clone(),
        deny_from: service.deny_from.clone(),
        rate_limit: service.rate_limit,
        client_rate_limit: service.client_rate_limit,
        ..EndpointSpec::default()
    };
    service.balancing.clone().unwrap_or_default().options(&endpoint)
}

fn traits(backend: &RouteBackend, node: Option<&RouteNode>) -> Vec<String> {
    let weight = node.map(|node| weight_of(&node.labels)).filter(|it| *it != DEFAULT_WEIGHT);
    let warmth = (backend.cold != 0).then(|| SLOW_START_STEPS.saturating_sub(backend.cold));
    let traits = [
        backend.canary.then(|| "canary".to_owned()),
        warmth.map(|steps| format!("slow start {steps}/{SLOW_START_STEPS}")),
        weight.map(|weight| format!("weight {weight}")),
    ];
    traits.into_iter().flatten().collect()
}

fn task(backend: &RouteBackend, service: Option<&RouteService>, node_id: String) -> Task {
    let id = backend.task_id.clone();
    if backend.vni != 0 {
        // On an overlay network, the task's name ends in its id.
        let name = backend.names.as_ref().map_or("", |names| names.task.as_str());
        let name = name.strip_suffix(&format!(".{id}")).unwrap_or(name).to_owned();
        let service = name.rsplit_once('.').map_or("", |(service, _)| service).to_owned();
        let name = if backend.external_backend.is_empty() {
            name
        } else {
            format!("{service}.{}", backend.external_backend)
        };
        return Task { name, id, node_id, service, ..Task::default() };
    }
    let Some(service) = service else { return Task { id, node_id, ..Task::default() } };
    // After scaling down, a slot's number may be above the number of places.
    let place = match service.places {
        _ if !backend.external_backend.is_empty() => backend.external_backend.clone(),
        0 => node_id.clone(),
        _ => backend.place.to_string(),
    };
    Task {
        name: format!("{}.{place}", service.name),
        id,
        node_id,
        service: service.name.clone(),
        service_number: u16::try_from(service.number).unwrap_or_default(),
        traits: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{BackendNames, PortConfig};

    use super::*;

    fn backend(number: u32, service: u32, place: u64) -> (u32, RouteBackend) {
        let backend = RouteBackend {
            number,
            service,
            place,
            node: 1,
            task_id: format!("t{number}"),
            mac: format!("02:42:0a:00:00:{number:02x}"),
            ..RouteBackend::default()
        };
        (number, backend)
    }

    #[test]
    fn a_task_is_found_by_number_and_mac_under_the_name_that_its_users_know() {
        let address = "10.0.0.1".to_owned();
        let node = RouteNode {
            number: 1,
            node_id: "n1".into(),
            data_path_addr: address,
            ..Default::default()
        };
        let service = |number, name: &str, places| {
            let port = PortConfig { published_port: 8080, ..PortConfig::default() };
            let name = name.to_owned();
            (number, RouteService { number, name, places, ports: vec![port], ..<_>::default() })
        };
        let (number, mut inner) = backend(9, 70, 0);
        inner.vni = 4096;
        inner.names = Some(BackendNames { task: "db.4.t9".into(), ..BackendNames::default() });
        let directory = Directory::new(
            &[(1, node)].into(),
            &[service(5, "web", 3), service(6, "probe", 0)].into(),
            &[backend(7, 5, 2), backend(8, 6, 77), (number, inner)].into(),
            [(5, 4_021)].into(),
        );
        let names = [7, 8, 9].map(|number| directory.task(number).unwrap().name.as_str());
        assert_eq!(names, ["web.2", "probe.n1", "db.4"]);
        let found = directory.task_at([2, 0x42, 10, 0, 0, 7]).unwrap();
        assert_eq!((found.id.as_str(), found.service_number), ("t7", 5));
        assert_eq!(directory.task(9).unwrap().service, "db");
        assert_eq!(directory.node_at([10, 0, 0, 1].into()), Some("n1"));
        let slot =
            |port| directory.slot(5, (Protocol::Tcp, port), "10.0.0.100:4000".parse().unwrap());
        assert!(slot(8080).is_some());
        assert_eq!(slot(8081), None);
        assert_eq!(directory.services().collect::<Vec<_>>(), [(5, "web"), (6, "probe")]);
    }
}
