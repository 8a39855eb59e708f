//! Network policies and the counts of calls, in both IP families.
//!
//! `LOCAL_PEER` has a policy by which `ASKER` and `REMOTE_PEER` may call its port 80, over TCP and
//! UDP. `LEAVER` has egress rules.

mod connections;
mod datagrams;
mod egress;
mod irregular;

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use shoal_datapath::abi::{
    CallEvent, CallKey, FORWARDER, Guard, HAS_POLICY, InterfaceKey, NO_PREVIOUS_OWNERS, Port,
    RuleKey, Seed, TaskKey,
};
use shoal_datapath::wire::protocol::{TCP, UDP};
use shoal_datapath::{Reason, Verdict};

use super::super::policy::{Noted, OWN_NAMESPACE, Tables};
use super::super::{Case, Hook, Outcome, host, packet::Packet, packet::frame, world::*};

/// The port of every caller.
const FROM: u16 = 40_000;
/// The port that the rules allow.
const ALLOWED: u16 = 80;
/// The number of the access list, and of its port set.
const LIST: u64 = 0x1_0000_0002;
const PORTS: u64 = 0x2_0000_0002;
/// An address of the overlay network that this node has not heard of.
const NEWCOMER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 61);

pub fn cases() -> Vec<Case> {
    let mut all = Vec::new();
    for (is_ipv6, family) in [(false, "IPv4"), (true, "IPv6")] {
        let direct = Call { is_ipv6, caller: REMOTE_PEER, called: LOCAL_PEER, port: ALLOWED };
        let mut add = |cases: Vec<Case>, way: &str| {
            let named =
                |it: Case| Case { name: format!("{} ({way}{family})", it.name).leak(), ..it };
            all.extend(cases.into_iter().map(named).map(completed));
        };
        for (caller, called, way) in [
            (REMOTE_PEER, LOCAL_PEER, "from a tunnel to a task's address, "),
            (REMOTE_PEER, LOCAL_VIP, "from a tunnel to a virtual IP, "),
            (ASKER, LOCAL_PEER, "from a local task to a task's address, "),
            (ASKER, LOCAL_VIP, "from a local task to a virtual IP, "),
        ] {
            let call = Call { caller, called, ..direct };
            add([connections::by_any_way(call), datagrams::by_any_way(call)].concat(), way);
        }
        let others = [connections::cases, datagrams::cases, irregular::cases, egress::cases];
        add(others.into_iter().flat_map(|cases| cases(direct)).collect(), "");
    }
    all
}

/// These cases state the verdict, the packet, the reasons and what the policy notes. Other cases
/// say what becomes of flows and counters, so those must only be the same in the kernel as on the
/// host.
fn completed(case: Case) -> Case {
    let mut usual = host::run(&case);
    let Outcome { verdict, packet, tunnel, reasons, policy, observed, .. } = case.expected;
    usual.reasons.retain(|it, _| *it == Reason::FlowNew || reasons.contains_key(it));
    let reasons = reasons.into_iter().chain(std::mem::take(&mut usual.reasons)).collect();
    Case {
        expected: Outcome { verdict, packet, tunnel, reasons, policy, observed, ..usual },
        ..case
    }
}

/// `LOCAL_PEER` on its network.
fn interface() -> InterfaceKey {
    InterfaceKey::overlay(TaskKey::new(OVERLAY, &bytes(LOCAL_PEER)))
}

/// Gives an interface the list [`LIST`], which allows these ports for these addresses.
fn watch(case: &mut Case, interface: InterfaceKey, addresses: [IpAddr; 2], port: u16) {
    let tables = &mut case.world.policy;
    *tables = Tables::watched();
    let guard = Guard { enforced: LIST, namespace: Guard::NO_NAMESPACE, ..Guard::default() };
    tables.guards.insert(interface, guard);
    tables.rules.extend(addresses.map(|it| (RuleKey::new(LIST, bytes(it), 128), PORTS)));
    let member = |protocol| RuleKey::new(PORTS, Port::new(protocol, port).prefix(), Port::BITS);
    tables.rules.extend([TCP, UDP].map(|protocol| (member(protocol), 1)));
    case.expected.policy = Some(Noted::default());
}

