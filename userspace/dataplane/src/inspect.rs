//! Read-only inspection of the kernel's maps and counters, for users.
//!
//! By the pinned maps, so that it neither waits for whoever owns the data plane nor holds it up. A
//! client's way is found by the datapath's own choice over the live tables: [`MapReader::explain`]
//! says what the next packet would meet.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, ArrayOfMaps, HashMap, MapData, MapError};
use shoal_datapath::abi::{
    Address, AddressLink, BACKENDS_MAX, BIG_RING_SIZE, Backend, BoundKey, Client, Config,
    FRONTENDS_MAX, FlowKey, Frontend, LEFT_TO_HOST, NODES_MAX, Node, RING_SIZE, Ring,
    SENDS_ENCRYPTED, SERVES, Slot, maps,
};
use shoal_datapath::hash::{ALTERNATE_PORTS, alternate_port, slot};
use shoal_datapath::lb::Steered;
use shoal_datapath::lb::rate_limit::Admission;
use shoal_datapath::lb::screening::{Miss, Origin, ScreeningTables};
use shoal_datapath::lb::select::{Choice, Details, choose};
use shoal_datapath::search::pins::{PinTables, pinned};
use shoal_datapath::wire::ip::{Coverage, Family, Ip, V4, V6};
pub use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::wire::protocol::frontend_index;
use shoal_datapath::{lb::LbTables, node::NodeTables};
use shoal_routing::keys::address_bytes;

use crate::bpf::sys;
use crate::bpf_maps::flow_table::FlowTable;
use crate::bpf_maps::inner_maps::{Backends, SearchPins, ServiceReader};
use crate::bpf_maps::maps::{failed, fd, io_failed, open};
use crate::bpf_maps::rings::slots;
use crate::error::Error;
use crate::host::net::{Interface, Net};
use crate::options::Options;

/// Why a client would not be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The two are of different families.
    #[error("client and destination have different IP versions")]
    Families,
    /// The managers have not said anything yet.
    #[error("this node has not received its assignments from the managers yet")]
    NoConfig,
    /// No service has the port.
    #[error("no service publishes this port here")]
    NotPublished,
    /// The host had the port first.
    #[error("a host process is bound to the port and receives its traffic")]
    LeftToHost,
    /// The port is only screened.
    #[error(
        "the task is on the host network, which bypasses the mesh; its filters allow this client"
    )]
    HostNetwork,
    /// The address is another host's, or not meant to serve.
    #[error("this node serves no published ports on that address")]
    Address,
    /// No wire leads to the loopback.
    #[error("only clients on this host reach its loopback")]
    Loopback,
    /// The task cannot be reached by IPv6.
    #[error("the task has no IPv6 address: the client is refused, and tries IPv4")]
    NoIpv6,
    /// It is in none of the service's networks.
    #[error("the service does not allow this client, so its packets are dropped")]
    NotAllowed,
    /// A deny list has it.
    #[error("the service's or the cluster's deny list has this client, so its packets are dropped")]
    Denied,
    /// No service has the port on this address.
    #[error("the port is published only on other addresses")]
    OtherAddress,
    /// Its ring is empty.
    #[error("the service has no running task")]
    NoBackend,
    /// Its frontend refuses new flows.
    #[error("this node reaches none of the service's tasks, and refuses new connections")]
    Unreachable,
    /// The programs answer themselves.
    #[error("the port is this node's health endpoint, which no task serves")]
    Health,
}

/// A task that a client's packets may go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Its backend number.
    pub number: u32,
    /// Number of its node.
    pub node: u16,
    /// Where that is, as this node knows it; `None` for a task of this node.
    pub hop: Option<Node>,
    /// Whether its node, which is this one, remembers the flow; `None` where another one would
    /// know.
    pub knows: Option<bool>,
}

/// What a client's packet would meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The service's number.
    pub service: u16,
    /// Port that the task listens on.
    pub target_port: u16,
    /// Hash of the client and the service.
    pub hash: u32,
    /// The slot of the service's ring; `None` where the port is one task's own.
    pub slot: Option<usize>,
    /// Whether that is the node's local ring.
    pub is_local_ring: bool,
    /// The slot's task, then its earlier owners, which may know connections from before.
    pub candidates: Vec<Candidate>,
    /// Where packets to other nodes are encrypted: the WireGuard device's index, 0 if it is gone.
    pub wireguard: Option<u32>,
}

/// What a task's interface carried, as the kernel counts inside of the task: packets and bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// The task's id.
    pub task_id: String,
    /// Which of its interfaces: 0 is `eth0`.
    pub interface: u8,
    /// What it got.
    pub received: (u64, u64),
    /// What it sent.
    pub sent: (u64, u64),
}

