//! The model's nodes and tasks, the events that change them, and each node's tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use shoal_api::assignment_change::Item;
use shoal_api::balancing::WEIGHT_LABEL;
use shoal_api::{
    Affinity, AssignmentChange, Assignments, AssignmentsType, BackendState, Balancing, PortConfig,
    RouteBackend, RouteNode, RouteService,
};
use shoal_datapath::abi::{self, ANY_WAY, ANYCAST, ARRIVED, Endpoint, Mac, SERVES};
use shoal_datapath::search::pins::Note;
use shoal_datapath::wire::protocol::UDP;
use shoal_datapath::wire::protocol::{Protocol, frontend_index};
use shoal_routing::plan::SEARCHED_FOR;
use shoal_routing::{LocalView, Plan, Reach, State};
use shoal_tests::testbed::host::Clients;
use shoal_tests::testbed::world::{NOW, World, bytes};

use super::Dice;

pub const PORT: u16 = 8080;
pub const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 50);
const SERVICE: u16 = 5;
const NODES_MAX: usize = 6;

pub fn address_of(node: u16) -> Ipv4Addr {
    Ipv4Addr::from(0x0a58_0000 + u32::from(node))
}

pub fn mac_of(task: u32) -> Mac {
    let [_, _, high, low] = task.to_be_bytes();
    [2, 0x42, 10, 0, high, low]
}

fn task_address(task: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x0a00_0000 + task)
}

pub struct Task {
    pub node: u16,
    place: u64,
    pub is_draining: bool,
    is_canary: bool,
}

/// A host. A reboot loses all of it.
pub struct Host {
    state: State,
    plan: Plan,
    pub world: World,
    pub clients: Clients,
    /// The nodes that it suspects.
    pub suspects: BTreeSet<u16>,
    /// The second at which it took the floating IP.
    held_since: Option<u32>,
}

pub struct Cluster {
    pub hosts: BTreeMap<u16, Host>,
    /// By backend number.
    pub tasks: BTreeMap<u32, Task>,
    /// Pairs of nodes that lose each other's packets, in both orders.
    pub cuts: BTreeSet<(u16, u16)>,
    /// The holder of the floating IP.
    pub holder: u16,
    pub is_sticky: bool,
    weights: BTreeMap<u16, u32>,
    prefers_node: bool,
    replicas: usize,
    last_task: u32,
    seconds: u32,
    searches: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Scale(usize),
    /// A task drains. With `true`, its replacement runs at once.
    Replace(u32, bool),
    /// Draining tasks end, and missing ones start.
    Settle,
    Canary,
    Weigh(u16, u32),
    ToggleLocality,
    Join,
    /// With `true`, the node then takes the floating IP.
    Reboot(u16, bool),
    MoveFloatingIp(u16),
    /// Two nodes lose each other.
    Cut(u16, u16),
    /// The first suspects the second for no reason.
    FalseAlarm(u16, u16),
    Heal,
    /// A node loses its pins, but not the notes of others' searches.
    LosePins(u16),
}

impl Event {
    pub fn draw(cluster: &Cluster, dice: &mut Dice) -> Self {
        let nodes = || cluster.hosts.keys().copied();
        let node = dice.pick(nodes()).expect("there are nodes");
        let other = dice.pick(nodes().filter(|it| *it != node)).expect("at least two");
        let task = dice.pick(cluster.active()).expect("a task runs");
        match dice.below(17) {
            0..=2 => Self::Scale(1 + dice.below(12)),
            3 => Self::Scale((2 * cluster.replicas).min(24)),
            4 | 5 => Self::Replace(task, dice.below(2) == 0),
            6 => Self::Settle,
            7 => Self::Canary,
            8 => Self::Weigh(node, [50, 100, 200][dice.below(3)]),
            9 if !cluster.is_sticky => Self::ToggleLocality,
            10 if cluster.hosts.len() < NODES_MAX => Self::Join,
            11 => Self::Reboot(node, dice.below(2) == 0),
            12 => Self::MoveFloatingIp(node),
            13 => Self::Cut(node, other),
            14 => Self::FalseAlarm(node, other),
            15 => Self::LosePins(node),
            _ => Self::Heal,
        }
    }
}

impl Host {
    fn new() -> Self {
        let (state, plan, world) = (State::default(), Plan::default(), World::empty());
        Self {
            state,
            plan,
            world,
            clients: Clients::new(),
            suspects: BTreeSet::new(),
            held_since: None,
        }
    }

