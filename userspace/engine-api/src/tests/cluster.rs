//! A small cluster for the tests: one manager, one worker, a service with a task, a network, a
//! secret and a config.

use shoal_api::{
    Attachment, Cluster, ClusterSpec, Config, ContainerSpec, EndpointSpec, FileSpec, FindResponse,
    GetClusterResponse, GetConfigResponse, InfoResponse, JoinTokens, ListConfigsResponse,
    ListImagesResponse, ListNetworksResponse, ListNodesResponse, ListOwnTasksResponse,
    ListSecretsResponse, ListServicesResponse, ListTasksResponse, LocalState, ManagerStatus, Meta,
    Network, NetworkSpec, Node, NodeCertificate, NodeDescription, NodeRole, NodeSpec, NodeState,
    NodeStatus, Object, PortConfig, RootCa, Secret, Service, ServiceSpec, ServiceStatus, SigningCa,
    Task, TaskSpec, TaskState, TaskStatus, VirtualIp,
};

use super::fake::Fake;

/// A root made once for these tests.
pub const ROOT: &str = include_str!("root.pem");

/// Version 7, made one second after the epoch and changed one later.
pub fn meta() -> Option<Meta> {
    Some(Meta { version: 7, created_at_ns: 1_000_000_000, updated_at_ns: 2_000_000_000 })
}

pub fn node(id: &str, name: &str, manages: bool) -> Node {
    let role = if manages { NodeRole::Manager } else { NodeRole::Worker };
    Node {
        id: id.into(),
        meta: meta(),
        spec: Some(NodeSpec { role: role.into(), ..NodeSpec::default() }),
        description: Some(NodeDescription {
            hostname: name.into(),
            os: "linux".into(),
            arch: "x86_64".into(),
            version: "0.1.0".into(),
            nano_cpus: 2_000_000_000,
            memory_bytes: 1 << 30,
            ..NodeDescription::default()
        }),
        status: Some(NodeStatus {
            state: NodeState::Ready.into(),
            addr: "10.0.0.1".into(),
            ..NodeStatus::default()
        }),
        manager: manages.then(|| ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() }),
        certificate: Some(NodeCertificate {
            issuer_digest: "aa".into(),
            ..NodeCertificate::default()
        }),
        ..Node::default()
    }
}

fn task_spec() -> TaskSpec {
    let container = ContainerSpec { image: "nginx:1".into(), ..ContainerSpec::default() };
    TaskSpec { container: Some(container), ..TaskSpec::default() }
}

pub fn service() -> Service {
    let port =
        |published_port| PortConfig { target_port: 80, published_port, ..PortConfig::default() };
    Service {
        id: "svc1".into(),
        meta: meta(),
        spec: Some(ServiceSpec {
            name: "web".into(),
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            task: Some(task_spec().into()),
            replicas: 2,
            endpoint: Some(EndpointSpec { ports: vec![port(0)], ..EndpointSpec::default() }),
            ..ServiceSpec::default()
        }),
        spec_version: 3,
        ports: vec![port(30_000)],
        virtual_ips: vec![VirtualIp {
            network_id: "net1".into(),
            address: "10.0.1.2/24".into(),
            number: 1,
        }],
        ..Service::default()
    }
}

pub fn task() -> Task {
    Task {
        id: "task1".into(),
        meta: meta(),
        spec: Some(task_spec().into()),
        service_id: "svc1".into(),
        service_name: "web".into(),
        slot: 1,
        node_id: "node1".into(),
        status: Some(TaskStatus {
            state: TaskState::Running.into(),
            timestamp_ns: 3_000_000_000,
            message: "started".into(),
            container_id: "c1".into(),
            pid: 42,
            ..TaskStatus::default()
        }),
        desired_state: TaskState::Running.into(),
        attachments: vec![Attachment {
            network_id: "net1".into(),
            address: "10.0.1.3/24".into(),
            ..Attachment::default()
        }],
        spec_version: 3,
        ..Task::default()
    }
}

pub fn network() -> Network {
    Network {
        id: "net1".into(),
        meta: meta(),
        spec: Some(NetworkSpec { name: "back".into(), ..NetworkSpec::default() }),
        subnet: "10.0.1.0/24".into(),
        gateway: "10.0.1.1/24".into(),
        vni: 4_097,
        ..Network::default()
    }
}

fn file(name: &str, data: &[u8]) -> Option<FileSpec> {
    Some(FileSpec { name: name.into(), data: data.to_vec().into(), ..FileSpec::default() })
}

/// A daemon that manages it.
pub fn manager() -> Fake {
    let info = InfoResponse {
        state: LocalState::Active.into(),
        role: NodeRole::Manager.into(),
        node_id: "node1".into(),
        cluster_id: "cluster1".into(),
        addr: "10.0.0.1:2377".into(),
        version: "0.1.0".into(),
        name: "n1".into(),
        runtime: "native".into(),
        ..InfoResponse::default()
    };
    let root = RootCa {
        signing: Some(SigningCa { cert_pem: ROOT.into(), ..SigningCa::default() }),
        digest: "aa".into(),
        tokens: Some(JoinTokens { worker: "SWMTKN-w".into(), manager: "SWMTKN-m".into() }),
        ..RootCa::default()
    };
    let cluster = Cluster {
        id: "cluster1".into(),
        meta: meta(),
        spec: Some(ClusterSpec { name: "default".into(), ..ClusterSpec::default() }),
        root_ca: Some(root),
        ..Cluster::default()
    };
    let status = ServiceStatus {
        backends: None,
        crash_loop_at_ns: 0,
        service_id: "svc1".into(),
        running_tasks: 1,
        desired_tasks: 2,
        completed_tasks: 0,
    };
    let nodes = vec![node("node1", "n1", true), node("work2", "n2", false)];
    let secret = Secret { id: "sec1".into(), meta: meta(), spec: file("password", b"") };
    let config = |data: &[u8]| Config { id: "cfg1".into(), meta: meta(), spec: file("motd", data) };
    // Whoever finds takes what fits.
    let mut objects: Vec<Object> = nodes.iter().cloned().map(Object::from).collect();
    objects.extend([service().into(), task().into(), network().into()]);
    objects.extend([secret.clone().into(), config(b"").into()]);
    let fake = Fake::default();
    fake.answers("Local/Info", info)
        .answers("Images/List", ListImagesResponse::default())
        .answers("Control/GetCluster", GetClusterResponse { cluster: Some(cluster) })
        .answers(
            "Control/ListNodes",
            ListNodesResponse {
                nodes: nodes.clone(),
                leader_id: "node1".into(),
                reachable: vec!["node1".into()],
            },
        )
        .answers(
            "Control/ListServices",
            ListServicesResponse { services: vec![service()], statuses: vec![status] },
        )
        .answers("Control/Find", FindResponse { objects })
        .answers("Control/ListTasks", ListTasksResponse { tasks: vec![task()] })
        .answers(
            "Local/ListOwnTasks",
            ListOwnTasksResponse { tasks: vec![task()], ..Default::default() },
        )
        .answers("Control/ListNetworks", ListNetworksResponse { networks: vec![network()] })
        .answers("Control/ListSecrets", ListSecretsResponse { secrets: vec![secret] })
        .answers("Control/ListConfigs", ListConfigsResponse { configs: vec![config(b"")] })
        .answers("Control/GetConfig", GetConfigResponse { config: Some(config(b"hello")) });
    fake
}
