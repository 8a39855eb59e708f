//! The choice that XDP and TC at the uplink share: from a client's packet to its backend.
//!
//! Every node holds the same ring and the hash leaves the node out, so the answer does not depend
//! on where the client's packet came in. Only a service that prefers nearby tasks has another ring,
//! for the addresses that no other node serves. The only state is the [pins](crate::search::pins)
//! of flows that are not at the ring's task.

use crate::{
    abi::{
        ANYCAST, ARRIVED, Address, BY_CLIENT_ADDRESS, Backend, Config, Frontend, HAS_BOUND,
        HAS_LOCAL_RING, LEFT_TO_HOST, NODE_LOCAL, PREVIOUS_OWNERS, PRIVATE, SERVES, Slot, ring_key,
    },
    hash,
    lb::screening::{Arrival, Miss, Origin, SCREENED},
    lb::{LbTables, Steered, host_network},
    node::NodeTables,
    wire::ip::{Coverage, Family, Ip, tcp_flags},
    wire::layout::udp,
    wire::packet::Packet,
    wire::protocol::{Protocol, begins, frontend_index},
};

/// The first two bits of a QUIC packet after the handshake (RFC 9000, section 17.3).
const QUIC_SHORT_HEADER: u8 = 0b01;

/// The flags of a slot for which [`steer`] has work.
const STEERED: u64 = Slot::PINNED | Slot::MOVED | Slot::COOKIES;

/// What only some choices need to know of a packet.
pub trait Details {
    /// Whether it [`opens`] a flow.
    fn opens<F: Family>(&self, ip: &Ip<F>) -> bool;

    /// Index of the interface that it came in by.
    fn uplink(&self) -> u32;

    /// The first byte of a datagram's payload; all ones without one.
    fn first_byte<F: Family>(&self) -> u8;
}

impl<P: Packet> Details for P {
    #[inline(always)]
    fn opens<F: Family>(&self, ip: &Ip<F>) -> bool {
        opens(self, ip)
    }

    #[inline(always)]
    fn uplink(&self) -> u32 {
        self.interface()
    }

    #[inline(always)]
    fn first_byte<F: Family>(&self) -> u8 {
        self.payload_byte(F::TRANSPORT + udp::LEN)
    }
}

/// Where a packet goes.
#[derive(Clone, Copy, Debug)]
pub struct Choice<'t> {
    /// Service that the frontend stands for.
    pub service: u16,
    /// Port that the task listens on, host order.
    pub target_port: u16,
    /// Hash of the client and the service.
    pub hash: u32,
    /// The [`ring_key`] of the ring that counts at the packet's address.
    pub ring: u32,
    /// The slot of the service's ring, or one that is as good: it names the frontend's own backend.
    pub slot: Slot,
    /// The slot's backend.
    pub backend: &'t Backend,
    /// The [`INGRESS_MARKS`](crate::abi::INGRESS_MARKS) that the packet's address or origin gives
    /// its flow.
    pub marks: u8,
}

/// Where a flow is in its service's ring, and among the pins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub ring: u32,
    pub hash: u32,
    pub key: u64,
}

/// Chooses the backend of a packet.
///
/// The table that tells most packets apart is asked first, and it is the cheapest.
///
/// * `details` - asked only where they matter.
/// * `is_response` - whether a datagram responds to a task's egress flow.
///
/// # Errors
/// [`Miss`], with the packet untouched.
#[inline(always)] // as a call, the result would have to go through the stack
pub fn choose<'t, F: Family, T: LbTables>(
    ip: &Ip<F>,
    origin: Origin,
    details: &impl Details,
    is_response: impl FnOnce() -> bool,
    tables: &'t T,
) -> Result<Choice<'t>, Miss> {
    let index = frontend_index(ip.protocol, ip.destination_port);
    let mut frontend = *tables.frontend(index).ok_or(Miss::Foreign)?;
    let own = served_at(&frontend, &F::wide(ip.destination), tables).ok_or(Miss::Foreign)?;
    // A task that sent first from its published port gets the response, whatever the ring says.
    if ip.protocol == Protocol::Udp && is_response() {
        return Err(Miss::Foreign);
    }
    // One test for all that most frontends do not have.
    if frontend.flags & SCREENED != 0 {
        frontend = tables.screen(&Arrival {
            index,
            family: F::VERSION,
            origin,
            has_short_header: ip.protocol == Protocol::Udp
                && ip.is_plain
                && details.first_byte::<F>() >> 6 == QUIC_SHORT_HEADER,
            opens: details.opens(ip),
            interface: if origin.is_local() { 0 } else { details.uplink() },
            is_later_fragment: ip.coverage == Coverage::Later,
            source: F::wide(ip.source),
            destination: F::wide(ip.destination),
        })?;
    }
    let Frontend { service, target_port, backend: sole, flags } = frontend;
    let (ring, hash) = ring_and_hash(ip, service, (flags, own));
    let slot = if sole == 0 {
        let moved = u64::from(own & ARRIVED) * (Slot::MOVED / u64::from(ARRIVED));
        let slot = tables.slot(ring, hash).ok_or(Miss::NoBackend)?.with(moved);
        steer(slot, ip, service, || details.opens(ip), tables)
    } else {
        Slot::new(sole, [0; PREVIOUS_OWNERS]).with(Slot::SOLE)
    };
    let backend = usable_backend::<F, _>(slot, tables).ok_or(Miss::NoBackend)?;
    // Other nodes' own clients may have the same source, such as a load balancer's address.
    const { assert!(PRIVATE == NODE_LOCAL as u32) };
    let marks = if origin.is_local() { NODE_LOCAL } else { (own & PRIVATE) as u8 };
    Ok(Choice { service, target_port, hash, ring, slot, backend, marks })
}

