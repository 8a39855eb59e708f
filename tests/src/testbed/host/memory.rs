//! Tables in collections.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::ops::DerefMut;
use std::sync::atomic::AtomicU64;

use shoal_datapath::abi::{
    Address, AddressLink, Backend, Binding, Client, Config, Counter, Endpoint, Flow, FlowKey,
    FragmentKey, Frontend, Links, Mark, Message, NextHop, Node, Peer, PeerKey, Published,
    Rejection, Request, Run, Runs, Slot, SnatEntry, SnatFlow, SnatKey, TAG_HINTS_MAX, TAG_WORDS,
    Uplink,
};
use shoal_datapath::bypass::BypassTables;
use shoal_datapath::conntrack::{
    ConntrackTables,
    call::{Call, Sighting},
    events::observe,
    state::{Events, Segment},
    table::Lookup,
};
use shoal_datapath::lb::LbTables;
use shoal_datapath::lb::Steered;
use shoal_datapath::lb::affinity::visit;
use shoal_datapath::lb::deny_bitmap::DenyRow;
use shoal_datapath::lb::rate_limit::{Admission, meter};
use shoal_datapath::lb::screening::ScreeningTables;
use shoal_datapath::node::{Clock, NodeTables, TaskTables};
use shoal_datapath::policy::calls;
use shoal_datapath::policy::exchanges::Exchange;
use shoal_datapath::runs::RunTables;
use shoal_datapath::search::backend::query_task;
use shoal_datapath::search::budget::BudgetTables;
use shoal_datapath::search::pins::{self, Note, PinTables};
use shoal_datapath::search::unanswered::UnansweredTables;
use shoal_datapath::search::{SearchTables, Sought};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{
    ClientPort, MacWords, Reason, SnatEvent, allocate_port, better_port, find_client_port,
    find_port, handover::StageTables, hash, nat::NatTables, respond::RespondTables,
    tunnel::TunnelTables, word::Word,
};

use super::policy::Written;
use crate::testbed::world::{OTHER_MACS, World};
use crate::testbed::{bypass, clients, connections, external, rates, search};

/// What an array holds where nothing was written.
const NO_FRONTEND: Frontend = Frontend { service: 0, target_port: 0, backend: 0, flags: 0 };
const NO_LINKS: Links = Links { next_node: 0, next_local: 0, cost: 0, suspected: 0 };
const NO_BACKEND: Backend =
    Backend { address: [0; 16], mac: [0; 6], node: 0, service: 0, affinity: 0, links: NO_LINKS };
const NO_NODE: Node = Node {
    address: [0; 16],
    next_hop: [0; 6],
    source: [0; 6],
    ifindex: 0,
    mtu: 0,
    inner_mtu: 0,
    flags: 0,
    number: 0,
};

/// Tables in memory. As in the kernel, an array has an entry, of zeros, where nothing was written.
///
/// Flows are leaked, since the trait hands out references and a packet may add one meanwhile; a
/// case has a few.
pub(super) struct Memory<'w> {
    pub(super) world: &'w World,
    pub(super) flows: RefCell<BTreeMap<FlowKey, &'static Flow>>,
    pub(super) fragments: RefCell<BTreeMap<FragmentKey, u32>>,
    pub(super) slow_paths: RefCell<BTreeMap<u32, u32>>,
    pub(super) snat: RefCell<BTreeMap<SnatKey, &'static SnatEntry>>,
    pub(super) snat_ports: RefCell<BTreeMap<SnatFlow, u16>>,
    pub(super) marks: RefCell<BTreeSet<(Mark, u16)>>,
    pub(super) other_macs: Vec<[AtomicU64; 2]>,
    pub(super) deny_bitmap: Option<Vec<DenyRow>>,
    pub(super) cost: Cell<[u32; 2]>,
    pub(super) handover: Cell<Option<&'static Request>>,
    pub(super) rejection: Cell<Option<Rejection>>,
    message: Cell<Option<&'static Message>>,
    pub(super) searches: search::Memory,
    pub(super) external: RefCell<external::Tables>,
    pub(super) bypass: bypass::Memory,
    pub(super) policy: Written,
    pub(super) runs: RefCell<Box<Runs>>,
    pub(super) ceded: RefCell<BTreeSet<Address>>,
    pub(super) probes: RefCell<BTreeMap<u16, u64>>,
    pub(super) connections: connections::Memory,
    pub(super) rates: rates::Memory,
    pub(super) clients: clients::Memory,
    pub(super) reasons: RefCell<BTreeMap<Reason, Counter>>,
    pub(super) services: RefCell<BTreeMap<u16, Counter>>,
}

