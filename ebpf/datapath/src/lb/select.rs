//! The choice that XDP and TC at the uplink share: from a client's packet to its backend.
//!
//! Every node holds the same ring and the hash leaves the node out, so the answer does not depend
//! on where the client's packet came in, and no state is kept here. Only a service that prefers
//! nearby tasks has another ring, for the addresses that no other node serves.

use crate::{
    abi::{
        ANYCAST, Address, BY_CLIENT_ADDRESS, Backend, Frontend, HAS_LOCAL_RING, LEFT_TO_HOST,
        PREVIOUS_OWNERS, SERVES, Slot, ring_key,
    },
    hash,
    lb::screening::{Arrival, Miss, Origin, SCREENED},
    lb::{LbTables, host_network},
    wire::ip::{Coverage, Family, Ip, tcp_flags},
    wire::packet::Packet,
    wire::protocol::{Protocol, begins, frontend_index},
};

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
}

/// Chooses the backend of a packet.
///
/// The table that tells most packets apart is asked first, and it is the cheapest.
///
/// * `is_new` - whether the packet [`opens`] a flow; asked only where that matters.
/// * `is_response` - whether a datagram responds to a task's egress flow.
///
/// # Errors
/// [`Miss`], with the packet untouched.
#[inline(always)] // as a call, the result would have to go through the stack
pub fn choose<'t, F: Family, T: LbTables>(
    ip: &Ip<F>,
    origin: Origin,
    is_new: impl FnOnce() -> bool,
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
            opens: is_new(),
            is_later_fragment: ip.coverage == Coverage::Later,
            source: F::wide(ip.source),
            destination: F::wide(ip.destination),
        })?;
    }
    let Frontend { service, target_port, backend: sole, flags } = frontend;
    let port = if flags & BY_CLIENT_ADDRESS == 0 { ip.source_port } else { 0 };
    let hash = hash::hash(&F::wide(ip.source), port, service);
    let ring = ring_key(service, flags & HAS_LOCAL_RING != 0 && own & ANYCAST == 0);
    let slot = if sole == 0 {
        tables.slot(ring, hash).ok_or(Miss::NoBackend)?
    } else {
        Slot::new(sole, [0; PREVIOUS_OWNERS])
    };
    // Number 0, an empty ring's, is never taken: its entry is free like that of one who left.
    let backend = tables.backend(slot.backend()).ok_or(Miss::NoBackend)?;
    if backend.node == 0 {
        return Err(Miss::NoBackend);
    }
    // It is refused, and the client comes back by IPv4 at once.
    if !F::reaches(backend) {
        return Err(Miss::NoBackend);
    }
    Ok(Choice { service, target_port, hash, ring, slot, backend })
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
fn served_at<T: LbTables>(frontend: &Frontend, address: &Address, tables: &T) -> Option<u32> {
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

/// Whether a packet may be for a frontend of this node.
#[inline(always)]
pub(crate) fn asks_frontend<F: Family, T: LbTables>(ip: &Ip<F>, tables: &T) -> bool {
    let frontend = tables.frontend(frontend_index(ip.protocol, ip.destination_port));
    frontend.is_some_and(|frontend| served_at(frontend, &F::wide(ip.destination), tables).is_some())
}
