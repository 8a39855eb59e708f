//! The packet test bed: one case, run on the library and in the kernel, with the same answer.
//!
//! A [`Case`] is a hook, a packet, tables and what must come of them: verdict, bytes, counters,
//! remembered flows, the tunnel chosen. [`host`] runs it on `shoal-datapath` with tables in
//! memory, [`kernel`] through `BPF_PROG_TEST_RUN` with the real programs and maps. Where the hook
//! hands the packet over to a stage, both run that too; only `mesh_tc` has cases of its own.
//!
//! What the kernel's run cannot show by itself: the kernel neither puts a test packet in a tunnel
//! nor tells where a redirection leads nor lets a test tag it. With the global `TEST` set, the
//! accessor in `ebpf/programs` takes tunnel, tag and route from the control block and notes there
//! which interface and tunnel were chosen, besides calling the helpers. So reading the tunnel key
//! and the tag, asking for a route and the redirection itself are left to the tests with real
//! hosts, and so are GSO and partial checksums.

pub mod bypass;
pub mod cases;
pub mod clients;
pub mod connections;
pub mod external;
pub mod flow_maps;
pub mod host;
pub mod kernel;
pub mod nspp;
pub mod packet;
pub mod policy;
pub mod rates;
pub mod search;
pub mod sizes;
mod twin;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use shoal_datapath::abi::{
    Address, Counter, Flow, FlowKey, FragmentKey, HANDSHAKE, Mac, Mark, PROVISIONAL,
    SEVERAL_UPLINKS, SnatEntry, SnatFlow, SnatKey, UNCONFIRMED,
};
pub use shoal_datapath::trace::Hook;
use shoal_datapath::wire::protocol::{SYN, TCP};
use shoal_datapath::{Reason, Verdict};

use packet::Packet;
use world::World;

/// What a packet's surroundings are, besides its bytes and the tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// The tunnel that it came in: number of the virtual network, outer source.
    pub tunnel: Option<(u32, Ipv4Addr)>,
    /// The node that the uplink verified it to be from; 0 for none.
    pub verified: u16,
    /// The uplink has decapsulated it, and not the VXLAN device.
    pub decapsulated: bool,
    /// It has bypassed that tunnel.
    pub untagged: bool,
    /// That tunnel was inside WireGuard.
    pub decrypted: bool,
    /// The frame was addressed to another host's MAC.
    pub other_host: bool,
    /// The VLAN that the frame was tagged for.
    pub vlan: Option<u16>,
    /// Segments that it stands for; 0 where nobody said.
    pub segments: u32,
    /// Index of the interface that the kernel's routes lead it to; 0 for none.
    pub route: u32,
    /// MACs of the next hop and of the interface that it came in by, if the kernel's routes lead it
    /// out of there.
    pub next_hop: Option<[Mac; 2]>,
    /// There is no room left before it.
    pub no_headroom: bool,
    /// The kernel still marks it as encapsulated, and so refuses to resize it.
    pub fixed_size: bool,
    /// The TCP port on which a server of the host listens.
    pub listener: Option<u16>,
    /// The client and the server of an established TCP connection there. For an IPv6 packet, their
    /// addresses are the ones [`beside`](world::beside) these.
    pub connection: Option<[SocketAddrV4; 2]>,
}

/// One packet, and what must come of it.
#[derive(Clone, Debug)]
pub struct Case {
    /// A fact.
    pub name: &'static str,
    /// Where it happens.
    pub hook: Hook,
    /// The packet.
    pub packet: Vec<u8>,
    /// Its surroundings.
    pub context: Context,
    /// The tables.
    pub world: World,
    /// What must come of it.
    pub expected: Outcome,
    /// See [`Self::searching`].
    sought: Option<(search::Sought, [search::Cache; 2])>,
}