impl<'w> Memory<'w> {
    pub(super) fn spend(&self, lookups: u32, calls: u32) {
        self.cost.update(|[all, other]| [all + lookups, other + calls]);
    }

    pub(super) fn new(world: &'w World) -> Self {
        let flows = world.flows.iter().map(|(key, flow)| (*key, leak(*flow)));
        let snat = world.snat.iter().map(|(key, flow)| (*key, leak(*flow)));
        Self {
            world,
            fragments: RefCell::new(world.fragments.clone()),
            slow_paths: RefCell::new(world.slow_paths.clone()),
            flows: RefCell::new(flows.collect()),
            snat: RefCell::new(snat.collect()),
            snat_ports: RefCell::new(world.snat_ports.clone()),
            marks: RefCell::new(world.marks.clone()),
            other_macs: OTHER_MACS
                .map(|index| world.other_macs.get(&index).unwrap_or(&[0; 2]).map(AtomicU64::new))
                .collect(),
            deny_bitmap: world.has_deny_bitmap.then(|| world.deny_bitmap()),
            cost: Cell::default(),
            handover: Cell::new(None),
            rejection: Cell::new(None),
            message: Cell::new(None),
            searches: search::Memory::new(world.searches.clone(), world.now),
            external: RefCell::new(world.external.clone()),
            bypass: bypass::Memory::new(world.bypass.clone()),
            policy: Written::new(&world.policy),
            runs: RefCell::new(Box::new(world.all_runs())),
            ceded: RefCell::default(),
            probes: RefCell::default(),
            connections: connections::Memory::new(world.watched),
            rates: rates::Memory::new(world),
            clients: clients::Memory::new(world),
            reasons: RefCell::default(),
            services: RefCell::default(),
        }
    }
}

/// Whether a trie has the client.
fn matches(trie: &BTreeSet<(u32, Client)>, client: &Client) -> bool {
    let differs = |other: &Client| {
        let [one, other] = [client, other].map(|it| u128::from_be_bytes(it.address));
        (one ^ other).leading_zeros()
    };
    let whose = |of: &Client| (of.service, of.family) == (client.service, client.family);
    trie.iter().any(|(bits, of)| whose(of) && Client::BITS - 128 + differs(of) >= *bits)
}

pub(super) fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

impl ScreeningTables for Memory<'_> {
    fn allows(&self, client: &Client) -> bool {
        self.spend(0, 1);
        matches(&self.world.allowed, client)
    }

    fn denies(&self, client: &Client) -> bool {
        self.spend(0, 1);
        [0, client.service]
            .into_iter()
            .any(|service| matches(&self.world.denied, &Client { service, ..*client }))
    }

    fn deny_row(&self, index: u32) -> Option<&DenyRow> {
        self.deny_bitmap.as_ref()?.get(index as usize)
    }

    fn meter(&self, client: &Client, protocol: Protocol, charges: bool) -> Admission {
        meter(&self.rates, client, protocol, charges)
    }

    fn bound_frontend(&self, index: u32, address: &Address) -> Option<Frontend> {
        self.world.bound.get(&(index, Ipv6Addr::from(*address).to_canonical())).copied()
    }
}

impl NodeTables for Memory<'_> {
    fn config(&self) -> Option<&Config> {
        self.spend(1, 0);
        Some(&self.world.config)
    }

    fn own_address(&self, address: &Address) -> Option<u32> {
        self.spend(1, 0);
        self.world.own_address(Ipv6Addr::from(*address).to_canonical())
    }

    fn address_link(&self, address: &Address) -> Option<&AddressLink> {
        self.spend(0, 1);
        self.world.address_links.get(address)
    }

    fn node(&self, number: u16) -> Option<&Node> {
        self.spend(1, 0);
        Some(self.world.nodes.get(&number).unwrap_or(&NO_NODE))
    }
}