/// Gives `LOCAL_PEER` its policy, for this port.
pub(super) fn guarded(mut case: Case, port: u16) -> Case {
    watch(&mut case, interface(), [ASKER.into(), REMOTE_PEER.into()], port);
    case.world.endpoints.entry(LOCAL_PEER_MAC).and_modify(|it| it.flags |= HAS_POLICY);
    case
}

fn without_policy(world: &mut World) {
    world.endpoints.values_mut().for_each(|it| it.flags &= !HAS_POLICY);
    world.policy.guards.clear();
}

fn log_only(world: &mut World) {
    world.policy.guards.values_mut().for_each(|it| (it.enforced, it.logged) = (0, LIST));
}

fn allow_all_protocols(world: &mut World) {
    world.policy.rules.insert(RuleKey::new(PORTS, [0; 16], 0), 1);
}

/// The daemon has removed all rules, and has replaced the seed.
fn forbid_all(world: &mut World) {
    world.policy.rules.clear();
    world.policy.seeds[Seed::Clearances as usize] += 1;
}

fn make_forwarder(world: &mut World) {
    let endpoint = world.endpoints.get_mut(&LOCAL_PEER_MAC).expect("it is a local task");
    (endpoint.ifindex, endpoint.gateway) = (FORWARDER, LOCAL_PEER_MAC);
}

/// A flow between a peer and `LOCAL_PEER`, whichever has begun it.
#[derive(Clone, Copy)]
struct Call {
    is_ipv6: bool,
    /// The peer.
    caller: Ipv4Addr,
    /// The address by which the peer knows the task.
    called: Ipv4Addr,
    /// The task's port.
    port: u16,
}

impl Call {
    /// The same flow at a port that no rule allows.
    const fn forbidden(self) -> Self {
        Self { port: ALLOWED + 1, ..self }
    }

    const fn by(self, caller: Ipv4Addr) -> Self {
        Self { caller, ..self }
    }

    /// An address in this call's family.
    fn address(self, address: Ipv4Addr) -> IpAddr {
        if self.is_ipv6 { beside(address).into() } else { address.into() }
    }

    /// An IP header without MACs.
    fn ip(self, source: Ipv4Addr, destination: Ipv4Addr) -> Packet {
        frame([0; 6], [0; 6]).ip(self.address(source), self.address(destination))
    }

    /// The peer sends a packet, which must be translated for the task.
    fn sends(self, name: &'static str, content: impl Fn(Packet) -> Packet) -> Case {
        let packet = content(self.ip(self.caller, self.called));
        let case = match self.caller {
            ASKER => Case::new(Hook::OverlayTc, name, &packet.between(GATEWAY_MAC, ASKER_MAC)),
            _ => Case::new(Hook::MeshTc, name, &packet.between(LOCAL_PEER_MAC, NO_PREVIOUS_OWNERS))
                .through(OVERLAY, THERE),
        };
        self.reaches_task(guarded(case, ALLOWED), content)
    }

    fn reaches_task(self, case: Case, content: impl Fn(Packet) -> Packet) -> Case {
        case.becomes(
            &content(self.ip(self.caller, LOCAL_PEER)).between(LOCAL_PEER_MAC, GATEWAY_MAC),
        )
    }

    /// The task sends a packet, which must reach the peer.
    fn responds(self, name: &'static str, content: impl Fn(Packet) -> Packet) -> Case {
        let packet = content(self.ip(LOCAL_PEER, self.caller)).between(GATEWAY_MAC, LOCAL_PEER_MAC);
        self.reaches_peer(guarded(Case::new(Hook::OverlayTc, name, &packet), ALLOWED), content)
    }