/// What came of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What the hook did with it.
    pub verdict: Verdict,
    /// Its bytes after that.
    pub packet: Vec<u8>,
    /// The tunnel that a redirected packet leaves in.
    pub tunnel: Option<(u32, Ipv4Addr)>,
    /// The node that it is verified to be from; 0 for none.
    pub verified: u16,
    /// The hook asked the kernel to decapsulate it, in vain. A test run refuses every GSO packet,
    /// so this shows which of them a real kernel would be given.
    pub decap_refused: bool,
    /// Counters by reason that are not zero.
    pub reasons: BTreeMap<Reason, Counter>,
    /// Counters by service that are not zero.
    pub services: BTreeMap<u16, Counter>,
    /// All flows remembered.
    pub flows: BTreeMap<FlowKey, Flow>,
    /// Ports remembered of packets in several parts.
    pub fragments: BTreeMap<FragmentKey, u32>,
    /// Until which millisecond flows take the VXLAN device.
    pub slow_paths: BTreeMap<u32, u32>,
    /// Claimed and admitted source MACs of nodes, by their index.
    pub other_macs: BTreeMap<u32, [u64; 2]>,
    /// All egress flows remembered.
    pub snat: BTreeMap<SnatKey, SnatEntry>,
    /// The ports of those whose port no hash names.
    pub snat_ports: BTreeMap<SnatFlow, u16>,
    /// Marked ports.
    pub marks: BTreeSet<(Mark, u16)>,
    /// Rounds of responses to probes, by node.
    pub probes: BTreeMap<u16, u64>,
    /// The floating IPs that it has made the node cede.
    pub ceded: BTreeSet<Address>,
    /// What was counted and logged of the watched connection, if there is one.
    pub observed: Option<connections::Observed>,
    /// What rate limits have counted.
    pub charged: rates::Charged,
    /// Which tasks keep the client.
    pub kept: clients::Kept,
    /// Pins, notes and budgets.
    pub searches: search::Searches,
    /// Tags, hints and paths.
    pub bypass: bypass::Tables,
    /// Forwarders and bindings.
    pub external: external::Tables,
    /// The counts and caches of network policies, if they are watched.
    pub policy: Option<policy::Noted>,
}

impl Case {
    /// A case that expects nothing yet but an untouched packet.
    pub fn new(hook: Hook, name: &'static str, packet: &Packet) -> Self {
        let mut world = World::new();
        // The VXLAN device has what is easier to read; `cases::tunnel` is about the other way.
        if hook != Hook::IngressXdp {
            world.nodes.values_mut().for_each(|node| node.ifindex = 0);
        }
        let packet = packet.bytes();
        let expected = Outcome {
            verdict: Verdict::PASS,
            packet: packet.clone(),
            tunnel: None,
            verified: 0,
            decap_refused: false,
            reasons: BTreeMap::new(),
            services: BTreeMap::new(),
            flows: BTreeMap::new(),
            fragments: BTreeMap::new(),
            slow_paths: BTreeMap::new(),
            other_macs: BTreeMap::new(),
            snat: BTreeMap::new(),
            snat_ports: BTreeMap::new(),
            marks: BTreeSet::new(),
            probes: BTreeMap::new(),
            ceded: BTreeSet::new(),
            observed: None,
            charged: BTreeMap::new(),
            kept: BTreeMap::new(),
            searches: search::Searches::default(),
            bypass: bypass::Tables::default(),
            external: external::Tables::default(),
            policy: None,
        };
        Self { name, hook, packet, context: Context::default(), world, expected, sought: None }
    }

    /// Changes the tables.
    #[must_use]
    pub fn when(mut self, change: impl FnOnce(&mut World)) -> Self {
        change(&mut self.world);
        self.expected.flows = self.world.flows.clone();
        self.expected.fragments = self.world.fragments.clone();
        self.expected.slow_paths = self.world.slow_paths.clone();
        self.expected.other_macs = self.world.other_macs.clone();
        self.expected.snat = self.world.snat.clone();
        self.expected.snat_ports = self.world.snat_ports.clone();
        self.expected.bypass = self.world.bypass.clone();
        self.expected.external = self.world.external.clone();
        self.expected.marks = self.world.marks.clone();
        self
    }

    /// The packet came in a tunnel.
    #[must_use]
    pub const fn through(mut self, vni: u32, from: Ipv4Addr) -> Self {
        self.context.tunnel = Some((vni, from));
        self
    }

    /// The uplink has verified that it is from this node.
    #[must_use]
    pub const fn verified(mut self, node: u16) -> Self {
        self.context.verified = node;
        self.verifies(node)
    }

    /// The node that it must be verified to be from afterwards; 0 for none.
    #[must_use]
    pub const fn verifies(mut self, node: u16) -> Self {
        self.expected.verified = node;
        self
    }

    /// The hook must ask the kernel to decapsulate it, and be refused.
    #[must_use]
    pub const fn tries_decap(mut self) -> Self {
        self.expected.decap_refused = true;
        self
    }

    /// The frame was addressed to another host.
    #[must_use]
    pub const fn for_another_host(mut self) -> Self {
        self.context.other_host = true;
        self
    }

    /// The frame was tagged; 0 says a priority and no VLAN.
    #[must_use]
    pub const fn tagged(mut self, vlan: u16) -> Self {
        self.context.vlan = Some(vlan);
        self
    }

    /// The packet stands for several segments.
    #[must_use]
    pub const fn of_segments(mut self, segments: u32) -> Self {
        self.context.segments = segments;
        self
    }

