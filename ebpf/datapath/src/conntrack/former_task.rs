//! The address of a task that drains or has ended, which proxies and DNS caches still know.
//!
//! New connections to it go to the service's other tasks, as if it were the virtual IP. While
//! the task drains, it has connections of its own there, too. So the client's node remembers which
//! ones it has led to the service.

use crate::{
    abi::{Flow, FlowKey, Peer, UNCONFIRMED},
    conntrack::ConntrackTables,
    conntrack::flow::request_key,
    wire::ip::{Family, Ip, tcp_flags},
    wire::packet::Packet,
    wire::protocol::{Protocol, begins},
};

/// Whether a task's packet for such an address goes to the service.
///
/// * `state` - see [`Peer::state`].
#[inline(always)]
pub(crate) fn leads_to_service<F: Family, P: Packet, T: ConntrackTables>(
    packet: &P,
    ip: &Ip<F>,
    vni: u32,
    state: u16,
    tables: &T,
) -> bool {
    if state == Peer::ENDED {
        return true;
    }
    if !ip.is_plain || ip.protocol != Protocol::Tcp {
        return false;
    }
    let begins = begins(tcp_flags(packet, ip));
    if state >= Peer::EXPIRED {
        return !begins;
    }
    // Without a protocol, so that it is none of the task's own flows.
    let key = FlowKey { protocol: vni << 8, ..request_key(ip, vni) };
    if !begins {
        return tables.flow(&key).is_some();
    }
    // Never confirmed: it is needed for seconds only.
    tables.remember(&key, &Flow { frontend: key.task, client_end: UNCONFIRMED, ..Flow::default() })
}
