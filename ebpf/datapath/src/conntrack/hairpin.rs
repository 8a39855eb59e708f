//! Flows from a task to itself, through its service's virtual IP.
//!
//! A packet from an address to itself would never leave its host, so such a task sees the virtual
//! IP as its client: source and destination are swapped, both ways, which keeps every checksum.

use crate::{
    Reason, Skb, Verdict,
    abi::{Endpoint, Flow, FlowKey, UNCONFIRMED},
    conntrack::ConntrackTables,
    conntrack::flow::reverse_key,
    handover::Decision,
    wire::bytes::mac_words,
    wire::ip::{Coverage, Family, Ip},
    wire::packet::{macs, put_macs},
};

/// Whether a task's packet for its own service belongs to such a flow, in either direction.
///
/// * `opens` - it opens one if it does not.
#[inline(always)]
pub(crate) fn is_own<F: Family, T: ConntrackTables>(
    ip: &Ip<F>,
    vni: u32,
    opens: bool,
    tables: &T,
) -> bool {
    let mut key = reverse_key(ip, vni);
    if tables.flow(&key).is_some() {
        return true;
    }
    (key.client_port, key.task_port) = (key.task_port, key.client_port);
    tables.flow(&key).is_some() || opens && tables.remember(&key, &flow_of(&key))
}

/// The entry for a key whose client is the virtual IP. It is never confirmed, so that a task's
/// connections to itself evict nobody else's.
#[inline(always)]
pub(crate) fn flow_of(key: &FlowKey) -> Flow {
    Flow {
        frontend: key.client,
        frontend_port: key.task_port,
        client_port: key.client_port,
        client_end: UNCONFIRMED,
        ..Flow::default()
    }
}

/// Gives a packet of such a flow back to its task.
#[inline(always)]
pub(crate) fn return_to<F: Family, P: Skb>(
    packet: &mut P,
    coverage: Coverage,
    task: &Endpoint,
) -> Decision {
    // What an error quotes would have to be turned, too: a task need not tell itself.
    if coverage == Coverage::Quoted || !turn_back::<F, _>(packet) {
        return Err(Reason::TaskRefused);
    }
    Ok((Verdict::peer(task.ifindex), Reason::TaskReturned))
}

/// Swaps both pairs of addresses.
#[inline(always)]
pub(crate) fn turn_back<F: Family, P: Skb>(packet: &mut P) -> bool {
    let Some([destination, source]) = macs(packet) else {
        return false;
    };
    put_macs(packet, [mac_words(&source), mac_words(&destination)]) && F::swap_addresses(packet)
}