/// One node's pinned maps.
#[derive(Clone, Debug)]
pub struct MapReader {
    options: Options,
}

impl MapReader {
    /// At the data plane of these options, in the network namespace of the caller.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options }
    }

    /// Packets and bytes that clients sent to services through this node, in the order of their
    /// numbers here.
    ///
    /// # Errors
    /// There is no data plane, or a counter could not be read.
    pub fn services(&self, numbers: &[u16]) -> Result<Vec<(u64, u64)>, Error> {
        let mut counters = ServiceReader::open(&self.options.pin_dir.join("maps"))?;
        numbers.iter().map(|number| counters.read(*number)).collect()
    }

    /// What the interfaces of this node's tasks carried. Kernels from before 2024 may not count
    /// what is redirected to a task.
    ///
    /// # Errors
    /// The interfaces could not be listed. One that goes meanwhile is left out.
    pub async fn tasks(&self) -> Result<Vec<Carried>, Error> {
        let net = Net::open().map_err(Error::io("open a netlink socket"))?;
        let mut all = Vec::new();
        for host in net.interfaces().await? {
            let Some((task_id, interface)) = self.options.task_of(&host.alias) else { continue };
            // What is redirected into a veth passes the host's side by: only the task's counts it.
            if let Some(Interface { received, sent, .. }) = net.far_end(&host).await {
                all.push(Carried { task_id: task_id.to_owned(), interface, received, sent });
            }
        }
        all.sort_by(|a, b| (&a.task_id, a.interface).cmp(&(&b.task_id, b.interface)));
        Ok(all)
    }

    /// Finds the way of a client's packet by this node, without one.
    ///
    /// # Errors
    /// There is no data plane, or a map could not be read. That the client would not be served is
    /// an answer.
    pub fn explain(
        &self,
        client: SocketAddr,
        to: SocketAddr,
        protocol: Protocol,
    ) -> Result<Result<Explanation, Refusal>, Error> {
        match (client.ip().to_canonical(), to.ip().to_canonical()) {
            (IpAddr::V4(_), IpAddr::V4(_)) => self.explain_in::<V4>(client, to, protocol),
            (IpAddr::V6(_), IpAddr::V6(_)) => self.explain_in::<V6>(client, to, protocol),
            _ => Ok(Err(Refusal::Families)),
        }
    }

    fn explain_in<F: Family>(
        &self,
        client: SocketAddr,
        to: SocketAddr,
        protocol: Protocol,
    ) -> Result<Result<Explanation, Refusal>, Error> {
        let bits = |address: IpAddr| F::narrow(&address_bytes(address.to_canonical()));
        let ip: Ip<F> = Ip {
            source: bits(client.ip()),
            destination: bits(to.ip()),
            length: 0,
            source_port: client.port(),
            destination_port: to.port(),
            protocol,
            congestion: 0,
            coverage: Coverage::Whole,
            is_plain: true,
        };
        let live = self.live()?;
        if live.config.node == 0 {
            return Ok(Err(Refusal::NoConfig));
        }
        if F::is_host_local(ip.destination) && !F::is_host_local(ip.source) {
            return Ok(Err(Refusal::Loopback));
        }
        let is_here = F::is_host_local(ip.source) || live.is_own(&F::wide(ip.source));
        let origin = if is_here { Origin::Host } else { Origin::Network };
        let choice = choose(&ip, origin, &FirstPacket, || false, &live);
        if let Some(error) = live.failed.take() {
            return Err(error);
        }
        let Choice { service, target_port, hash, ring, slot: chosen, .. } = match choice {
            Ok(choice) => choice,
            Err(Miss::NoBackend) if live.lacks_family(&ip) => return Ok(Err(Refusal::NoIpv6)),
            Err(Miss::Unreachable) if live.frontend_of(&ip).is_health() => {
                return Ok(Err(Refusal::Health));
            }
            Err(Miss::NoBackend) => return Ok(Err(Refusal::NoBackend)),
            Err(Miss::Unreachable) => return Ok(Err(Refusal::Unreachable)),
            Err(Miss::Health) => return Ok(Err(Refusal::Health)),
            Err(Miss::NotAllowed) => return Ok(Err(Refusal::NotAllowed)),
            Err(Miss::Denied) => return Ok(Err(Refusal::Denied)),
            Err(Miss::OverRate | Miss::OverClientRate | Miss::Uncharged) => {
                unreachable!("these tables admit every packet")
            }
            Err(Miss::Foreign) => return Ok(Err(live.why_foreign(&ip))),
        };
        let has_ring = live.frontend_of(&ip).has_ring();
        let numbers = [chosen.backend()]
            .into_iter()
            .chain(chosen.previous_owners().into_iter().filter(|it| *it != chosen.backend()));
        let candidates = numbers.filter_map(|number| {
            let backend = live.backend(number).filter(|backend| backend.node != 0)?;
            let here = backend.node == live.config.node;
            let hop = if here { None } else { live.node(backend.node).copied() };
            let knows = here.then(|| live.knows(&ip, backend, target_port));
            Some(Candidate { number, node: backend.node, hop, knows })
        });
        Ok(Ok(Explanation {
            service,
            target_port,
            hash,
            slot: has_ring.then(|| slot(hash, live.ring_size(ring))),
            is_local_ring: ring != u32::from(service),
            candidates: candidates.collect(),
            wireguard: (live.config.encryption & SENDS_ENCRYPTED != 0)
                .then_some(live.config.wireguard),
        }))
    }

    fn map<T>(&self, name: &'static str) -> Result<T, Error>
    where
        T: TryFrom<aya::maps::Map, Error = MapError>,
    {
        open(&self.options.pin_dir.join("maps").join(name), name)
    }

    fn live(&self) -> Result<Live, Error> {
        let config: Array<MapData, Config> = self.map(maps::CONFIG)?;
        let frontends: Array<MapData, Frontend> = self.map(maps::FRONTENDS)?;
        let nodes: Array<MapData, Node> = self.map(maps::NODES)?;
        let links: HashMap<MapData, Address, AddressLink> = self.map(maps::ADDRESS_LINKS)?;
        Ok(Live {
            links: links.iter().filter_map(Result::ok).collect(),
            config: config.get(&0, 0).map_err(failed(maps::CONFIG))?,
            frontends: sys::read_array(fd(&frontends), FRONTENDS_MAX)
                .map_err(io_failed(maps::FRONTENDS))?,
            backends: Backends::open(&self.options.pin_dir.join("maps"))?.read(BACKENDS_MAX)?,
            nodes: sys::read_array(fd(&nodes), NODES_MAX).map_err(io_failed(maps::NODES))?,
            addresses: self.map(maps::ADDRESSES)?,
            allowed: self.map(maps::ALLOWED)?,
            denied: self.map(maps::DENIED)?,
            bound: self.map(maps::BOUND)?,
            rings: self.map(maps::RINGS)?,
            big_rings: self.map(maps::BIG_RINGS)?,
            pins: SearchPins::open(&self.options.pin_dir.join("maps"))?,
            flows: FlowTable::open(&self.options.pin_dir.join("maps"))?,
            failed: Cell::default(),
        })
    }
}

