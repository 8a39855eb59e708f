//! The cost of many services to a node: time for a first plan, a full comparison, one task's move;
//! memory.
//!
//! Small by default: `SHOAL_SERVICES=10000` tells of as many, with ten tasks each, all published
//! and on a network.

use shoal_tests::needs_root;
use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::Instant;

use crate::common::{BlockOn as _, Host, load};
use aya::maps::{Array, IterableMap, MapData, MapInfo, MapType};
use shoal_api::{
    AssignmentChange, Assignments, AssignmentsType, PortConfig, RouteBackend, RouteNode,
    RouteService, RouteVirtualIp, assignment_change::Item,
};
use shoal_datapath::abi::{RING_SIZE, Ring};
use shoal_routing::{DataplaneDriver, State};

/// The network that all services are on.
const OVERLAY: u32 = 4_096;
/// Tasks of each service.
const TASKS: u32 = 10;
/// Nodes that they are spread over.
const NODES: u32 = 100;

fn backend(number: u32, service: u32, node: u32) -> Item {
    let address = Ipv4Addr::from_bits(0x0a00_0000 + 10 + number);
    let [_, b, c, d] = address.octets();
    Item::Backend(RouteBackend {
        number,
        task_id: format!("task{number}"),
        service,
        node,
        address: address.to_string(),
        mac: format!("02:42:0a:{b:02x}:{c:02x}:{d:02x}"),
        place: u64::from(number % TASKS) + 1,
        ..RouteBackend::default()
    })
}

fn assign(state: &mut State, r#type: AssignmentsType, index: u64, items: Vec<(bool, Item)>) {
    let changes =
        items.into_iter().map(|(remove, item)| AssignmentChange { remove, item: Some(item) });
    let assignments = Assignments {
        r#type: r#type.into(),
        applies_to: index - 1,
        results_in: index,
        changes: changes.collect(),
        more: false,
    };
    state.apply(&assignments).unwrap();
}

/// Memory that the kernel counts for a map, in bytes.
fn size(map: &MapData) -> u64 {
    let fd = map.fd().as_fd().as_raw_fd();
    let text = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("memlock:")).unwrap();
    line.trim().parse().unwrap()
}

/// The same for all pinned maps, without the rings, which are maps in a map.
fn size_of_all(pins: &Path) -> u64 {
    let maps = fs::read_dir(pins.join("maps")).unwrap();
    maps.map(|map| size(&MapData::from_pin(map.unwrap().path()).unwrap())).sum()
}

/// Memory of the machine that is free, in MiB.
fn free() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

#[test]
fn one_tasks_move_is_a_few_writes_however_many_services_there_are() {
    needs_root!();
    let services = std::env::var("SHOAL_SERVICES").map_or(210, |text| text.parse().unwrap());
    let nodes = (1..=NODES).map(|number| {
        Item::Node(RouteNode {
            number,
            node_id: format!("n{number}"),
            data_path_addr: format!("10.88.0.{number}"),
            ..Default::default()
        })
    });
    let published = (1..=services).map(|number| {
        let port = PortConfig {
            target_port: 80,
            published_port: 10_000 + number,
            ..PortConfig::default()
        };
        let (service_id, name) = (format!("s{number}"), format!("s{number}"));
        let ports = vec![port];
        let places = TASKS.into();
        Item::Service(RouteService { number, service_id, name, ports, places, ..<_>::default() })
    });
    // Each has a ring for its port and one for its address on the network; each task an endpoint
    // for both.
    let addresses = (1..=services).map(|number| {
        Item::VirtualIp(RouteVirtualIp {
            number: services + number,
            vni: OVERLAY,
            address: Ipv4Addr::from_bits(0x0b00_0000 + number).to_string(),
            places: TASKS.into(),
            ..RouteVirtualIp::default()
        })
    });
    let endpoints = 2 * services * TASKS;
    let tasks = (1..=endpoints).map(|number| {
        let ring = (number - 1) / TASKS + 1;
        let mut item = backend(number, ring, 2 + number % (NODES - 1));
        if let Item::Backend(backend) = &mut item
            && ring > services
        {
            backend.vni = OVERLAY;
        }
        item
    });
    let all = nodes.chain(published).chain(addresses).chain(tasks);
    let all = all.map(|item| (false, item)).collect();

    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut state = State::default();
        assign(&mut state, AssignmentsType::Complete, 1, all);
        let begin = Instant::now();
        let plan = state.plan("n1");
        assert_eq!(state.problems(), []);
        eprintln!("{services} services of {TASKS} tasks: planned in {:?}", begin.elapsed());
        let mut dataplane = load(&host.options).await;
        let (begin, before) = (Instant::now(), free());
        let steps = dataplane.apply(&plan).await.unwrap();
        let memory = before.saturating_sub(free());
        eprintln!("  first plan: {steps} steps in {:?}, {memory} MiB", begin.elapsed());
        let ring = Array::<MapData, Ring<RING_SIZE>>::create(1, 0).unwrap();
        let (ring, all) = (size(ring.map()), size_of_all(host.pin_dir()));
        // Were it more, the kernel would take twice as much.
        assert!(ring <= 32_768, "{ring} bytes");
        let rings = (plan.rings.len() as u64 * 32_768) >> 20;
        eprintln!("  rings: {rings} MiB, all other maps: {} MiB", all >> 20);
        let begin = Instant::now();
        assert_eq!(dataplane.resync().await.unwrap(), 0);
        eprintln!("  compared and right: {:?}", begin.elapsed());

        // A task is replaced on another node: out of the ring and in, and its old entry goes.
        let (old, new) = (backend(1, 1, 3), endpoints + 1);
        let moved = vec![(true, old), (false, backend(new, 1, 4))];
        assign(&mut state, AssignmentsType::Changes, 2, moved);
        let begin = Instant::now();
        let steps = dataplane.apply(&state.plan("n1")).await.unwrap();
        eprintln!("  one task's move: {steps} steps in {:?}", begin.elapsed());
        assert!(steps <= 4, "{steps} steps: a ring, a backend, the link to it, and one less");
        // By now there are several pages of backends, and `PEERS` has grown.
        drop(dataplane);
        assert_eq!(load(&host.options).await.apply(&state.plan("n1")).await.unwrap(), 0);
    });
}

#[test]
fn an_idle_node_has_little_but_its_flow_tables_and_128_kib_for_each_cpu() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async { drop(load(&host.options).await) });
    let (mut shared, mut per_cpu) = (0, 0);
    for pin in fs::read_dir(host.pin_dir().join("maps")).unwrap() {
        let pin = pin.unwrap().path();
        let info = MapInfo::from_pin(&pin).unwrap();
        match info.map_type().unwrap() {
            MapType::PerCpuArray => {
                per_cpu += info.value_size().next_multiple_of(8) * info.max_entries();
            }
            // They follow the host's memory.
            MapType::LruHash => {}
            _ if pin.ends_with("FLOW_SETS") || pin.ends_with("OPEN_FLOWS") => {}
            _ => shared += size(&MapData::from_pin(&pin).unwrap()),
        }
    }
    assert!(per_cpu <= 128 << 10 && shared <= 12 << 20, "{per_cpu} and {shared} bytes");
}