impl TaskTables for Memory<'_> {
    fn uplink(&self, interface: u32) -> Option<&Uplink> {
        self.spend(1, 0);
        self.world.uplinks.get(&interface)
    }

    fn endpoint(&self, (start, end): MacWords) -> Option<&Endpoint> {
        self.spend(1, 0);
        let ([a, b, c, d], [e, f]) = (start.to_ne_bytes(), end.to_ne_bytes());
        self.world.endpoints.get(&[a, b, c, d, e, f])
    }

    fn peer(&self, key: &PeerKey) -> Option<Peer> {
        self.spend(1, 0);
        self.world.peers.get(key).copied()
    }
}

impl Clock for Memory<'_> {
    fn milliseconds(&self) -> u32 {
        self.searches.milliseconds()
    }

    fn now(&self) -> u32 {
        self.world.now
    }
}

impl LbTables for Memory<'_> {
    fn frontend(&self, index: u32) -> Option<&Frontend> {
        self.spend(1, 0);
        let protocol = if index >> 16 == 0 { Protocol::Tcp } else { Protocol::Udp };
        let port = u16::try_from(index & 0xffff).expect("masked");
        Some(self.world.frontends.get(&(protocol, port)).unwrap_or(&NO_FRONTEND))
    }

    fn slot(&self, key: u32, hash: u32) -> Option<Slot> {
        self.spend(1, 0);
        let ring = self.world.ring(key)?;
        let index = hash::slot(hash, ring.len());
        let is_marked = self.searches.tables.borrow().marked.contains(&(key, index));
        Some(ring[index].with(if is_marked { Slot::PINNED } else { 0 }))
    }

    fn steer(&self, slot: Slot, flow: (u64, u16), packet: Steered) -> Slot {
        self.spend(0, 1);
        pins::steer(self, slot, flow, packet)
    }

    fn backend(&self, number: u32) -> Option<&Backend> {
        self.spend(1, 0);
        Some(self.world.backends.get(&number).unwrap_or(&NO_BACKEND))
    }
}

impl calls::Steps for Memory<'_> {
    fn look_up(&self, call: Call, sighting: Sighting) -> Exchange {
        calls::look_up(self, call, sighting)
    }

    fn begin(&self, call: Call, sighting: Sighting, exchange: Exchange) -> bool {
        calls::begin(self, call, sighting, exchange)
    }

    fn count_begun(&self, call: Call, sighting: Sighting) {
        calls::count_begun(self, call, sighting);
    }
}

impl ConntrackTables for Memory<'_> {
    fn flow(&self, key: &FlowKey) -> Option<&Flow> {
        self.spend(0, 1);
        self.flows.borrow().get(key).copied()
    }

    fn find_client_port(&self, key: &FlowKey, flow: &Flow, begins: bool) -> ClientPort {
        self.spend(0, 1);
        find_client_port(self, &mut { *key }, flow, begins)
    }

    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool {
        self.spend(0, 1);
        self.flows.borrow_mut().insert(*key, leak(*flow));
        true
    }

    fn probe(&self, key: &FlowKey, into: &mut Flow) -> Lookup {
        self.spend(1, 0);
        let flows = self.flows.borrow();
        let is_alternate = |(other, flow): (&FlowKey, &&Flow)| {
            *key == FlowKey { client_port: flow.client_port, ..*other }
        };
        match flows.get(key) {
            Some(flow) => *into = **flow,
            None if flows.iter().any(is_alternate) => return Lookup::Unsure,
            None => return Lookup::Missing,
        }
        Lookup::Found
    }

    fn advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Option<Events> {
        let (flow, events) = known.after(key, segment);
        self.remember(key, &flow);
        Some(events)
    }

    fn observe(&self, key: &FlowKey, flow: &Flow, events: Events) {
        self.spend(0, 1);
        observe(&self.connections, key, flow, events);
    }

    fn sight(&self, call: Call, sighting: Sighting) {
        self.spend(0, 1);
        calls::sight(self, call, sighting);
    }

    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool {
        self.spend(0, 1);
        visit(&self.clients, key, (self.now(), minutes), admits)
    }
}