/// A flow's first packet, by no particular interface.
struct FirstPacket;

impl Details for FirstPacket {
    fn opens<F: Family>(&self, _: &Ip<F>) -> bool {
        true
    }

    fn uplink(&self) -> u32 {
        0
    }

    fn first_byte<F: Family>(&self) -> u8 {
        u8::MAX
    }
}

/// The live tables, as far as the choice of a backend asks them. Nothing can be written here.
struct Live {
    config: Config,
    frontends: Vec<Frontend>,
    backends: BTreeMap<u32, Backend>,
    nodes: Vec<Node>,
    addresses: HashMap<MapData, Address, u32>,
    links: BTreeMap<Address, AddressLink>,
    allowed: LpmTrie<MapData, Client, u32>,
    denied: LpmTrie<MapData, Client, u32>,
    bound: HashMap<MapData, BoundKey, Frontend>,
    rings: ArrayOfMaps<MapData, Array<MapData, Ring<RING_SIZE>>>,
    big_rings: ArrayOfMaps<MapData, Array<MapData, Ring<BIG_RING_SIZE>>>,
    pins: SearchPins,
    flows: FlowTable,
    /// A ring or a flow that could not be read, which is not the same as none.
    failed: Cell<Option<Error>>,
}

impl Live {
    fn slot_of<const SIZE: usize>(
        &self,
        rings: &ArrayOfMaps<MapData, Array<MapData, Ring<SIZE>>>,
        key: u32,
        hash: u32,
    ) -> Option<Slot> {
        let error = match rings.get(&key, 0) {
            Ok(ring) => match slots(&ring) {
                Ok(slots) => return slots.get(slot(hash, SIZE)).copied(),
                Err(error) => io_failed(maps::RINGS)(error),
            },
            Err(MapError::KeyNotFound) => return None,
            Err(error) => failed(maps::RINGS)(error),
        };
        self.failed.set(Some(error));
        None
    }

    /// How many slots a ring has.
    fn ring_size(&self, key: u32) -> usize {
        if self.rings.get(&key, 0).is_ok() { RING_SIZE } else { BIG_RING_SIZE }
    }

