//! Runs a case on the library: a packet in a vector, tables in collections.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::atomic::AtomicU64;

use shoal_datapath::abi::{
    Address, Backend, Client, Config, Counter, Endpoint, Flow, FlowKey, FragmentKey, Frontend, Mac,
    Mark, NextHop, Node, Peer, PeerKey, Rejection, Request, Slot, SnatEntry, SnatFlow, SnatKey,
    Stage, Uplink,
};
use shoal_datapath::conntrack::{
    events::observe,
    state::{Events, Segment},
    table::Lookup,
};
use shoal_datapath::lb::affinity::visit;
use shoal_datapath::lb::deny_bitmap::DenyRow;
use shoal_datapath::lb::rate_limit::{Admission, meter};
use shoal_datapath::lb::screening::ScreeningTables;
use shoal_datapath::wire::ip::{ETHERTYPE_IPV6, Family, V4, V6, mapped, unmapped};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{
    Action, ClientPort, Frame, MacWords, Packet, Reason, RouteQuery, Skb, SnatEvent, Tunnel,
    Verdict, allocate_port, better_port,
    conntrack::ConntrackTables,
    find_client_port, find_port,
    handover::StageTables,
    hash,
    lb::LbTables,
    nat::NatTables,
    node::{Clock, NodeTables, TaskTables},
    respond::RespondTables,
    tunnel::TunnelTables,
};
use shoal_datapath::{stages, tunnel::outer::overhead, wire::packet::ethertype, word::Word};

use super::world::{INTERFACE, NOW, OTHER_MACS, World};
use super::{Case, Context, Hook, Outcome, clients, connections, rates};

/// Runs a case.
pub fn run(case: &Case) -> Outcome {
    let tables = Memory::new(&case.world);
    let mut packet = Buffer::new(case);
    let mut verdict = run_hook(case.hook, &mut packet, &tables);
    if verdict == Verdict::FRAMED {
        verdict = shoal_datapath::ingress_tc(&mut packet, &tables);
    }
    while let Some(stage) = stage_in(verdict) {
        verdict = match ethertype(&packet) {
            ETHERTYPE_IPV6 => run_stage::<V6>(stage, &mut packet, &tables),
            _ => run_stage::<V4>(stage, &mut packet, &tables),
        };
    }
    // Only the kernel's stack behind the VXLAN device would refuse the task's frame.
    assert_eq!(
        packet.claimed && verdict != Verdict::DROP,
        case.hook == Hook::MeshTc && verdict.action == Action::Peer,
        "{}: a frame out of a tunnel is claimed for the task, and no other",
        case.name
    );
    let redirected = matches!(verdict.action, Action::Redirect | Action::Inside);
    let tunnel = packet.leaves.filter(|_| redirected);
    Outcome {
        verdict,
        packet: packet.bytes,
        tunnel: tunnel.map(|t| (t.vni, Ipv4Addr::from(unmapped(&t.remote)))),
        verified: packet.context.verified,
        decap_refused: packet.decap_refused,
        reasons: tables.reasons.into_inner(),
        services: tables.services.into_inner(),
        flows: tables.flows.into_inner().into_iter().map(|(key, flow)| (key, *flow)).collect(),
        fragments: tables.fragments.into_inner(),
        slow_paths: tables
            .slow_paths
            .into_inner()
            .into_iter()
            .filter(|(_, until)| *until != 0)
            .collect(),
        snat: tables.snat.into_inner().into_iter().map(|(key, flow)| (key, *flow)).collect(),
        snat_ports: tables.snat_ports.into_inner(),
        marks: tables.marks.into_inner(),
        other_macs: OTHER_MACS
            .zip(tables.other_macs.into_iter().map(|words| words.map(AtomicU64::into_inner)))
            .filter(|(_, words)| *words != [0; 2])
            .collect(),
        probes: tables.probes.into_inner(),
        observed: tables.connections.observed(),
        charged: tables.rates.charged(&case.world),
        kept: tables.clients.kept(&case.world),
    }
}

/// The stage that a case's hook leaves its packet to.
pub fn stage(case: &Case) -> Option<Stage> {
    stage_in(run_hook(case.hook, &mut Buffer::new(case), &Memory::new(&case.world)))
}

