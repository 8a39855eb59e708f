//! The members of a network, as `docker network inspect --verbose` shows it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::{Attachment, Network, Node, Service, Task, TaskState, single_ports, template};

/// Those who may be on a network.
#[derive(Clone, Debug)]
pub struct Everybody {
    services: Vec<Service>,
    tasks: Vec<Task>,
    /// By their ids.
    nodes: BTreeMap<String, Node>,
}

impl Everybody {
    /// The cluster, as the managers have it.
    #[must_use]
    pub fn new(services: Vec<Service>, tasks: Vec<Task>, nodes: Vec<Node>) -> Self {
        let nodes = nodes.into_iter().map(|node| (node.id.clone(), node)).collect();
        Self { services, tasks, nodes }
    }

    /// The endpoints that a network has now, each with its task.
    fn endpoints<'a>(
        &'a self,
        network: &'a Network,
    ) -> impl Iterator<Item = (&'a Task, &'a Attachment)> {
        let running = self.tasks.iter().filter(|task| task.state() == TaskState::Running);
        running.filter_map(|task| Some((task, task.attachment(&network.id)?)))
    }

    /// By name, as libnetwork's `ServiceInfo` has them. What Docker numbers per node (an index of
    /// IPVS, an endpoint's id) is the number in the data plane's tables, the same on every node.
    #[must_use]
    pub fn services_on(&self, network: &Network) -> Value {
        let mut tasks: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for (task, endpoint) in self.endpoints(network) {
            tasks.entry(&task.service_id).or_default().push(self.task(task, endpoint));
        }
        let mut of = |service: &Service| {
            let own = service.virtual_ips.iter().find(|it| it.network_id == network.id);
            let tasks = tasks.remove(service.id.as_str());
            if tasks.is_none() && own.is_none() {
                return None;
            }
            let ports = single_ports(&service.ports);
            let ports = ports.filter(|port| network.is_ingress() && !port.is_host());
            let port = |target, published| format!("Target: {target}, Publish: {published}");
            let ports = ports.map(|it| port(it.target_port, it.published_port));
            let document = json!({
                "VIP": own.map(|own| bare(&own.address)).unwrap_or_default(),
                "Ports": ports.collect::<Vec<_>>(),
                "LocalLBIndex": own.map_or(service.number, |own| own.number),
                "Tasks": tasks.unwrap_or_default(),
            });
            Some((service.name().to_owned(), document))
        };
        Value::Object(self.services.iter().filter_map(&mut of).collect())
    }

    fn task(&self, task: &Task, endpoint: &Attachment) -> Value {
        let node = self.nodes.get(&task.node_id);
        json!({
            "Name": template::task_name(task),
            "EndpointID": endpoint.backend.to_string(),
            "EndpointIP": bare(&endpoint.address),
            "Info": { "Host IP": node.map(|node| node.data_path_addr.as_str()).unwrap_or_default() },
        })
    }

    /// The nodes that have a task on it.
    #[must_use]
    pub fn peers_of(&self, network: &Network) -> Value {
        let ids: BTreeSet<&String> =
            self.endpoints(network).map(|(task, _)| &task.node_id).collect();
        let nodes = ids.into_iter().filter_map(|id| self.nodes.get(id));
        nodes.map(|node| json!({ "Name": node.hostname(), "IP": node.data_path_addr })).collect()
    }
}

/// An address without its prefix length.
fn bare(address: &str) -> &str {
    address.split('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::{NetworkSpec, NodeDescription, PortConfig, ServiceSpec, TaskStatus, VirtualIp};

    use super::*;

    fn everybody() -> Everybody {
        let service = |name: &str, number| {
            let spec = ServiceSpec { name: name.into(), ..ServiceSpec::default() };
            Service { id: name.into(), spec: Some(spec), number, ..Service::default() }
        };
        let task = |service: &str, state: TaskState, network: &str, last: u32| Task {
            id: format!("t{last}"),
            service_id: service.into(),
            service_name: service.into(),
            slot: 1,
            node_id: "n1".into(),
            status: Some(TaskStatus { state: state.into(), ..TaskStatus::default() }),
            attachments: vec![Attachment {
                network_id: network.into(),
                address: format!("10.1.0.{last}/24"),
                backend: last,
                ..Attachment::default()
            }],
            ..Task::default()
        };
        let node = |id: &str| Node {
            id: id.into(),
            description: Some(NodeDescription { hostname: id.into(), ..<_>::default() }),
            data_path_addr: format!("192.0.2.{}", &id[1..]),
            ..Node::default()
        };
        let own = VirtualIp { network_id: "back".into(), address: "10.1.0.2/24".into(), number: 9 };
        let port = PortConfig { target_port: 80, published_port: 8080, ..PortConfig::default() };
        Everybody::new(
            vec![
                Service { virtual_ips: vec![own], ..service("db", 0) },
                Service { ports: vec![port], ..service("web", 4) },
            ],
            vec![
                task("db", TaskState::Running, "back", 3),
                task("db", TaskState::Failed, "back", 4),
                task("web", TaskState::Running, "mesh", 5),
            ],
            vec![node("n1"), node("n2")],
        )
    }

    fn network(id: &str, ingress: bool) -> Network {
        let spec = NetworkSpec { name: id.into(), ingress, ..NetworkSpec::default() };
        Network { id: id.into(), spec: Some(spec), ..Network::default() }
    }

    #[test]
    fn a_network_shows_its_services_tasks_and_nodes_in_dockers_shape() {
        let everybody = everybody();
        let back = network("back", false);
        let task = json!({
            "Name": "db.1.t3",
            "EndpointID": "3",
            "EndpointIP": "10.1.0.3",
            "Info": { "Host IP": "192.0.2.1" },
        });
        let db = json!({ "VIP": "10.1.0.2", "Ports": [], "LocalLBIndex": 9, "Tasks": [task] });
        assert_eq!(everybody.services_on(&back), json!({ "db": db }));
        assert_eq!(everybody.peers_of(&back), json!([{ "Name": "n1", "IP": "192.0.2.1" }]));
    }

    #[test]
    fn the_ingress_network_shows_published_ports() {
        let services = everybody().services_on(&network("mesh", true));
        assert_eq!(services["web"]["Ports"], json!(["Target: 80, Publish: 8080"]));
        assert_eq!((&services["web"]["LocalLBIndex"], services.get("db")), (&json!(4), None));
    }
}