    /// The node has several uplinks, of which the kernel's routes choose this one; 0 for none.
    #[must_use]
    pub const fn routed_to(mut self, interface: u32) -> Self {
        self.world.config.flags |= SEVERAL_UPLINKS;
        self.context.route = interface;
        self
    }

    /// The kernel's routes lead it out of the interface that it came in by, between these MACs.
    #[must_use]
    pub const fn back_to(mut self, next_hop: Mac, interface: Mac) -> Self {
        self.context.next_hop = Some([next_hop, interface]);
        self
    }

    /// Nothing more fits before the packet.
    #[must_use]
    pub const fn without_headroom(mut self) -> Self {
        self.context.no_headroom = true;
        self
    }

    /// What the hook must do, and the reason that it must count.
    #[must_use]
    pub fn is(mut self, verdict: Verdict, reason: Reason) -> Self {
        self.expected.verdict = verdict;
        self.counts(reason)
    }

    /// A reason that is counted on top.
    #[must_use]
    pub fn counts(mut self, reason: Reason) -> Self {
        let counter = self.counter();
        self.expected.reasons.insert(reason, counter);
        self
    }

    /// The service whose counter grows.
    #[must_use]
    pub fn serves(mut self, service: u16) -> Self {
        let counter = self.counter();
        self.expected.services.insert(service, counter);
        self
    }

    /// What the packet must be afterwards.
    #[must_use]
    pub fn becomes(mut self, packet: &Packet) -> Self {
        self.expected.packet = packet.bytes();
        self
    }

    /// The tunnel that it must leave in.
    #[must_use]
    pub const fn leaves_through(mut self, vni: u32, to: Ipv4Addr) -> Self {
        self.expected.tunnel = Some((vni, to));
        self
    }

    /// A client's flow that must be remembered afterwards: a new one as unconfirmed, and one that a
    /// SYN begins as in its handshake, too.
    #[must_use]
    pub fn remembers(self, (key, flow): (FlowKey, Flow)) -> Self {
        let is_known = self.world.flows.contains_key(&key);
        let mark = match (self.is_syn(), is_known) {
            (true, _) => UNCONFIRMED | HANDSHAKE,
            (false, false) => UNCONFIRMED,
            (false, true) => 0,
        };
        self.keeps((key, Flow { client_end: flow.client_end | mark, ..flow }))
    }

    /// If the packet is a SYN, the flow that it opens must be provisional.
    #[must_use]
    pub fn provisionally(mut self) -> Self {
        let mark = if self.is_syn() { PROVISIONAL } else { 0 };
        self.expected.flows.values_mut().for_each(|flow| flow.client_end |= mark);
        self
    }

    /// Whether the packet, with or without an Ethernet header, is an IPv4 SYN.
    fn is_syn(&self) -> bool {
        let ip = &self.packet[if self.packet[12..14] == [8, 0] { 14 } else { 0 }..];
        ip.get(9) == Some(&TCP) && ip.get(33) == Some(&SYN)
    }

    /// A flow that must be remembered afterwards as it is.
    #[must_use]
    pub fn keeps(mut self, (key, flow): (FlowKey, Flow)) -> Self {
        self.expected.flows.insert(key, flow);
        self
    }

    /// The ports that must be remembered for the later parts of a packet.
    #[must_use]
    pub fn tells(mut self, (key, ports): (FragmentKey, u32)) -> Self {
        self.expected.fragments.insert(key, ports);
        self
    }

    /// The slow paths that must be noted afterwards, and no others.
    #[must_use]
    pub fn leaves_slow_paths(mut self, slow_paths: &[(u32, u32)]) -> Self {
        self.expected.slow_paths = slow_paths.iter().copied().collect();
        self
    }

    /// An egress flow that must be remembered afterwards.
    #[must_use]
    pub fn translates(mut self, (key, flow): (SnatKey, SnatEntry)) -> Self {
        self.expected.snat.insert(key, flow);
        self
    }

    /// The same for one whose port no hash names.
    #[must_use]
    pub fn translates_apart(mut self, (key, flow): (SnatKey, SnatEntry)) -> Self {
        self.expected.snat_ports.insert(SnatFlow::of(&key, &flow), key.port);
        self.marks(Mark::Snat, u16::from_be(key.port)).translates((key, flow))
    }

    /// A mark that must be set afterwards.
    #[must_use]
    pub fn marks(mut self, mark: Mark, port: u16) -> Self {
        self.expected.marks.insert((mark, port));
        self
    }

    /// The round that must be stored for a node.
    #[must_use]
    pub fn stores(mut self, node: u16, round: u64) -> Self {
        self.expected.probes.insert(node, round);
        self
    }