/// How often a case's hook reads a table, and how often it calls a search or writes a flow.
pub fn cost(case: &Case) -> [u32; 2] {
    let tables = Memory::new(&case.world);
    run_hook(case.hook, &mut Buffer::new(case), &tables);
    tables.cost.get()
}

fn stage_in(verdict: Verdict) -> Option<Stage> {
    Stage::ALL.iter().copied().find(|stage| verdict == Verdict::stage(*stage))
}

fn run_stage<F: Family>(stage: Stage, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    macro_rules! dispatch {
        ($($(#[$doc:meta])+ $stage:ident: $module:ident, $v4:ident, $v6:ident;)+) => {
            match stage {
                $(Stage::$stage => stages::$module::run::<F, _, _>(packet, tables),)+
            }
        };
    }
    shoal_datapath::with_stages!(dispatch)
}

fn run_hook(hook: Hook, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    match hook {
        Hook::IngressXdp => shoal_datapath::ingress_xdp(packet, tables),
        Hook::IngressTc => shoal_datapath::ingress_tc(packet, tables),
        Hook::MeshTc => shoal_datapath::mesh_tc(packet, tables),
        Hook::TaskTc => shoal_datapath::task_tc(packet, tables),
        Hook::OverlayTc => shoal_datapath::overlay_tc(packet, tables),
        Hook::HostTc => shoal_datapath::host_tc(packet, tables),
        Hook::NamesTc => shoal_datapath::names_tc(packet),
        Hook::L3Tc => shoal_datapath::l3_tc(packet, tables),
        Hook::DecryptedTc => shoal_datapath::decrypted_tc(packet, tables),
    }
}

/// Bytes in the first part of a packet of several pages, in XDP's test runs on x86.
pub const FIRST_PART: u32 = 3520;

/// Bytes of each segment of a packet that stands for several.
pub const SEGMENT: u32 = 8;

/// A packet in memory, in whatever hook.
struct Buffer {
    bytes: Vec<u8>,
    hook: Hook,
    context: Context,
    claimed: bool,
    decap_refused: bool,
    leaves: Option<Tunnel>,
}

impl Buffer {
    fn new(case: &Case) -> Self {
        let Case { hook, context, .. } = *case;
        let bytes = case.packet.clone();
        Self { bytes, hook, context, claimed: false, decap_refused: false, leaves: None }
    }

    /// Replaces words under a checksum the way that the kernel does: on the inverted sum, with
    /// one exception for UDP.
    ///
    /// * `difference` - new words and inverted old ones, summed up as they lie in memory.
    fn replace_sum<F: Family>(&mut self, protocol: Protocol, difference: u64) -> bool {
        let at = F::checksum_at(protocol);
        let Some(field) = self.bytes.get_mut(at..at + 2) else {
            return false;
        };
        let old = u16::from_ne_bytes([field[0], field[1]]);
        if protocol == Protocol::Udp && old == 0 {
            return true;
        }
        let mut sum = u64::from(!old) + difference;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        let new = match !u16::try_from(sum).expect("folded") {
            0 if protocol == Protocol::Udp => 0xffff,
            new => new,
        };
        field.copy_from_slice(&new.to_ne_bytes());
        true
    }
}

impl Packet for Buffer {
    fn bytes<const N: usize>(&self, at: usize) -> Option<&[u8; N]> {
        self.bytes.get(at..)?.first_chunk()
    }

    fn bytes_mut<const N: usize>(&mut self, at: usize) -> Option<&mut [u8; N]> {
        self.bytes.get_mut(at..)?.first_chunk_mut()
    }

    fn holds(&self, bytes: u32) -> bool {
        self.bytes.len() >= bytes as usize
    }

    fn length(&self) -> u32 {
        let all = u32::try_from(self.bytes.len()).expect("a packet's length");
        if self.hook == Hook::IngressXdp { all.min(FIRST_PART) } else { all }
    }

    fn interface(&self) -> u32 {
        INTERFACE
    }
}

impl Frame for Buffer {
    fn grow(&mut self, bytes: u32) -> bool {
        if self.context.no_headroom {
            return false;
        }
        let room = vec![0xa5; bytes as usize];
        self.bytes.splice(0..0, room);
        true
    }

    fn shrink(&mut self, bytes: u32) -> bool {
        self.bytes.drain(..bytes as usize);
        true
    }

    fn next_hop(&self, _from: u32, _way: &RouteQuery) -> Option<[Mac; 2]> {
        self.context.next_hop
    }
}

impl Skb for Buffer {
    fn segments(&self) -> u32 {
        self.context.segments.max(1)
    }

    fn is_for_this_host(&self) -> bool {
        !self.context.other_host
    }

    fn vlan(&self) -> Option<u16> {
        self.context.vlan
    }

    fn claim(&mut self) {
        self.claimed = true;
    }

    fn mark_verified(&mut self, node: u16) {
        self.context.verified = node;
    }

    fn verified_node(&self) -> u16 {
        self.context.verified
    }

    fn tunnel(&self) -> Option<Tunnel> {
        let (vni, from) = self.context.tunnel?;
        Some(Tunnel { remote: mapped(from.octets()), vni })
    }

    fn set_tunnel(&mut self, vni: u32, remote: &Address, _local: &Address) -> bool {
        self.leaves = Some(Tunnel { vni, remote: *remote });
        true
    }

    fn is_decapsulated(&self) -> bool {
        self.context.decapsulated
    }

    fn set_hash(&mut self, _hash: u32) {}

    fn neighbour<F: Family>(&self, _from: u32, _interface: u32) -> Option<[u32; 3]> {
        None
    }

    fn push_outer<O: Family>(&mut self, vni: u32, remote: &Address) -> bool {
        // In a test run the kernel takes what stands for several packets for something else than
        // TCP.
        if self.context.segments > 0 {
            return false;
        }
        self.bytes.splice(14..14, vec![0xa5; overhead::<O>() as usize]);
        self.leaves = Some(Tunnel { vni, remote: *remote });
        true
    }

    fn pop_outer<O: Family>(&mut self, tunnel: &Tunnel, _ethertype: u16) -> bool {
        // As above.
        if self.context.segments > 0 {
            self.decap_refused = true;
            return false;
        }
        self.bytes.drain(14..14 + overhead::<O>() as usize);
        self.leaves = Some(*tunnel);
        true
    }

    fn note_encryption(&mut self, vni: u32, remote: u32) {
        self.leaves = Some(Tunnel { vni, remote: mapped(remote.to_be_bytes()) });
    }

    fn noted_encryption(&self) -> (u32, u32) {
        let noted = self.leaves.expect("the hook has noted it");
        (noted.vni, u32::from_be_bytes(unmapped(&noted.remote)))
    }

    fn push_for_wireguard(&mut self, _ethertype: u16) -> bool {
        self.leaves.is_some_and(|noted| self.push_outer::<V4>(noted.vni, &noted.remote))
    }

    fn pop_decrypted(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool {
        self.pop_outer::<V4>(tunnel, ethertype)
    }

    fn is_decrypted(&self) -> bool {
        self.context.decrypted
    }

    fn segment_size(&self) -> u32 {
        if self.context.segments > 0 { SEGMENT } else { 0 }
    }

    fn reply_route<F: Family>(&self, _from: u32) -> u32 {
        self.context.route
    }

    fn egress_route<F: Family>(&self, _from: u32) -> u32 {
        self.context.route
    }

    fn tunnel_route(&self, _node: &Address, _config: &Config) -> u32 {
        self.context.route
    }

    fn push_ethernet(&mut self) -> bool {
        self.bytes.splice(0..0, [0; 14]);
        true
    }

    fn word(&self, at: u32) -> u32 {
        let bytes = self.bytes.get(at as usize..).and_then(<[u8]>::first_chunk);
        bytes.map_or(u32::MAX, |bytes| u32::from_be_bytes(*bytes))
    }

    fn reach(&mut self, _bytes: u32) {}

    fn resize(&mut self, bytes: u32) -> bool {
        self.bytes.resize(bytes as usize, 0);
        true
    }

    fn store<const N: usize>(&mut self, at: u32, bytes: &[u8; N]) -> bool {
        let place = self.bytes.get_mut(at as usize..at as usize + N);
        place.map(|place| place.copy_from_slice(bytes)).is_some()
    }

    fn replace_address_sum<F: Family>(&mut self, protocol: Protocol, difference: u32) -> bool {
        self.replace_sum::<F>(protocol, difference.into())
    }

    fn add_to_packet_sum(&mut self, _difference: u32) {}

    fn replace_port_sum<F: Family>(&mut self, protocol: Protocol, from: u32, to: u32) -> bool {
        let (from, to) = (from.to_be(), to.to_be());
        self.replace_sum::<F>(protocol, u64::from(!from) + u64::from(to))
    }
}

/// What an array holds where nothing was written.
const NO_FRONTEND: Frontend = Frontend { service: 0, target_port: 0, backend: 0, flags: 0 };
const NO_BACKEND: Backend =
    Backend { address: [0; 16], mac: [0; 6], node: 0, service: 0, affinity: 0 };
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
struct Memory<'w> {
    world: &'w World,
    flows: RefCell<BTreeMap<FlowKey, &'static Flow>>,
    fragments: RefCell<BTreeMap<FragmentKey, u32>>,
    slow_paths: RefCell<BTreeMap<u32, u32>>,
    snat: RefCell<BTreeMap<SnatKey, &'static SnatEntry>>,
    snat_ports: RefCell<BTreeMap<SnatFlow, u16>>,
    marks: RefCell<BTreeSet<(Mark, u16)>>,
    other_macs: Vec<[AtomicU64; 2]>,
    deny_bitmap: Option<Vec<DenyRow>>,
    cost: Cell<[u32; 2]>,
    handover: Cell<Option<&'static Request>>,
    rejection: OnceCell<Rejection>,
    probes: RefCell<BTreeMap<u16, u64>>,
    connections: connections::Memory,
    rates: rates::Memory,
    clients: clients::Memory,
    reasons: RefCell<BTreeMap<Reason, Counter>>,
    services: RefCell<BTreeMap<u16, Counter>>,
}

impl<'w> Memory<'w> {
    fn spend(&self, lookups: u32, calls: u32) {
        self.cost.update(|[all, other]| [all + lookups, other + calls]);
    }

    fn new(world: &'w World) -> Self {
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
            rejection: OnceCell::new(),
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

fn leak<T>(value: T) -> &'static T {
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

    fn meter(&self, client: &Client, charges: bool) -> Admission {
        meter(&self.rates, client, charges)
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
        NOW * 1_000
    }

    fn now(&self) -> u32 {
        NOW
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
        self.world.all_rings().get(&key).map(|ring| ring[hash::slot(hash, ring.len())])
    }

    fn backend(&self, number: u32) -> Option<&Backend> {
        self.spend(1, 0);
        Some(self.world.backends.get(&number).unwrap_or(&NO_BACKEND))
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

    fn advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Events {
        let (flow, events) = known.after(key, segment);
        self.remember(key, &flow);
        events
    }

    fn observe(&self, key: &FlowKey, flow: &Flow, events: Events) {
        self.spend(0, 1);
        observe(&self.connections, key, flow, events);
    }

    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool {
        self.spend(0, 1);
        visit(&self.clients, key, (NOW, minutes), admits)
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

    fn find_port(&self, key: &SnatKey, entry: &SnatEntry, is_open: bool) -> u16 {
        find_port(self, key, entry, is_open)
    }

    fn allocate_port(&self, key: &SnatKey, entry: &SnatEntry) -> u16 {
        allocate_port(self, key, entry)
    }

    fn better_port(&self, key: &SnatKey, now: u32, best: u64) -> u64 {
        better_port(self, key, now, best)
    }

    fn snat_port(&self, flow: &SnatFlow) -> Option<u16> {
        self.snat_ports.borrow().get(flow).copied()
    }

    fn remember_snat_port(&self, flow: &SnatFlow, port: u16) -> bool {
        self.snat_ports.borrow_mut().insert(*flow, port);
        true
    }

    fn published_port(&self, owner: u64) -> Option<u16> {
        self.world.published.get(&owner).copied()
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

    fn with_next_hop(&self, _index: u32, _visit: impl FnOnce(&mut NextHop) -> bool) -> bool {
        self.spend(1, 0);
        false
    }

    fn slow_path(&self, index: u32) -> u32 {
        self.spend(1, 0);
        self.slow_paths.borrow().get(&index).copied().unwrap_or(0)
    }

    fn note_slow_path(&self, index: u32, until: u32) {
        self.slow_paths.borrow_mut().insert(index, until);
    }
}

impl RespondTables for Memory<'_> {
    fn note_probe(&self, node: u16, round: u64) {
        self.probes.borrow_mut().insert(node, round);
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
        self.rejection.set(rejection).expect("a packet is rejected once");
    }

    fn rejection(&self) -> Option<Rejection> {
        self.rejection.get().copied()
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