/// What [`choose`] gives for a packet from the network that needs none of its rare steps; `None`
/// for every other packet. The caller has ruled out a response to a task's egress flow.
#[inline(always)]
pub(crate) fn choose_plain<'t, F: Family, T: LbTables>(
    ip: &Ip<F>,
    &Frontend { service, target_port, backend: sole, flags }: &Frontend,
    config: &Config,
    details: &impl Details,
    tables: &'t T,
) -> Option<Choice<'t>> {
    (sole | flags == 0 && !F::is_host_local(ip.destination)).then_some(())?;
    let address = F::wide(ip.destination);
    if config.flags_of(&address).is_none() {
        let own = tables.own_address(&address)?;
        (own & (SERVES | ARRIVED | PRIVATE) == SERVES).then_some(())?;
    }
    let (ring, hash) = ring_and_hash(ip, service, (0, 0));
    let mut slot = tables.slot(ring, hash)?;
    if slot.has(STEERED) {
        core::hint::cold_path();
        // Slots count as moved for minutes after each update, and TCP needs no pin for that.
        (ip.protocol == Protocol::Tcp && !slot.has(Slot::PINNED)).then_some(())?;
        slot = if details.opens(ip) { for_syn(slot) } else { slot.without(Slot::COOKIES) };
    }
    let backend = usable_backend::<F, _>(slot, tables)?;
    Some(Choice { service, target_port, hash, ring, slot, backend, marks: 0 })
}

/// A SYN may be a retransmission, whose first copy has reached a moved slot's previous owner.
#[inline(always)]
const fn for_syn(slot: Slot) -> Slot {
    slot.with((slot.0 & Slot::MOVED) * (Slot::SEARCH / Slot::MOVED))
}

#[inline(always)]
fn usable_backend<F: Family, T: LbTables>(slot: Slot, tables: &T) -> Option<&Backend> {
    // Number 0, an empty ring's, is never taken: its entry is free like that of one who left. A
    // client that the backend's family does not reach is refused, and comes back by IPv4 at once.
    tables.backend(slot.backend()).filter(|backend| backend.node != 0 && F::reaches(backend))
}

/// * `flags`, `own` - those of the frontend and of the address; 0 for a virtual IP.
#[inline(always)]
pub(crate) fn ring_and_hash<F: Family>(
    ip: &Ip<F>,
    service: u16,
    (flags, own): (u32, u32),
) -> (u32, u32) {
    let port = if flags & BY_CLIENT_ADDRESS == 0 { ip.source_port } else { 0 };
    let ring = ring_key(service, flags & HAS_LOCAL_RING != 0 && own & ANYCAST == 0);
    (ring, hash::hash(&F::wide(ip.source), port, service))
}