    /// The number of bytes that the counters must show, where padding makes it another.
    #[must_use]
    pub fn of_bytes(mut self, bytes: u64) -> Self {
        for counter in self.expected.reasons.values_mut() {
            counter.bytes = bytes;
        }
        for counter in self.expected.services.values_mut() {
            counter.bytes = bytes;
        }
        self
    }

    fn counter(&self) -> Counter {
        let packets = u64::from(self.context.segments.max(1));
        Counter { packets, bytes: self.packet.len() as u64 }
    }
}

/// Runs all cases and says which ones came out differently, and how.
///
/// # Panics
/// When one did.
pub fn check(cases: &[Case], mut run: impl FnMut(&Case) -> Outcome) {
    let failures: Vec<String> = cases
        .iter()
        .filter_map(|case| {
            let outcome = run(case);
            (outcome != case.expected).then(|| Difference { case, outcome: &outcome }.to_string())
        })
        .collect();
    let (failed, all) = (failures.len(), cases.len());
    assert!(failures.is_empty(), "{failed} of {all} cases failed:\n{}", failures.join("\n"));
}

/// A case and what came of it instead.
struct Difference<'c> {
    case: &'c Case,
    outcome: &'c Outcome,
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (want, got) = (&self.case.expected, self.outcome);
        writeln!(f, "{:?}: {}", self.case.hook, self.case.name)?;
        if want.verdict != got.verdict {
            writeln!(f, "  verdict {:?}, not {:?}", got.verdict, want.verdict)?;
        }
        if want.tunnel != got.tunnel {
            writeln!(f, "  tunnel {:?}, not {:?}", got.tunnel, want.tunnel)?;
        }
        if want.verified != got.verified {
            writeln!(f, "  verified for node {}, not {}", got.verified, want.verified)?;
        }
        if want.decap_refused != got.decap_refused {
            writeln!(f, "  refused decapsulation: {}", got.decap_refused)?;
        }
        if want.reasons != got.reasons {
            writeln!(f, "  counted {:?}, not {:?}", got.reasons, want.reasons)?;
        }
        if want.services != got.services {
            writeln!(f, "  services {:?}, not {:?}", got.services, want.services)?;
        }
        if want.flows != got.flows {
            writeln!(f, "  flows {:?}, not {:?}", got.flows, want.flows)?;
        }
        if want.fragments != got.fragments {
            writeln!(f, "  fragments {:?}, not {:?}", got.fragments, want.fragments)?;
        }
        if want.slow_paths != got.slow_paths {
            writeln!(f, "  slow paths {:?}, not {:?}", got.slow_paths, want.slow_paths)?;
        }
        if want.other_macs != got.other_macs {
            writeln!(f, "  other MACs {:x?}, not {:x?}", got.other_macs, want.other_macs)?;
        }
        if want.snat != got.snat {
            writeln!(f, "  source NAT {:?}, not {:?}", got.snat, want.snat)?;
        }
        if (&want.snat_ports, &want.marks) != (&got.snat_ports, &got.marks) {
            writeln!(f, "  ports {:?}, not {:?}", got.snat_ports, want.snat_ports)?;
            writeln!(f, "  marks {:?}, not {:?}", got.marks, want.marks)?;
        }
        if want.probes != got.probes {
            writeln!(f, "  probes {:?}, not {:?}", got.probes, want.probes)?;
        }
        if want.ceded != got.ceded {
            writeln!(f, "  ceded {:?}, not {:?}", got.ceded, want.ceded)?;
        }
        if want.charged != got.charged {
            writeln!(f, "  charged {:?}, not {:?}", got.charged, want.charged)?;
        }
        if want.observed != got.observed {
            writeln!(f, "  observed {:?}, not {:?}", got.observed, want.observed)?;
        }
        if want.kept != got.kept {
            writeln!(f, "  kept {:?}, not {:?}", got.kept, want.kept)?;
        }
        if want.searches != got.searches {
            writeln!(f, "  {:?}, not {:?}", got.searches, want.searches)?;
        }
        if want.bypass != got.bypass {
            writeln!(f, "  {:x?}, not {:x?}", got.bypass, want.bypass)?;
        }
        if want.external != got.external {
            writeln!(f, "  {:?},\n  not {:?}", got.external, want.external)?;
        }
        if want.policy != got.policy {
            writeln!(f, "  {:?},\n  not {:?}", got.policy, want.policy)?;
        }
        if want.packet != got.packet {
            writeln!(f, "  {} bytes, {} expected", got.packet.len(), want.packet.len())?;
            let longest = want.packet.len().max(got.packet.len());
            for at in 0..longest {
                let (w, g) = (want.packet.get(at), got.packet.get(at));
                if w != g {
                    writeln!(f, "  byte {at}: {g:02x?}, not {w:02x?}")?;
                }
            }
        }
        Ok(())
    }
}
