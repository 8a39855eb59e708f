//! The source address of a task's egress flow.

use crate::{
    abi::{Address, BY_CLIENT_ADDRESS, FLOATING, HAS_FLOATING, SnatEntry, SnatKey, TO_FLOATING_IP},
    hash::hash,
    nat::{NatTables, host_link},
    wire::bytes::mac_words,
    wire::ip::Family,
    wire::protocol::{Protocol, UDP, frontend_index},
};

/// Whether a flow is for a service at a floating IP. Every node serves those, so the flow need not
/// reach the holder outside the tunnel, where nothing would encrypt it.
#[inline(never)] // its keys would be too much for the caller's stack
pub(super) fn is_for_floating_service<T: NatTables>(key: &SnatKey, tables: &T) -> bool {
    if tables.config().is_none_or(|config| config.flags & HAS_FLOATING == 0)
        || tables.own_address(&key.remote).is_none_or(|flags| flags & FLOATING == 0)
    {
        return false;
    }
    let Some(protocol) = Protocol::of(key.protocol.to_le_bytes()[0]) else { return false };
    let index = frontend_index(protocol, u16::from_be(key.remote_port));
    tables
        .frontend(index)
        .is_some_and(|port| tables.on_address(*port, index, &key.remote).has_ring())
}

/// Gives a flow the source address for the uplink by which it leaves now; all zero where the node
/// has none.
///
/// * `keeps` - whether it goes on from the address that it has, as long as that is the node's.
#[inline(never)] // twice on the caller's stack, its keys would be too much for that
pub(super) fn pick_source<F: Family, T: NatTables>(
    key: &SnatKey,
    entry: &mut SnatEntry,
    uplink: u32,
    keeps: bool,
    tables: &T,
) {
    if keeps && (tables.is_own(&entry.address) || host_link::contains::<F>(&entry.address)) {
        return;
    }
    if entry.by_default_uplink == TO_FLOATING_IP
        && let Some(config) = tables.config()
    {
        entry.address = F::wide(F::node_address(config));
    } else if tables.is_own(&key.remote) {
        entry.address = match host_link::is_for_programs(key, tables) {
            true => key.remote,
            false => host_link::source::<F>(&key.remote),
        };
    } else if let Some(address) = published_source::<F, _>(key, entry, uplink, tables) {
        entry.address = *address;
    } else if let Some(uplink) = tables.uplink(uplink) {
        entry.address = *F::snat_address(uplink);
    }
}

/// The one address on which a datagram's source port is published, if this node may send from
/// there, and the response would find the task.
#[inline(always)]
fn published_source<'t, F: Family, T: NatTables>(
    key: &SnatKey,
    entry: &SnatEntry,
    uplink: u32,
    tables: &'t T,
) -> Option<&'t Address> {
    if key.protocol != u32::from(UDP) {
        return None;
    }
    let published = tables.published(entry.owner).filter(|it| it.port == key.port)?;
    let address = &published.addresses[usize::from(F::IS_IPV6)];
    tables.address_link(address).filter(|it| it.may_send != 0 && it.interface == uplink)?;
    if tables.own_address(address)? & FLOATING == 0 {
        return Some(address);
    }
    // The response may enter by any node, and then follows the ring.
    let index = frontend_index(Protocol::Udp, u16::from_be(key.port));
    let frontend = tables.bound_frontend(index, address)?;
    let port = if frontend.flags & BY_CLIENT_ADDRESS == 0 { key.remote_port } else { 0 };
    let hash = hash(&key.remote, u16::from_be(port), frontend.service);
    // A service's first task may send before it is in the ring.
    let Some(slot) = tables.slot(frontend.service.into(), hash) else { return Some(address) };
    (mac_words(&tables.backend(slot.backend())?.mac) == mac_words(&entry.task().0))
        .then_some(address)
}