    fn reaches_peer(self, case: Case, content: impl Fn(Packet) -> Packet) -> Case {
        let packet = content(self.ip(self.called, self.caller));
        match self.caller {
            ASKER => case
                .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
                .becomes(&packet.between(ASKER_MAC, GATEWAY_MAC)),
            _ => case
                .is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
                .leaves_through(OVERLAY, THERE)
                .becomes(&packet.between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS)),
        }
    }

    /// The peer's packet must be counted as denied, and get this response.
    fn refuses(self, case: Case, protocol: u8, response: impl Fn(Packet) -> Packet) -> Case {
        let case = case.counts(Reason::PolicyDenied).notes(self.key(protocol, CallEvent::Denied));
        self.reaches_peer(case, |ip| response(ip.id(0)))
    }

    /// ICMP's "port unreachable", which quotes a packet's IP header and so many bytes more.
    fn unreachable(self, ip: Packet, about: &Packet, quoted: usize) -> Packet {
        let (kind, code) = if self.is_ipv6 { (1, 4) } else { (3, 3) };
        ip.icmp(kind, code, 0).quotes(about, quoted)
    }

    fn ping(self, ip: Packet) -> Packet {
        ip.icmp(if self.is_ipv6 { 128 } else { 8 }, 0, 77 << 16 | 1).payload(b"abcdefgh")
    }

    /// The number of ICMP in this family.
    const fn icmp(self) -> u8 {
        if self.is_ipv6 { 58 } else { 1 }
    }

    /// The first or the last fragment of a datagram to [`Self::port`].
    fn fragment(self, ip: Packet, is_first: bool) -> Packet {
        let header = [FROM, self.port, 24, 0x0101].map(u16::to_be_bytes).concat();
        let data = if is_first { [header, vec![7; 8]].concat() } else { vec![7; 8] };
        self.part(ip, UDP, is_first, &data)
    }

    /// A fragment of any protocol. The first has 16 bytes.
    fn part(self, ip: Packet, protocol: u8, is_first: bool, data: &[u8]) -> Packet {
        if self.is_ipv6 {
            let header = [protocol, 0, 0, if is_first { 1 } else { 16 }, 0, 0, 0, 9];
            ip.protocol(44).payload(&[&header, data].concat())
        } else {
            ip.protocol(protocol).fragment(if is_first { 0x2000 } else { 2 }).payload(data)
        }
    }

    /// Under what an event of this call is counted.
    fn key(self, protocol: u8, event: CallEvent) -> CallKey {
        let (remote, port) = (bytes(self.caller), Port::new(protocol, self.port));
        CallKey { interface: interface(), remote, port, event: event as u32 }
    }

    /// The task listens at its port.
    fn listens(self, mut case: Case) -> Case {
        case.context.listener = Some(self.port);
        case.when(own_namespace)
    }

    /// The task has a socket for this connection.
    fn has_socket(self, mut case: Case) -> Case {
        let ends = [(self.caller, FROM), (LOCAL_PEER, self.port)];
        case.context.connection = Some(ends.map(|(ip, port)| SocketAddrV4::new(ip, port)));
        case.when(own_namespace)
    }
}

fn own_namespace(world: &mut World) {
    world.policy.guards.values_mut().for_each(|it| it.namespace = OWN_NAMESPACE);
}

impl Case {
    /// The task's policy must let the packet pass.
    fn passes_policy(self) -> Self {
        self.is(Verdict::peer(INTERFACE), Reason::PolicyPassed)
    }

    /// The same packet, so many seconds ago.
    const fn ago(mut self, seconds: u32) -> Self {
        self.world.now = NOW - seconds;
        self
    }

    /// The tables hold what an earlier packet has left, but for its counts.
    fn after_packet(self, earlier: &Self) -> Self {
        let Outcome { flows, fragments, snat, .. } = host::run(earlier);
        self.when(|world| {
            world.policy.caches = host::caches(earlier);
            (world.flows, world.fragments, world.snat) = (flows, fragments, snat);
        })
    }

    fn noted(&mut self) -> &mut Noted {
        self.expected.policy.as_mut().expect("the case watches its policy")
    }

    /// A count that must be 1 afterwards.
    fn notes(mut self, key: CallKey) -> Self {
        self.noted().calls.insert(key, 1);
        self
    }

    /// The flow must get a clearance.
    pub(super) fn gets_clearance(mut self) -> Self {
        self.noted().is_cleared = true;
        self
    }

    /// The UDP flow's entry must be written.
    fn notes_exchange(mut self) -> Self {
        self.noted().is_exchanged = true;
        self
    }
}
