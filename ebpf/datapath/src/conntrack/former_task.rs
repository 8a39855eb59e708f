//! The address of a task that drains or has ended, which proxies and DNS caches still know.
//!
//! New connections to it go to the service's other tasks, as if it were the virtual IP. While
//! the task drains, it has connections of its own there, too. So the client's node remembers which
//! ones it has led to the service.

use crate::{
    abi::{Flow, FlowKey, Peer, UNCONFIRMED},
    conntrack::ConntrackTables,
    wire::ip::{Family, tcp_flags},
    wire::packet::Packet,
    wire::protocol::{Protocol, begins},
};

/// Whether a task's packet for such an address goes to the service.
///
/// * `state` - see [`Peer::state`].
#[inline(never)] // rare
pub(crate) fn leads_to_service<F: Family, P: Packet, T: ConntrackTables>(
    packet: &P,
    vni: u32,
    state: u16,
    tables: &T,
) -> bool {
    if state == Peer::ENDED {
        return true;
    }
    let Some(ip) = F::parse(packet).ok().filter(|ip| ip.protocol == Protocol::Tcp) else {
        return false;
    };
    let begins = begins(tcp_flags(packet, &ip));
    if state == Peer::EXPIRED {
        return !begins;
    }
    let key = FlowKey {
        client: F::wide(ip.source),
        task: F::wide(ip.destination),
        client_port: ip.source_port.to_be(),
        task_port: ip.destination_port.to_be(),
        // Without a protocol, so that it is none of the task's own flows.
        protocol: vni << 8,
    };
    if !begins {
        return tables.flow(&key).is_some();
    }
    // Never confirmed: it is needed for seconds only.
    tables.remember(&key, &Flow { frontend: key.task, client_end: UNCONFIRMED, ..Flow::default() })
}
