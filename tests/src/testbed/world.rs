//! The tables of the cases: a small cluster as node 1 sees it.
//!
//! Node 1 (`HERE`) has the uplink, the VXLAN device and the tasks `TASK` and `SECOND`; node 2
//! (`THERE`) and node 3 (`THIRD`) are remote. Service 5 is published at 8080/tcp and 5353/udp,
//! service 6, whose task is local, at 9090/tcp and 9053/udp, service 7 has a ring without backends
//! and service 8 no ring at all. Service 9, at 6060/tcp, has a big one.
//!
//! `LEAVER` is a task here that has egress and nothing else.
//!
//! On the overlay network 4096 are `ASKER` and `LOCAL_PEER` here, and `REMOTE_PEER` on node 2. The
//! latter two are what the addresses `LOCAL_VIP` and `REMOTE_VIP` lead to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, LazyLock};

use shoal_datapath::abi::{
    ABI_VERSION, ANY_IPV4, ANY_IPV6, ANY_WAY, Address, AddressLink, BIG_RING_SIZE, Backend, Client,
    Config, EGRESS, Endpoint, Flow, FlowKey, FragmentKey, Frontend, Limit, Mac, Mark, NextHop,
    Node, OTHER_MAC_WAYS, Peer, PeerKey, Published, RESTRICTED, RING_SIZE, Run, Runs, SERVES, Slot,
    SnatEntry, SnatFlow, SnatKey, Uplink, ring_key,
};
use shoal_datapath::lb::deny_bitmap::{DENY_ROWS, DenyRow, mark_denied};
use shoal_datapath::nat::host_link;
use shoal_datapath::wire::ip::{V4, V6, mapped};
use shoal_datapath::wire::protocol::Protocol;

/// The client.
pub const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 100);
/// This node.
pub const HERE: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 1);
/// This node at its second uplink.
pub const SECOND_HERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 88);
/// Another node.
pub const THERE: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 2);
/// The third node.
pub const THIRD: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 3);
/// The local task.
pub const TASK: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);
/// The other local task, which is in no ring.
pub const SECOND: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 4);
/// A task's address where its interface leads to external networks alone, the same for every such
/// task.
pub const LEAVER: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 2);
/// No node's address.
pub const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 66);

/// MAC of the uplink.
pub const UPLINK_MAC: Mac = [0x02, 0, 0, 0x88, 0, 1];
/// MAC of the router, or whoever hands us the packet.
pub const ROUTER_MAC: Mac = [0x02, 0, 0, 0x88, 0, 0xfe];
/// MAC of the next hop towards node 2.
pub const THERE_MAC: Mac = [0x02, 0, 0, 0x88, 0, 2];
/// MAC of the local task.
pub const TASK_MAC: Mac = [0x02, 0x42, 10, 0, 0, 3];
/// MAC of the other local task.
pub const SECOND_MAC: Mac = [0x02, 0x42, 10, 0, 0, 4];
/// MAC of `LEAVER`.
pub const LEAVER_MAC: Mac = [0x0a, 1, 2, 3, 4, 5];
/// MAC of the local task's gateway.
pub const GATEWAY_MAC: Mac = [0x02, 0x42, 10, 0, 0, 1];
/// MAC of the remote task.
pub const REMOTE_MAC: Mac = [0x02, 0x42, 10, 0, 0, 7];
/// MAC of the previous owner's task.
pub const PREVIOUS_MAC: Mac = [0x02, 0x42, 10, 0, 0, 9];

/// Index of the interface that a test packet comes in by: the kernel takes the loopback.
pub const INTERFACE: u32 = 1;
/// Index of the uplink.
pub const UPLINK: u32 = 66;
/// Index of the second uplink, which the node need not know of.
pub const SECOND_UPLINK: u32 = 67;
/// Index of the VXLAN device.
pub const VXLAN: u32 = 77;
/// Index of the WireGuard device.
pub const WIREGUARD: u32 = 78;
/// Index of the host link's peer.
pub const HOST_LINK: u32 = 79;
/// The underlay's VXLAN port.
pub const VXLAN_PORT: u16 = 4789;
/// The first and the number of the SNAT ports for connections from a privileged port.
pub const PRIVILEGED_PORTS: [u16; 2] = [512, 88];