/// Applies a flow's pin to its slot, marks a SYN's if it has moved, and decides on a cookie. One
/// test of the flags spares most packets all that.
#[inline(always)]
pub(crate) fn steer<F: Family, T: LbTables>(
    slot: Slot,
    ip: &Ip<F>,
    service: u16,
    is_new: impl FnOnce() -> bool,
    tables: &T,
) -> Slot {
    if !slot.has(STEERED) {
        return slot;
    }
    core::hint::cold_path();
    let (slot, packet) = match ip.protocol {
        Protocol::Tcp if is_new() => (for_syn(slot), Steered::Syn),
        Protocol::Tcp => (slot.without(Slot::COOKIES), Steered::Segment),
        Protocol::Udp if ip.is_plain => (slot.without(Slot::COOKIES), Steered::Datagram),
        Protocol::Udp => (slot.without(Slot::COOKIES), Steered::Fragment),
    };
    if ip.protocol == Protocol::Tcp && !slot.has(Slot::PINNED | Slot::COOKIES) {
        return slot;
    }
    tables.steer(slot, (pin_key(ip, service), service), packet)
}

/// The key of a flow's pin.
#[inline(always)]
#[must_use]
pub fn pin_key<F: Family>(ip: &Ip<F>, service: u16) -> u64 {
    let rest = u64::from(service) << 8 | u64::from(ip.protocol.number());
    hash::flow_hash(
        [&F::wide(ip.source), &F::wide(ip.destination)],
        rest << 32 | u64::from(ip.ports()),
    )
}

/// The place of a request that this node has sent, and has got back in a search.
#[inline(always)]
pub(crate) fn place_of<F: Family, T: LbTables>(
    ip: &Ip<F>,
    (vni, service): (u32, u16),
    tables: &T,
) -> Place {
    let (mut ip, mut flags) = (*ip, (0, 0));
    if vni == 0 {
        let (index, address) =
            (frontend_index(ip.protocol, ip.destination_port), F::wide(ip.destination));
        let port = tables.frontend(index).copied().unwrap_or_default();
        let own = tables.own_address(&address).unwrap_or(0);
        flags = (tables.frontend_on(port, index, &address).flags, own);
        // `host_tc` has replaced the source since.
        if F::is_host_local(ip.destination) {
            ip.source = F::LOCALHOST;
        }
    }
    let (ring, hash) = ring_and_hash(&ip, service, flags);
    Place { ring, hash, key: pin_key(&ip, service) }
}

/// Whether a packet may open a flow: a SYN, or any part of a datagram.
#[inline(always)]
pub fn opens<F: Family, P: Packet>(packet: &P, ip: &Ip<F>) -> bool {
    match ip.protocol {
        Protocol::Tcp => begins(tcp_flags(packet, ip)),
        Protocol::Udp => ip.coverage != Coverage::Quoted,
    }
}

/// The flags of an address, if what clients send there is a frontend's.
#[inline(always)]
pub(crate) fn served_at<T: NodeTables>(
    frontend: &Frontend,
    address: &Address,
    tables: &T,
) -> Option<u32> {
    if frontend.service == 0 {
        return None;
    }
    let known = tables.own_address(address);
    let own = known.unwrap_or(0);
    let is_served = own & SERVES != 0 && own & frontend.flags & LEFT_TO_HOST == 0;
    (is_served || frontend.is_host_network() && host_network::is_local(address, known))
        .then_some(own)
}

/// Whether what cannot be carried was meant for a frontend of this node.
#[inline(always)]
pub(crate) fn is_for_frontend<F: Family, P: Packet, T: LbTables>(packet: &P, tables: &T) -> bool {
    let Some((protocol, port, address)) = F::destination_port(packet) else {
        return false;
    };
    let index = frontend_index(protocol, port);
    tables.frontend(index).is_some_and(|frontend| {
        served_at(frontend, &address, tables).is_some()
            && tables.frontend_on(*frontend, index, &address).service != 0
    })
}

/// The service of a packet that [`choose`] has found a backend for.
#[inline(always)]
pub(crate) fn service_of<F: Family, T: LbTables>(ip: &Ip<F>, tables: &T) -> Option<u16> {
    let index = frontend_index(ip.protocol, ip.destination_port);
    let port = *tables.frontend(index)?;
    Some(match port.flags & HAS_BOUND {
        0 => port.service,
        _ => tables.frontend_on(port, index, &F::wide(ip.destination)).service,
    })
}

/// Whether a packet may be for a frontend of this node.
#[inline(always)]
pub(crate) fn asks_frontend<F: Family, T: LbTables>(ip: &Ip<F>, tables: &T) -> bool {
    let frontend = tables.frontend(frontend_index(ip.protocol, ip.destination_port));
    frontend.is_some_and(|frontend| served_at(frontend, &F::wide(ip.destination), tables).is_some())
}
