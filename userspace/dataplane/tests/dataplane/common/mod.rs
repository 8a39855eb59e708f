//! Hosts for tests: network namespaces without names, which are gone when the last descriptor is
//! closed, and a pin directory each, which is unloaded when the host is dropped.

pub mod bpf;
pub mod cluster;

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::{Duration, Instant};

use aya::maps::{Array, Map, MapData};
use aya::programs::{SchedClassifier, TcAttachType};
use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, BackendState, PortConfig, Protocol,
    RouteBackend, RouteNode, RouteService, assignment_change::Item,
};
use shoal_dataplane::{Dataplane, Options, unload};
use shoal_routing::{Plan, State, TaskLink};
use shoal_tests::lab::netns::Netns;
use shoal_tests::lab::switch::{Nic, Switch};
use tempfile::TempDir;

/// Port that every test publishes.
pub const PORT: u16 = 8080;
/// Port that tasks listen on.
pub const TASK_PORT: u16 = 80;
/// The published service's number.
pub const SERVICE: u16 = 5;

/// Asynchronous work inside a namespace.
pub trait BlockOn {
    /// Runs it on a runtime of one thread.
    fn block_on<T: Send, F: Future<Output = T>>(&self, work: impl FnOnce() -> F + Send) -> T;
}

impl BlockOn for Netns {
    fn block_on<T: Send, F: Future<Output = T>>(&self, work: impl FnOnce() -> F + Send) -> T {
        self.run(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(work())
        })
    }
}

/// A switch in a namespace of its own.
pub fn switch() -> Switch {
    Switch::create(Netns::anonymous(), "br0").unwrap()
}

/// Plugs a host into port `p<N>`, where `N` ends its address. It leaves no checksum to its NIC:
/// what XDP sees must be what a wire would carry.
pub fn plug_in(switch: &Switch, interface: &str, host: &Netns, address: Ipv4Addr) {
    let nic = Nic { interface, address, tx_offload: false, xdp_tx: true };
    switch.plug(&format!("p{}", address.octets()[3]), host, nic).unwrap();
}

/// A host with a pin directory.
pub struct Host {
    pub ns: Netns,
    pub options: Options,
    dir: TempDir,
}

impl Host {
    /// Not plugged in yet.
    pub fn new(address: Ipv4Addr) -> Self {
        let dir = tempfile::Builder::new().prefix("shdp-").tempdir().unwrap();
        let options = Options::new(dir.path().join("bpf"), address.into());
        Self { ns: Netns::anonymous(), options, dir }
    }

    /// With an uplink that leads nowhere.
    pub fn alone() -> Self {
        let host = Self::new(Ipv4Addr::new(10, 88, 0, 1));
        host.plug_nowhere();
        host
    }

    /// Gives it that uplink.
    pub fn plug_nowhere(&self) {
        self.ns.sh("ip link add eth0 type veth peer name far; ip link set far up; \
             ip addr add 10.88.0.1/24 dev eth0; ip link set eth0 up");
    }

    pub fn pin_dir(&self) -> &Path {
        &self.options.pin_dir
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let options = self.options.clone();
        if let Err(error) = self.ns.block_on(|| async move { unload(&options).await }) {
            eprintln!("unload: {error}");
        }
        // Also when unloading failed half-way: the mount must not outlive the directory.
        let _ = nix::mount::umount2(self.pin_dir(), nix::mount::MntFlags::MNT_DETACH);
        let _ = self.dir.path();
    }
}

/// A task of the cluster: its number says everything else.
#[derive(Clone, Copy, Debug)]
pub struct Task {
    pub number: u8,
    pub node: u8,
    pub state: BackendState,
    /// What it has in common with the one that it replaces.
    pub place: u8,
    /// Port of its node for itself; 0 for none.
    pub host_port: u16,
}

/// How many replicas the managers would say that the service has; 0 where places have other
/// numbers, as a global service's do.
fn replicas(tasks: &[Task]) -> u64 {
    let last = tasks.iter().map(|task| usize::from(task.place)).max().unwrap_or_default();
    if last <= 2 * tasks.len() { last as u64 } else { 0 }
}

/// An active one.
pub fn task(number: u8, node: u8) -> Task {
    Task { number, node, state: BackendState::Active, place: number, host_port: 0 }
}