/// Number of the backend on node 2.
pub const REMOTE_BACKEND: u32 = 65_547;
/// Number of the backend on this node.
pub const LOCAL_BACKEND: u32 = 12;
/// Number of a backend on node 3 that is a previous owner.
pub const PREVIOUS_BACKEND: u32 = 131_085;
/// Number of the other backend on this node.
pub const SECOND_BACKEND: u32 = 524_287;
/// Number that no backend has.
pub const NO_BACKEND: u32 = 99;

/// Service of a remote task.
pub const REMOTE_SERVICE: u16 = 5;
/// Service of a local task.
pub const LOCAL_SERVICE: u16 = 6;
/// Service whose ring has no backend.
pub const EMPTY_SERVICE: u16 = 7;
/// Service that has no ring.
pub const RINGLESS_SERVICE: u16 = 8;
/// Service of many remote tasks, which has a big ring.
pub const BIG_SERVICE: u16 = 9;

/// The second at which every packet comes. A UDP flow's stamp is zero then.
pub const NOW: u32 = 1 << 20;

/// The overlay network.
pub const OVERLAY: u32 = 4_096;
/// A task here that is of no service with an address.
pub const ASKER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 4);
/// A service's task here.
pub const LOCAL_PEER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 3);
/// A service's task on node 2.
pub const REMOTE_PEER: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 7);
/// Address of the service that `LOCAL_PEER` is of.
pub const LOCAL_VIP: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 2);
/// Address of the service that `REMOTE_PEER` is of.
pub const REMOTE_VIP: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 12);
/// MAC of `ASKER`.
pub const ASKER_MAC: Mac = [0x06, 0, 0x10, 0, 0, 34];
/// MAC of `LOCAL_PEER`.
pub const LOCAL_PEER_MAC: Mac = [0x06, 0, 0x10, 0, 0, 33];
/// MAC of `REMOTE_PEER`.
pub const REMOTE_PEER_MAC: Mac = [0x06, 0, 0x10, 0, 0, 35];
/// Number of `LOCAL_PEER`.
pub const LOCAL_PEER_BACKEND: u32 = 33;
/// Number of `ASKER`.
pub const ASKER_BACKEND: u32 = 34;
/// Number of `REMOTE_PEER`.
pub const REMOTE_PEER_BACKEND: u32 = 35;
/// What all IPv6 addresses begin with.
pub const PREFIX: [u8; 12] = [0xfd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];

/// The IPv6 address of whoever has this IPv4 address.
pub fn beside(address: Ipv4Addr) -> Ipv6Addr {
    if let Some(own) = [HERE, SECOND_HERE].into_iter().find(|it| on_host_link(*it) == address) {
        return host_link::source::<V6>(&beside(own).octets()).into();
    }
    let [a, b, c, d] = address.octets();
    if a == 127 {
        return Ipv6Addr::LOCALHOST;
    }
    let (high, low) = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
    // A node's address for its own clients.
    if a == 198 && b == 19 {
        return Ipv6Addr::new(0xfd73, 0x686f, 0x616c, 0, 0, 0, high, low);
    }
    Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 1, high, low)
}

/// The address from which tasks ask this address of their host.
pub fn on_host_link(own: Ipv4Addr) -> Ipv4Addr {
    let [.., a, b, c, d] = host_link::source::<V4>(&bytes(own));
    Ipv4Addr::new(a, b, c, d)
}

/// Ring of `LOCAL_VIP`.
pub const LOCAL_RING: u16 = 20;
/// Ring of `REMOTE_VIP`.
pub const REMOTE_RING: u16 = 21;

/// The entries of `OTHER_MACS` that the three nodes can have.
pub const OTHER_MACS: std::ops::Range<u32> = 0..4 * OTHER_MAC_WAYS;

/// A ring. Cases share them, because thousands of copies would exceed a guest's memory.
pub type Slots = Arc<[Slot]>;