    fn frontend_of<F: Family>(&self, ip: &Ip<F>) -> Frontend {
        let index = frontend_index(ip.protocol, ip.destination_port);
        let port = self.frontend(index).copied().unwrap_or_default();
        self.on_address(port, index, &F::wide(ip.destination))
    }

    /// Whether the frontend has tasks, but without an address of the packet's family.
    fn lacks_family<F: Family>(&self, ip: &Ip<F>) -> bool {
        let Frontend { service, backend, .. } = self.frontend_of(ip);
        let any = self.slot(service.into(), 0).map_or(backend, Slot::backend);
        self.backend(any).is_some_and(|backend| backend.node != 0 && !F::reaches(backend))
    }

    /// Why the datapath would take the packet for the host's.
    fn why_foreign<F: Family>(&self, ip: &Ip<F>) -> Refusal {
        let frontend = self.frontend(frontend_index(ip.protocol, ip.destination_port));
        let Some(frontend) = frontend.filter(|frontend| frontend.service != 0) else {
            return Refusal::NotPublished;
        };
        match self.own_address(&F::wide(ip.destination)) {
            Some(_) if self.frontend_of(ip).is_host_network() => Refusal::HostNetwork,
            Some(own) if own & SERVES == 0 => Refusal::Address,
            Some(own) if own & frontend.flags & LEFT_TO_HOST != 0 => Refusal::LeftToHost,
            Some(_) => Refusal::OtherAddress,
            None => Refusal::Address,
        }
    }

    /// Whether a task of this node has had packets of the flow, under the client's own port or an
    /// alternate one that it may have there.
    fn knows<F: Family>(&self, ip: &Ip<F>, backend: &Backend, target_port: u16) -> bool {
        let frontend = F::wide(ip.destination);
        let alternate = |turn| alternate_port(ip.source_port, &frontend, ip.destination_port, turn);
        let ends = (frontend, ip.destination_port.to_be(), ip.source_port.to_be());
        [ip.source_port].into_iter().chain((0..ALTERNATE_PORTS).map(alternate)).any(|port| {
            let key = FlowKey {
                client: F::wide(ip.source),
                task: F::wide(F::narrow(&backend.address)),
                client_port: port.to_be(),
                task_port: target_port.to_be(),
                protocol: ip.protocol.number().into(),
            };
            let found = self.flows.get(&key).unwrap_or_else(|error| {
                self.failed.set(Some(error));
                None
            });
            found.is_some_and(|flow| (flow.frontend, flow.frontend_port, flow.client_port) == ends)
        })
    }
}

impl ScreeningTables for Live {
    fn allows(&self, client: &Client) -> bool {
        self.allowed.get(&Key::new(Client::BITS, *client), 0).is_ok()
    }

    fn denies(&self, client: &Client) -> bool {
        let has = |service| {
            self.denied.get(&Key::new(Client::BITS, Client { service, ..*client }), 0).is_ok()
        };
        has(0) || has(client.service)
    }

    fn meter(&self, _: &Client, _: Protocol, _: bool) -> Admission {
        Admission::Admitted
    }

    fn bound_frontend(&self, index: u32, address: &Address) -> Option<Frontend> {
        self.bound.get(&BoundKey { index, pad: 0, address: *address }, 0).ok()
    }
}

impl NodeTables for Live {
    fn config(&self) -> Option<&Config> {
        Some(&self.config)
    }

    fn own_address(&self, address: &Address) -> Option<u32> {
        self.addresses.get(address, 0).ok()
    }

    fn address_link(&self, address: &Address) -> Option<&AddressLink> {
        self.links.get(address)
    }

    fn node(&self, number: u16) -> Option<&Node> {
        self.nodes.get(usize::from(number))
    }
}

impl LbTables for Live {
    fn frontend(&self, index: u32) -> Option<&Frontend> {
        self.frontends.get(index as usize)
    }

    fn slot(&self, key: u32, hash: u32) -> Option<Slot> {
        let small = self.slot_of(&self.rings, key, hash);
        small.or_else(|| self.slot_of(&self.big_rings, key, hash))
    }

    fn backend(&self, number: u32) -> Option<&Backend> {
        self.backends.get(&number)
    }

    /// As for the next packet of an open flow, and without a write.
    fn steer(&self, slot: Slot, (key, service): (u64, u16), _: Steered) -> Slot {
        let pinned = pinned(self, key);
        self.backend_of(service, pinned).map_or(slot, |_| slot.with_backend(pinned))
    }
}

impl PinTables for Live {
    fn pin_entry(&self, index: u32) -> u64 {
        self.pins.entry(index).unwrap_or(0)
    }

    fn set_pin_entry(&self, _: u32, _: u64) {}
}