    /// Writes a plan to the tables, as the data plane does.
    fn lower(&mut self, plan: Plan) {
        let world = &mut self.world;
        world.config = abi::Config { node: plan.node, ..World::new().config };
        world.config.address = bytes(address_of(plan.node));
        world.addresses = vec![address_of(plan.node).into()];
        let frontend = |it| Some(((it, PORT), *plan.frontends.get(&frontend_index(it, PORT))?));
        world.frontends = [Protocol::Tcp, Protocol::Udp].into_iter().filter_map(frontend).collect();
        let node = |(number, address): (&u16, &_)| {
            let (number, address) = (*number, *address);
            (number, abi::Node { address, number, flags: ANY_WAY, ..abi::Node::default() })
        };
        world.nodes = plan.nodes.iter().map(node).collect();
        world.node_numbers = plan.nodes.iter().map(|(it, at)| (*at, (*it).into())).collect();
        world.backends.clone_from(&plan.backends);
        let endpoint = |(number, backend): (&u32, &abi::Backend)| {
            let endpoint = Endpoint { address: backend.address, ifindex: 1, ..Endpoint::default() };
            (backend.mac, endpoint.with_backend(*number))
        };
        let local = plan.backends.iter().filter(|(_, backend)| backend.node == plan.node);
        world.endpoints = local.map(endpoint).collect();
        for (key, ring) in
            plan.rings.iter().filter(|(key, it)| self.plan.rings.get(key) != Some(it))
        {
            let rings =
                if *key == u32::from(SERVICE) { &mut world.rings } else { &mut world.local_rings };
            rings.insert(SERVICE, ring[..].into());
            world.searches.marked.retain(|(ring, _)| ring != key);
        }
        self.plan = plan;
    }
}

impl Cluster {
    pub fn new(dice: &mut Dice, searches: bool) -> Self {
        let mut cluster = Self {
            hosts: (1..).take(2 + dice.below(3)).map(|number| (number, Host::new())).collect(),
            tasks: BTreeMap::new(),
            cuts: BTreeSet::new(),
            holder: 1,
            is_sticky: dice.below(4) == 0,
            weights: BTreeMap::new(),
            prefers_node: false,
            replicas: 0,
            last_task: 1,
            seconds: 0,
            searches,
        };
        cluster.apply(Event::Scale(1 + dice.below(4)), dice);
        cluster
    }

    fn active(&self) -> impl Iterator<Item = u32> {
        let active = self.tasks.iter().filter(|(_, task)| !task.is_draining && !task.is_canary);
        active.map(|(number, _)| *number)
    }

    /// Whether all places have a task, and no node suspects another.
    pub fn is_steady(&self) -> bool {
        self.active().count() == self.replicas
            && self.hosts.values().all(|it| it.suspects.is_empty())
    }

    fn start(&mut self, place: u64, is_canary: bool, dice: &mut Dice) {
        let node = dice.pick(self.hosts.keys().copied()).expect("there are nodes");
        self.last_task += 1;
        self.tasks.insert(self.last_task, Task { node, place, is_draining: false, is_canary });
    }

    fn drain(&mut self, task: u32) {
        self.tasks.entry(task).and_modify(|task| task.is_draining = true);
    }

    /// As the managers do: any task may go, and new ones take the lowest free slots.
    fn reconcile(&mut self, dice: &mut Dice) {
        while self.active().count() > self.replicas {
            self.drain(dice.pick(self.active()).expect("too many run"));
        }
        while self.active().count() < self.replicas {
            let is_free = |place: &u64| self.active().all(|it| self.tasks[&it].place != *place);
            self.start((1..100).find(is_free).expect("a free slot"), false, dice);
        }
    }

    fn host(&mut self, node: u16) -> &mut Host {
        self.hosts.get_mut(&node).expect("a node of the cluster")
    }