static RINGS: LazyLock<BTreeMap<u16, Slots>> = LazyLock::new(|| {
    let ring = |backend, size| Slots::from(vec![Slot::new(backend, [0; 2]); size]);
    BTreeMap::from([
        (REMOTE_SERVICE, ring(REMOTE_BACKEND, RING_SIZE)),
        (LOCAL_SERVICE, ring(LOCAL_BACKEND, RING_SIZE)),
        (EMPTY_SERVICE, ring(0, RING_SIZE)),
        (BIG_SERVICE, ring(REMOTE_BACKEND, BIG_RING_SIZE)),
        (LOCAL_RING, ring(LOCAL_PEER_BACKEND, RING_SIZE)),
        (REMOTE_RING, ring(REMOTE_PEER_BACKEND, RING_SIZE)),
    ])
});

/// What all tables hold.
#[derive(Clone, Debug)]
pub struct World {
    /// This node's configuration.
    pub config: Config,
    /// Published ports.
    pub frontends: BTreeMap<(Protocol, u16), Frontend>,
    /// Addresses that serve frontends.
    pub addresses: Vec<IpAddr>,
    /// The node's other addresses.
    pub silent: Vec<IpAddr>,
    /// Source addresses of tasks' flows, by interface.
    pub uplinks: BTreeMap<u32, Uplink>,
    /// Clients of restricted services, by the bits that they share.
    pub allowed: BTreeSet<(u32, Client)>,
    /// Denied clients, in the same way.
    pub denied: BTreeSet<(u32, Client)>,
    /// Whether the bitmap of long deny lists is in front of them.
    pub has_deny_bitmap: bool,
    /// Ports on one address, by their index and the address.
    pub bound: BTreeMap<(u32, IpAddr), Frontend>,
    /// Rate limits by service.
    pub limits: BTreeMap<u16, Limit>,
    /// The cells of clients that are not zero.
    pub cells: BTreeMap<u32, u64>,
    /// Floating IPs, with their flags.
    pub floating: BTreeMap<IpAddr, u32>,
    /// Rings by service.
    pub rings: BTreeMap<u16, Slots>,
    /// Local rings by service. The kernel keeps those of earlier cases.
    pub local_rings: BTreeMap<u16, Slots>,
    /// Which local tasks keep the client.
    pub kept: super::clients::Kept,
    /// Pins, notes and budgets.
    pub searches: super::search::Searches,
    /// Tags, hints and paths.
    pub bypass: super::bypass::Tables,
    /// Forwarders and bindings.
    pub external: super::external::Tables,
    /// Network policies.
    pub policy: super::policy::Tables,
    /// The second of the node's clock. In the kernel it is always [`NOW`].
    pub now: u32,
    /// Backends by number.
    pub backends: BTreeMap<u32, Backend>,
    /// Nodes by number.
    pub nodes: BTreeMap<u16, Node>,
    /// Node numbers by address.
    pub node_numbers: BTreeMap<Address, u32>,
    /// Local tasks by MAC.
    pub endpoints: BTreeMap<Mac, Endpoint>,
    /// What addresses of overlay networks stand for.
    pub peers: BTreeMap<PeerKey, Peer>,
    /// Remembered flows.
    pub flows: BTreeMap<FlowKey, Flow>,
    /// Remembered egress flows.
    pub snat: BTreeMap<SnatKey, SnatEntry>,
    /// The ports of those whose port no hash names, network order.
    pub snat_ports: BTreeMap<SnatFlow, u16>,
    /// Published UDP ports by their owners.
    pub published: BTreeMap<u64, Published>,
    /// The links of addresses.
    pub address_links: BTreeMap<Address, AddressLink>,
    /// The second at which a probe has last shown other routes; 0 for never.
    pub outdated_at: u32,
    /// Marked ports.
    pub marks: BTreeSet<(Mark, u16)>,
    /// Ports of packets in several parts.
    pub fragments: BTreeMap<FragmentKey, u32>,
    /// Until which millisecond flows take the VXLAN device, by their index.
    pub slow_paths: BTreeMap<u32, u32>,
    /// The one entry of `NEXT_HOPS` that the programs use in the test bed.
    pub next_hop: NextHop,
    /// XDP's runs, by their index.
    pub runs: BTreeMap<usize, Run>,
    /// By whether they are IPv6 and by their first bytes, the classes of addresses.
    pub route_classes: BTreeMap<(bool, [u8; 2]), [u8; 2]>,
    /// Claimed and admitted source MACs of nodes, by their index.
    pub other_macs: BTreeMap<u32, [u64; 2]>,
    /// The connection whose events are counted.
    pub watched: Option<super::connections::Watched>,
}

