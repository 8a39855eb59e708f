//! An agent that has applied everything it was sent knows its tasks and the routes exactly as the
//! store has them. What it should know is computed here from the store alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::time::Timestamp;
use shoal_api::{BackendNames, BackendState, Node, NodeState, RouteBackend, Task, TaskState};
use shoal_control::Store;

use crate::agent::Agent;
use crate::oracle;

/// * `agents` - those that have applied everything.
pub fn check(store: &Store, agents: &[&Agent], now: Timestamp) {
    let expected = backends(store, now);
    let expected_services = ports_of_services(store);
    for agent in agents {
        assert_eq!(agent.routes.backends, expected, "backends at {}", agent.node);
        let nodes: BTreeSet<_> =
            agent.routes.nodes.values().map(|n| (&n.node_id, n.number)).collect();
        let known: BTreeSet<_> = store.nodes().map(|n| (&n.id, n.number)).collect();
        assert_eq!(nodes, known, "nodes at {}", agent.node);
        let services = agent.routes.services.values();
        let services: BTreeMap<_, _> =
            services.map(|service| (service.number, service.ports.clone())).collect();
        assert_eq!(services, expected_services, "services at {}", agent.node);
        check_networks(store, agent);
        check_tasks(store, agent);
        check_secrets(store, agent);
    }
}

/// The overlay networks, and the services' virtual IPs on them.
fn check_networks(store: &Store, agent: &Agent) {
    let networks =
        agent.routes.networks.values().map(|network| (network.vni, network.name.as_str()));
    let known = store.networks().filter(|network| network.vni != 0);
    let known: BTreeMap<_, _> = known.map(|network| (network.vni, network.name())).collect();
    assert_eq!(networks.collect::<BTreeMap<_, _>>(), known, "networks at {}", agent.node);
    let addresses = agent.routes.virtual_ips.values().map(|it| (it.number, it.address.as_str()));
    let known = store.services().flat_map(|service| &service.virtual_ips);
    let known = known.map(|it| (it.number, it.address.split('/').next().unwrap_or_default()));
    assert_eq!(
        addresses.collect::<BTreeMap<_, _>>(),
        known.collect::<BTreeMap<_, _>>(),
        "services' addresses at {}",
        agent.node
    );
}

fn check_tasks(store: &Store, agent: &Agent) {
    let assigned = |task: &&std::sync::Arc<Task>| task.state() >= TaskState::Assigned;
    let ids: BTreeSet<_> =
        store.tasks_of_node(&agent.node).filter(assigned).map(|task| task.id.clone()).collect();
    assert_eq!(agent.runs.keys().cloned().collect::<BTreeSet<_>>(), ids, "at {}", agent.node);
    for task in store.tasks_of_node(&agent.node).filter(assigned) {
        let told = &agent.runs[&task.id].task;
        assert_eq!(told.attachments, task.attachments);
        // A task that is to stop may still wait until the nodes have forgotten it.
        let drains = !oracle::is_wanted(task) && oracle::is_wanted(told);
        assert!(drains || told.desired_state == task.desired_state, "{}", task.name());
    }
}

/// An agent holds the secrets that its unfinished tasks refer to, and no others. A secret that was
/// removed while tasks of an older spec still need it may be there or not.
fn check_secrets(store: &Store, agent: &Agent) {
    let lives = TaskState::Assigned..=TaskState::Running;
    let tasks = store.tasks_of_node(&agent.node).filter(|task| lives.contains(&task.state()));
    let specs = tasks.filter_map(|task| task.spec.as_ref()?.container.as_ref());
    let needed: BTreeSet<_> = specs.flat_map(|spec| &spec.secrets).map(|it| &it.id).collect();
    assert!(agent.secrets.iter().all(|id| needed.contains(id)), "secrets at {}", agent.node);
    let mut there = needed.iter().filter(|id| store.secret(id).is_some());
    assert!(there.all(|id| agent.secrets.contains(*id)), "secrets at {}", agent.node);
}

fn ports_of_services(store: &Store) -> BTreeMap<u32, Vec<shoal_api::PortConfig>> {
    let published = store.services().filter(|service| !service.ports.is_empty());
    let frontends = |service: &shoal_api::Service| {
        service.ports.iter().filter(|port| !port.is_host()).copied().collect()
    };
    published.map(|service| (service.number, frontends(service))).collect()
}

/// Whether a task on a node that is down has routes all the same.
fn is_kept(task: &Task, node: &Node, now: Timestamp) -> bool {
    task.state() == TaskState::Running
        && oracle::is_wanted(task)
        && task.evicted.is_empty()
        && node.silent_since().is_some_and(|since| now < since + Duration::from_mins(5))
}

fn backends(store: &Store, now: Timestamp) -> BTreeMap<u32, RouteBackend> {
    let mut backends = BTreeMap::new();
    let there = TaskState::Assigned..=TaskState::Running;
    for task in store.tasks().filter(|task| there.contains(&task.state())) {
        // The node was removed, and its tasks are being given up.
        let Some(node) = store.node(&task.node_id) else { continue };
        let is_down = node.state() == NodeState::Down;
        if is_down && !is_kept(task, node, now) {
            continue;
        }
        let service = store.service(&task.service_id).expect("services outlive their tasks");
        let wanted = oracle::is_wanted(task) && !is_down;
        let starts = task.state() != TaskState::Running;
        let state = match wanted {
            _ if starts => BackendState::Starting,
            true => BackendState::Active,
            false => BackendState::Draining,
        };
        let keeps_place = is_down || (starts && task.by_update);
        for attachment in &task.attachments {
            let ingress = attachment.vni == 0;
            // A service without ports gets no packets on the ingress network.
            if ingress && (service.ports.is_empty() || (starts && !keeps_place)) {
                continue;
            }
            let own = service.virtual_ips.iter().find(|it| it.network_id == attachment.network_id);
            let host_ports = task.ports.iter().filter(|port| port.is_host() && ingress && !starts);
            let names = BackendNames {
                stack: task.stack().to_owned(),
                service: vec![service.name().to_owned()],
                task: shoal_api::template::task_name(task),
                ..BackendNames::default()
            };
            let (address, _) = attachment.address.split_once('/').expect("a prefix");
            let (address6, _) = attachment.address6.split_once('/').unwrap_or_default();
            let backend = RouteBackend {
                external_backend: task.external_backend().unwrap_or_default().to_owned(),
                canary: false,
                cold: 0,
                drained: false,
                gets_cookies: false,
                load_percent: 0,
                has_identity: !ingress && task.has_identity(),
                not_ready: false,
                number: attachment.backend,
                task_id: task.id.clone(),
                service: if ingress { service.number } else { own.map_or(0, |own| own.number) },
                node: node.number,
                address: address.into(),
                address6: address6.into(),
                mac: attachment.mac.clone(),
                state: state.into(),
                place: if oracle::is_global(service) { digest(&task.node_id) } else { task.slot },
                keeps_place,
                host_ports: host_ports.copied().collect(),
                vni: attachment.vni,
                names: (!ingress).then_some(names),
            };
            backends.insert(backend.number, backend);
        }
    }
    backends
}

/// FNV-1a. The tasks of a global service on one node share this number.
fn digest(text: &str) -> u64 {
    let mut digest = 0xcbf2_9ce4_8422_2325_u64;
    for byte in text.bytes() {
        digest = (digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    digest
}