    pub fn apply(&mut self, event: Event, dice: &mut Dice) {
        match event {
            Event::Scale(replicas) => {
                self.replicas = replicas;
                self.reconcile(dice);
            }
            Event::Replace(task, starts_first) => {
                self.drain(task);
                if starts_first || self.active().count() == 0 {
                    self.start(self.tasks[&task].place, false, dice);
                }
            }
            Event::Settle => {
                self.tasks.retain(|_, task| !task.is_draining);
                self.reconcile(dice);
            }
            Event::Canary => {
                let stable = dice.pick(self.active()).expect("a task runs");
                self.start(self.tasks[&stable].place, true, dice);
            }
            Event::Weigh(node, weight) => self.weights.extend([(node, weight)]),
            Event::ToggleLocality => self.prefers_node ^= true,
            Event::Join => {
                let number = u16::try_from(self.hosts.len() + 1).expect("few nodes");
                self.hosts.insert(number, Host::new());
            }
            Event::Reboot(node, takes_over) => {
                let suspects = std::mem::take(&mut self.host(node).suspects);
                self.hosts.insert(node, Host { suspects, ..Host::new() });
                self.tasks.retain(|_, task| task.node != node);
                self.reconcile(dice);
                self.holder = if takes_over { node } else { self.holder };
            }
            Event::MoveFloatingIp(node) => self.holder = node,
            Event::Cut(one, other) => {
                for (from, to) in [(one, other), (other, one)] {
                    self.cuts.insert((from, to));
                    self.host(from).suspects.insert(to);
                }
            }
            Event::FalseAlarm(node, other) => self.host(node).suspects.extend([other]),
            Event::Heal => {
                self.cuts.clear();
                self.hosts.values_mut().for_each(|host| host.suspects.clear());
            }
            // A note has a greater number than any backend here.
            Event::LosePins(node) => {
                let is_note = |entry: u64| entry % (1 << 19) >= Note::SESSION.0.into();
                self.host(node).world.searches.pins.retain(|_, it| is_note(*it));
            }
        }
        self.plan();
        // The next packets come up to a hundred seconds later.
        self.seconds += [1, 5, 40, 100][dice.below(4)];
        self.plan();
    }

    /// Brings every node's tables up to date.
    fn plan(&mut self) {
        let assignments = self.assignments();
        for (number, host) in &mut self.hosts {
            host.state.apply(&assignments).expect("a complete set has no gap");
            let nodes = host.suspects.iter().map(|node| (*node, Reach::Silent)).collect();
            host.state.set_local_view(LocalView { nodes, ..LocalView::default() });
            let id = format!("n{number}");
            host.state.plan(&id);
            host.state.age(Duration::from_secs(self.seconds.into()));
            let mut plan = host.state.plan(&id);
            if !self.searches {
                plan.backends.values_mut().for_each(|it| it.links = abi::Links::default());
            }
            host.lower(plan);
            let unseen = NOW + self.seconds - host.world.now;
            host.world.now += unseen;
            // As the kernel's table does at a lookup.
            for (_, flow) in
                host.world.flows.iter_mut().filter(|it| it.0.protocol == u32::from(UDP))
            {
                *flow = flow.with_state(flow.state().aged(host.world.now, unseen));
            }
            let since = host.held_since.unwrap_or(self.seconds);
            host.held_since = (*number == self.holder).then_some(since);
            let is_new = u64::from(self.seconds - since) < SEARCHED_FOR.as_secs();
            let flags = SERVES | ANYCAST | if is_new { ARRIVED } else { 0 };
            host.world.floating = [(FLOATING.into(), flags)].into();
        }
    }

    fn assignments(&self) -> Assignments {
        let node = |number: &u16| {
            let weight = self.weights.get(number).map(|it| (WEIGHT_LABEL.into(), it.to_string()));
            Item::Node(RouteNode {
                number: (*number).into(),
                node_id: format!("n{number}"),
                data_path_addr: address_of(*number).to_string(),
                labels: weight.into_iter().collect(),
                ..RouteNode::default()
            })
        };
        let backend = |(number, task): (&u32, &Task)| {
            let state =
                if task.is_draining { BackendState::Draining } else { BackendState::Active };
            Item::Backend(RouteBackend {
                number: *number,
                service: SERVICE.into(),
                node: task.node.into(),
                address: task_address(*number).to_string(),
                mac: mac_of(*number).map(|byte| format!("{byte:02x}")).join(":"),
                state: state.into(),
                place: task.place,
                canary: task.is_canary,
                ..RouteBackend::default()
            })
        };
        let port = |protocol: shoal_api::Protocol| PortConfig {
            protocol: protocol.into(),
            target_port: 80,
            published_port: PORT.into(),
            ..PortConfig::default()
        };
        let prefer = if self.prefers_node { "node".into() } else { String::new() };
        let service = Item::Service(RouteService {
            number: SERVICE.into(),
            ports: [shoal_api::Protocol::Tcp, shoal_api::Protocol::Udp].map(port).into(),
            places: self.replicas as u64,
            affinity: if self.is_sticky { Affinity::ClientIp } else { Affinity::None }.into(),
            balancing: Some(Balancing { prefer, canary: 1_000, ..Balancing::default() }),
            ..RouteService::default()
        });
        let items = self.hosts.keys().map(node).chain(self.tasks.iter().map(backend));
        let change = |item| AssignmentChange { remove: false, item: Some(item) };
        Assignments {
            r#type: AssignmentsType::Complete.into(),
            changes: items.chain([service]).map(change).collect(),
            ..Assignments::default()
        }
    }
}