/// An address as the tables have it.
pub fn bytes(address: impl Into<IpAddr>) -> Address {
    match address.into() {
        IpAddr::V4(address) => mapped(address.octets()),
        IpAddr::V6(address) => address.octets(),
    }
}

/// An uplink with this address, and the one beside it.
pub fn uplink_of(address: Ipv4Addr) -> Uplink {
    Uplink { address: bytes(address), address6: bytes(beside(address)), flags: 0, mtu: 1500 }
}

/// An address of a network, as the table has it.
pub fn peer_key(vni: u32, address: Ipv4Addr) -> PeerKey {
    PeerKey { address: mapped(address.octets()), vni, pad: 0 }
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    /// A CPU's value of `RUNS`.
    pub fn all_runs(&self) -> Runs {
        std::array::from_fn(|index| self.runs.get(&index).copied().unwrap_or_default())
    }

    /// The cluster of the header.
    pub fn new() -> Self {
        let frontend =
            |service, target_port| Frontend { service, target_port, ..Default::default() };
        let backend = |address: [u8; 4], mac, node, service| Backend {
            address: bytes(beside(address.into())),
            mac,
            node,
            service,
            ..Backend::default()
        };
        let endpoint = |address: Ipv4Addr| Endpoint {
            address: mapped(address.octets()),
            ifindex: INTERFACE,
            gateway: GATEWAY_MAC,
            vni: 0,
            prefix: PREFIX,
            ..Endpoint::default()
        };
        let endpoint = |address, backend| endpoint(address).with_backend(backend);
        let on_overlay = |address, backend| Endpoint { vni: OVERLAY, ..endpoint(address, backend) };
        let task = |backend, ring| Peer { backend, ring, state: 0 };
        let service = |ring| Peer { ring, ..Peer::default() };
        let node = |address: Ipv4Addr, next_hop, ifindex| Node {
            address: mapped(address.octets()),
            next_hop,
            source: UPLINK_MAC,
            ifindex,
            mtu: 1500,
            inner_mtu: 0,
            flags: ANY_WAY,
            number: address.octets()[3].into(),
        };
        let nodes = BTreeMap::from([
            (1, node(HERE, [0; 6], 0)),
            (2, node(THERE, THERE_MAC, INTERFACE)),
            (3, node(THIRD, [0x02, 0, 0, 0x88, 0, 3], INTERFACE)),
        ]);
        Self {
            config: Config {
                overruled: [0; 2],
                abi: ABI_VERSION,
                uplink: UPLINK,
                vxlan: VXLAN,
                vxlan_port: VXLAN_PORT,
                node: 1,
                address: mapped(HERE.octets()),
                address4: HERE.octets(),
                spare_ports: [0; 2],
                flags: 0,
                encryption: 0,
                wireguard: WIREGUARD,
                encryption_digest: 0,
                device_ports: [32_768, 28_231],
                bypass_port: 0,
                routes_digest: 0,
                checks_digest: 0,
                checked_at: 0,
                managed_at: NOW,
                floating_priority: 1,
                host_link: HOST_LINK,
            },
            frontends: BTreeMap::from([
                ((Protocol::Tcp, 8080), frontend(REMOTE_SERVICE, 80)),
                ((Protocol::Udp, 5353), frontend(REMOTE_SERVICE, 53)),
                ((Protocol::Tcp, 9090), frontend(LOCAL_SERVICE, 90)),
                ((Protocol::Udp, 9053), frontend(LOCAL_SERVICE, 53)),
                ((Protocol::Tcp, 7070), frontend(EMPTY_SERVICE, 70)),
                ((Protocol::Tcp, 7171), frontend(RINGLESS_SERVICE, 71)),
                ((Protocol::Tcp, 6060), frontend(BIG_SERVICE, 60)),
            ]),
            addresses: vec![HERE.into(), beside(HERE).into()],
            silent: vec![SECOND_HERE.into(), beside(SECOND_HERE).into()],
            uplinks: BTreeMap::from([
                (UPLINK, uplink_of(HERE)),
                (SECOND_UPLINK, uplink_of(SECOND_HERE)),
            ]),
            allowed: BTreeSet::new(),
            denied: BTreeSet::new(),
            has_deny_bitmap: false,
            bound: BTreeMap::new(),
            limits: BTreeMap::new(),
            cells: BTreeMap::new(),
            floating: BTreeMap::new(),
            local_rings: BTreeMap::new(),
            kept: BTreeMap::new(),
            searches: <_>::default(),
            bypass: <_>::default(),
            external: <_>::default(),
            policy: <_>::default(),
            now: NOW,
            rings: RINGS.clone(),
            backends: BTreeMap::from([
                (REMOTE_BACKEND, backend([10, 0, 0, 7], REMOTE_MAC, 2, REMOTE_SERVICE)),
                (LOCAL_BACKEND, backend(TASK.octets(), TASK_MAC, 1, LOCAL_SERVICE)),
                (PREVIOUS_BACKEND, backend([10, 0, 0, 9], PREVIOUS_MAC, 3, LOCAL_SERVICE)),
                (SECOND_BACKEND, backend(SECOND.octets(), SECOND_MAC, 1, LOCAL_SERVICE)),
                (LOCAL_PEER_BACKEND, backend(LOCAL_PEER.octets(), LOCAL_PEER_MAC, 1, LOCAL_RING)),
                (ASKER_BACKEND, backend(ASKER.octets(), ASKER_MAC, 1, 0)),
                (
                    REMOTE_PEER_BACKEND,
                    backend(REMOTE_PEER.octets(), REMOTE_PEER_MAC, 2, REMOTE_RING),
                ),
            ]),
            node_numbers: nodes.iter().map(|(n, node)| (node.address, u32::from(*n))).collect(),
            nodes,
            endpoints: BTreeMap::from([
                (TASK_MAC, endpoint(TASK, LOCAL_BACKEND)),
                (SECOND_MAC, endpoint(SECOND, SECOND_BACKEND)),
                (LOCAL_PEER_MAC, on_overlay(LOCAL_PEER, LOCAL_PEER_BACKEND)),
                (ASKER_MAC, on_overlay(ASKER, ASKER_BACKEND)),
                (LEAVER_MAC, Endpoint { flags: EGRESS, ..endpoint(LEAVER, 0) }),
            ]),
            peers: BTreeMap::from([
                (peer_key(OVERLAY, LOCAL_PEER), task(LOCAL_PEER_BACKEND, LOCAL_RING)),
                (peer_key(OVERLAY, ASKER), task(ASKER_BACKEND, 0)),
                (peer_key(OVERLAY, REMOTE_PEER), task(REMOTE_PEER_BACKEND, REMOTE_RING)),
                (peer_key(OVERLAY, LOCAL_VIP), service(LOCAL_RING)),
                (peer_key(OVERLAY, REMOTE_VIP), service(REMOTE_RING)),
            ]),
            flows: BTreeMap::new(),
            fragments: BTreeMap::new(),
            slow_paths: BTreeMap::new(),
            next_hop: NextHop::default(),
            runs: BTreeMap::new(),
            route_classes: BTreeMap::new(),
            other_macs: BTreeMap::new(),
            watched: None,
            snat: BTreeMap::new(),
            snat_ports: BTreeMap::new(),
            published: BTreeMap::new(),
            address_links: BTreeMap::new(),
            outdated_at: 0,
            marks: BTreeSet::new(),
        }
    }

    /// Tables with nothing in them.
    pub fn empty() -> Self {
        Self {
            config: Config::default(),
            frontends: BTreeMap::new(),
            addresses: Vec::new(),
            silent: Vec::new(),
            uplinks: BTreeMap::new(),
            allowed: BTreeSet::new(),
            denied: BTreeSet::new(),
            has_deny_bitmap: false,
            bound: BTreeMap::new(),
            limits: BTreeMap::new(),
            cells: BTreeMap::new(),
            floating: BTreeMap::new(),
            local_rings: BTreeMap::new(),
            kept: BTreeMap::new(),
            searches: <_>::default(),
            bypass: <_>::default(),
            external: <_>::default(),
            policy: <_>::default(),
            now: NOW,
            rings: BTreeMap::new(),
            backends: BTreeMap::new(),
            nodes: BTreeMap::new(),
            node_numbers: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            peers: BTreeMap::new(),
            flows: BTreeMap::new(),
            fragments: BTreeMap::new(),
            slow_paths: BTreeMap::new(),
            next_hop: NextHop::default(),
            runs: BTreeMap::new(),
            route_classes: BTreeMap::new(),
            other_macs: BTreeMap::new(),
            watched: None,
            snat: BTreeMap::new(),
            snat_ports: BTreeMap::new(),
            published: BTreeMap::new(),
            address_links: BTreeMap::new(),
            outdated_at: 0,
            marks: BTreeSet::new(),
        }
    }

    /// Restricts every service to these networks of IPv4, and to the like of IPv6.
    ///
    /// * `prefix` - bits of the addresses that count.
    pub fn restrict(&mut self, networks: &[Ipv4Addr], prefix: u32) {
        for frontend in self.frontends.values_mut() {
            frontend.flags |= RESTRICTED;
            for network in networks {
                let client =
                    |family, address| Client { service: frontend.service, family, address };
                let bits = Client::BITS - 32 + prefix;
                self.allowed.insert((bits, client(4, bytes(*network))));
                self.allowed.insert((bits, client(6, bytes(beside(*network)))));
            }
        }
    }

    /// The flags of one of the node's addresses: each that serves has a bit of its own, by which a
    /// port can be left to the host there.
    pub fn own_address(&self, address: IpAddr) -> Option<u32> {
        let Some(place) = self.addresses.iter().position(|own| *own == address) else {
            return self
                .silent
                .contains(&address)
                .then_some(0)
                .or_else(|| self.floating.get(&address).copied());
        };
        let family = if address.is_ipv4() { ANY_IPV4 } else { ANY_IPV6 };
        Some(SERVES | family | ANY_IPV6 << (1 + place))
    }

    /// The bitmap of the denied clients.
    pub fn deny_bitmap(&self) -> Vec<DenyRow> {
        let mut rows = vec![[0; _]; DENY_ROWS as usize];
        self.denied.iter().for_each(|prefix| mark_denied(&mut rows, *prefix));
        rows
    }

    /// The ring of a key.
    pub fn ring(&self, key: u32) -> Option<&Slots> {
        let rings = if key >> 16 == 0 { &self.rings } else { &self.local_rings };
        rings.get(&u16::try_from(key & 0xffff).ok()?)
    }

    /// The rings by their keys.
    pub fn all_rings(&self) -> BTreeMap<u32, &Slots> {
        let common = self.rings.iter().map(|(service, ring)| (ring_key(*service, false), ring));
        let local = self.local_rings.iter().map(|(service, ring)| (ring_key(*service, true), ring));
        common.chain(local).collect()
    }

    /// Gives a service's slots a backend and previous owners.
    pub fn fill(&mut self, service: u16, backend: u32, previous_owners: [u32; 2]) {
        self.rings.insert(service, vec![Slot::new(backend, previous_owners); RING_SIZE].into());
    }
}

/// A flow from the client's port 40000 to the local task, as the backend node remembers it.
///
/// * `port` - the frontend's.
/// * `node` - the ingress node's number, which asked at `frontend`.
pub fn flow(
    protocol: Protocol,
    task_port: u16,
    frontend: Ipv4Addr,
    port: u16,
    node: u16,
) -> (FlowKey, Flow) {
    let key = FlowKey {
        client: mapped(CLIENT.octets()),
        task: mapped(TASK.octets()),
        client_port: 40_000_u16.to_be(),
        task_port: task_port.to_be(),
        protocol: protocol.number().into(),
    };
    let flow = Flow {
        frontend: mapped(frontend.octets()),
        frontend_port: port.to_be(),
        node,
        client_port: key.client_port,
        ..Flow::default()
    };
    (key, flow)
}

/// Destination and source MAC as the words that they are in a frame.
pub fn mac_words(macs: [Mac; 2]) -> [u32; 3] {
    std::array::from_fn(|nth| u32::from_le_bytes(macs.as_flattened().as_chunks().0[nth]))
}