impl SearchTables for Memory<'_> {
    fn leave_message(&self, message: &Message) {
        self.message.set(Some(leak(*message)));
    }

    fn message(&self) -> Option<&Message> {
        self.message.get()
    }

    fn pinned(&self, key: u64) -> u32 {
        pins::pinned(self, key)
    }

    fn pin(&self, key: u64, backend: u32) {
        pins::pin(self, key, backend);
    }

    fn is_noted(&self, key: &FlowKey, note: Note) -> bool {
        self.spend(0, 1);
        pins::is_noted(self, key, note)
    }

    fn note(&self, key: &FlowKey, note: Note) {
        pins::note(self, key, note);
    }

    fn query_task(&self, key: &mut FlowKey, flow: (&Flow, Sought), task: (u16, u32)) -> u32 {
        query_task(key, flow, task, self)
    }

    fn mark_pinned(&self, ring: u32, hash: u32) {
        let slot = self.world.ring(ring).map(|slots| (ring, hash::slot(hash, slots.len())));
        self.searches.tables.borrow_mut().marked.extend(slot);
    }
}

impl UnansweredTables for Memory<'_> {
    fn unanswered(&self, index: u32) -> u64 {
        self.searches.tables.borrow().unanswered.get(&index).copied().unwrap_or(0)
    }

    fn set_unanswered(&self, index: u32, entry: u64) {
        search::write(&mut self.searches.tables.borrow_mut().unanswered, index, entry);
    }
}

impl PinTables for Memory<'_> {
    fn pin_entry(&self, index: u32) -> u64 {
        self.searches.pin_entry(index)
    }

    fn set_pin_entry(&self, index: u32, entry: u64) {
        self.searches.set_pin_entry(index, entry);
    }
}

impl BudgetTables for Memory<'_> {
    fn budget(&self, index: u32) -> u64 {
        self.searches.budget(index)
    }

    fn set_budget(&self, index: u32, until: u64) {
        self.searches.set_budget(index, until);
    }

    fn deferred(&self, index: u32) -> u64 {
        self.searches.deferred(index)
    }

    fn set_deferred(&self, index: u32, entry: u64) {
        self.searches.set_deferred(index, entry);
    }
}

impl NatTables for Memory<'_> {
    fn ports(&self, key: &FragmentKey) -> Option<u32> {
        self.spend(0, 1);
        self.fragments.borrow().get(key).copied()
    }

    fn remember_ports(&self, key: &FragmentKey, ports: u32) -> bool {
        self.fragments.borrow_mut().insert(*key, ports);
        true
    }

    fn snat_entry(&self, key: &SnatKey) -> Option<&SnatEntry> {
        self.spend(0, 1);
        self.snat.borrow().get(key).copied()
    }

    fn binding(&self, key: &SnatKey) -> Option<&Binding> {
        Some(leak(*self.external.borrow().bindings.get(key)?))
    }

    fn find_port(&self, key: &SnatKey, entry: &SnatEntry, is_open: bool) -> u16 {
        find_port(self, key, entry, is_open)
    }

    fn allocate_port(&self, key: &SnatKey, entry: &SnatEntry) -> u16 {
        allocate_port(self, key, entry)
    }

    fn better_port(&self, key: &SnatKey, entry: &SnatEntry, best: u64) -> u64 {
        better_port(self, key, entry, best)
    }

    fn snat_port(&self, flow: &SnatFlow) -> Option<u16> {
        self.snat_ports.borrow().get(flow).copied()
    }

    fn remember_snat_port(&self, flow: &SnatFlow, port: u16) -> bool {
        self.snat_ports.borrow_mut().insert(*flow, port);
        true
    }

    fn published(&self, owner: u64) -> Option<&Published> {
        self.world.published.get(&owner)
    }

    fn is_marked(&self, mark: Mark, port: u16) -> bool {
        self.spend(1, 0);
        self.marks.borrow().contains(&(mark, port))
    }

    fn mark(&self, mark: Mark, port: u16) {
        self.marks.borrow_mut().insert((mark, port));
    }

    fn remember_snat(&self, key: &SnatKey, flow: &SnatEntry) -> bool {
        self.snat.borrow_mut().insert(*key, leak(*flow));
        true
    }

    fn note_snat(&self, key: &SnatKey, sign: SnatEvent) {
        if let Some(flow) = self.snat.borrow_mut().get_mut(key) {
            *flow = leak(match sign {
                SnatEvent::Seen(seen, by_default_uplink) => {
                    SnatEntry { seen, by_default_uplink, ..**flow }
                }
                SnatEvent::Answered => SnatEntry { answered: 1, ..**flow },
                SnatEvent::TaskEnd(how) => SnatEntry { task_end: how, ..**flow },
                SnatEvent::RemoteEnd(how) => SnatEntry { remote_end: how, ..**flow },
            });
        }
    }
}