impl Task {
    pub fn link(&self) -> TaskLink {
        TaskLink {
            routes_by_source: false,
            published: Vec::new(),
            task_id: format!("task{}", self.number),
            interface: 0,
            vni: 0,
            address: IpAddr::from([10, 0, 0, self.number]),
            prefix: 24,
            gateway: IpAddr::from([10, 0, 0, 1]),
            mac: [2, 0x42, 10, 0, 0, self.number],
            backend: self.number.into(),
            address6: Some(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0x0a00, self.number.into())),
            mtu: None,
            egress: true,
        }
    }

    fn item(&self) -> Item {
        Item::Backend(RouteBackend {
            number: self.number.into(),
            task_id: self.link().task_id,
            service: SERVICE.into(),
            node: self.node.into(),
            address: self.link().address.to_string(),
            address6: self.link().address6.map(|address| address.to_string()).unwrap_or_default(),
            mac: format!("02:42:0a:00:00:{:02x}", self.number),
            state: self.state.into(),
            place: self.place.into(),
            host_ports: Some(self.host_port)
                .filter(|port| *port != 0)
                .map(host_port)
                .into_iter()
                .collect(),
            ..RouteBackend::default()
        })
    }
}

fn host_port(published: u16) -> PortConfig {
    PortConfig {
        target_port: TASK_PORT.into(),
        published_port: published.into(),
        publish_mode: shoal_api::PublishMode::Host.into(),
        ..PortConfig::default()
    }
}

/// The plan of node `own`, of nodes 1 to `nodes` at 10.88.0.N.
pub fn plan(own: u8, nodes: u8, tasks: &[Task]) -> Plan {
    next_plan(&mut State::default(), own, nodes, tasks)
}

/// The same, going on from what the state has planned before.
pub fn next_plan(state: &mut State, own: u8, nodes: u8, tasks: &[Task]) -> Plan {
    let mut items: Vec<Item> = (1..=nodes)
        .map(|number| {
            Item::Node(RouteNode {
                number: number.into(),
                node_id: format!("n{number}"),
                data_path_addr: format!("10.88.0.{number}"),
                ..Default::default()
            })
        })
        .collect();
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortConfig {
        protocol: protocol.into(),
        target_port: TASK_PORT.into(),
        published_port: PORT.into(),
        ..PortConfig::default()
    });
    items.push(Item::Service(RouteService {
        number: SERVICE.into(),
        service_id: "web-id".into(),
        name: "web".into(),
        ports: ports.to_vec(),
        places: replicas(tasks),
        ..RouteService::default()
    }));
    items.extend(tasks.iter().map(Task::item));
    let changes =
        items.into_iter().map(|item| AssignmentChange { remove: false, item: Some(item) });
    state
        .apply(&Assignments {
            r#type: AssignmentsType::Complete.into(),
            applies_to: 0,
            results_in: 1,
            changes: changes.collect(),
            more: false,
        })
        .unwrap();
    let plan = state.plan(&format!("n{own}"));
    assert_eq!(state.problems(), []);
    plan
}

/// Loads inside the host's namespace; for use within `block_on`.
pub async fn load(options: &Options) -> Dataplane {
    match Dataplane::load(options.clone()).await {
        Ok(dataplane) => dataplane,
        Err(error) => panic!("{error}"),
    }
}

/// Waits until a condition holds; fails with its last word after a few seconds.
pub async fn until<E: std::fmt::Debug>(mut condition: impl FnMut() -> Result<(), E>) {
    let deadline = Instant::now() + Duration::from_secs(5);
    while let Err(why) = condition() {
        assert!(Instant::now() < deadline, "did not come true: {why:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A pinned map.
pub fn pinned(pins: &Path, name: &str) -> Map {
    Map::from_map_data(MapData::from_pin(pins.join("maps").join(name)).unwrap()).unwrap()
}

/// A pinned array.
pub fn array<T: aya::Pod>(pins: &Path, name: &str) -> Array<MapData, T> {
    pinned(pins, name).try_into().unwrap()
}

/// A plan as the maps hold it: without the index.
pub fn held(plan: &Plan) -> Plan {
    Plan { index: 0, ..plan.clone() }
}

/// What is in a directory.
pub fn names(dir: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Ids of the programs on the ingress of an interface.
pub fn programs_on(interface: &str) -> Vec<u32> {
    let (_, programs) = SchedClassifier::query_tcx(
        &std::ffi::CString::new(interface).unwrap(),
        TcAttachType::Ingress,
    )
    .unwrap();
    programs.iter().map(aya::programs::ProgramInfo::id).collect()
}