impl TunnelTables for Memory<'_> {
    fn node_at(&self, address: &Address) -> Option<&Node> {
        self.spend(1, 0);
        self.node(u16::try_from(*self.world.node_numbers.get(address)?).ok()?)
    }

    fn ip_id(&self, _index: u32, _segments: u32) -> u16 {
        self.spend(1, 0);
        0
    }

    fn other_mac(&self, index: u32) -> Option<&[impl Word<u64>; 2]> {
        self.other_macs.get(index as usize)
    }

    fn route_class(&self, is_ipv6: bool, prefix: u16) -> u16 {
        self.spend(1, 0);
        let class = self.world.route_classes.get(&(is_ipv6, prefix.to_le_bytes()));
        class.copied().map_or(0, u16::from_le_bytes)
    }

    fn with_next_hop(
        &self,
        _index: u32,
        visit: impl FnOnce(&mut NextHop) -> Option<[u32; 3]>,
    ) -> Option<[u32; 3]> {
        self.spend(1, 0);
        visit(&mut { self.world.next_hop })
    }

    fn slow_path(&self, index: u32) -> u32 {
        self.spend(1, 0);
        self.slow_paths.borrow().get(&index).copied().unwrap_or(0)
    }

    fn note_slow_path(&self, index: u32, until: u32) {
        self.slow_paths.borrow_mut().insert(index, until);
    }
}

impl BypassTables for Memory<'_> {
    type TagWord = AtomicU64;

    fn tag_entry(&self, index: u32, _after: u64) -> Option<&[AtomicU64; TAG_WORDS]> {
        Some(self.bypass.entry(index))
    }

    fn tag_hint(&self, hash: u32) -> u8 {
        self.spend(1, 0);
        self.bypass.hints.borrow().get(&(hash % TAG_HINTS_MAX)).copied().unwrap_or(0)
    }

    fn set_tag_hint(&self, hash: u32, hint: u8) {
        self.bypass.hints.borrow_mut().insert(hash % TAG_HINTS_MAX, hint);
    }

    fn path(&self, index: u32) -> u32 {
        self.spend(1, 0);
        self.bypass.paths.borrow().get(&index).copied().unwrap_or(0)
    }

    fn set_path(&self, index: u32, value: u32) {
        self.bypass.paths.borrow_mut().insert(index, value);
    }

    fn uptime_ms(&self) -> u64 {
        u64::from(self.world.now) * 1_000 + self.bypass.elapsed.get()
    }
}

impl RunTables for Memory<'_> {
    fn run(&self, index: u32) -> Option<impl DerefMut<Target = Run>> {
        self.spend(1, 0);
        RefMut::filter_map(self.runs.borrow_mut(), |runs| runs.get_mut(index as usize)).ok()
    }

    fn tick(&self) -> u64 {
        self.uptime_ms()
    }
}

impl RespondTables for Memory<'_> {
    fn note_probe(&self, node: u16, round: u64) {
        self.probes.borrow_mut().insert(node, round);
    }

    fn probe_note(&self, _: u16) -> u64 {
        self.world.outdated_at.into()
    }

    fn cede(&self, address: &Address) {
        self.ceded.borrow_mut().insert(*address);
    }
}

impl StageTables for Memory<'_> {
    fn hand_over(&self, request: &Request) {
        self.handover.set(Some(leak(*request)));
    }

    fn handover(&self) -> Option<&Request> {
        self.handover.get()
    }

    fn note_rejection(&self, rejection: Rejection) {
        assert!(self.rejection.replace(Some(rejection)).is_none(), "a packet is rejected once");
    }

    fn rejection(&self) -> Option<Rejection> {
        self.rejection.take()
    }

    fn count(&self, reason: Reason, add: Counter) {
        self.spend(1, 0);
        increase(self.reasons.borrow_mut().entry(reason).or_default(), add);
    }

    fn count_service(&self, service: u16, add: Counter) {
        self.spend(1, 0);
        increase(self.services.borrow_mut().entry(service).or_default(), add);
    }
}

fn increase(counter: &mut Counter, add: Counter) {
    counter.packets += add.packets;
    counter.bytes += add.bytes;
}
