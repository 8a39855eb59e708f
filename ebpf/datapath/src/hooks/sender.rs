//! The anti-spoofing check for packets from a task.

use crate::{
    Reason, Skb, Tables,
    abi::Endpoint,
    wire::ip::Family,
    wire::packet::{ETHERTYPE_ARP, macs_in_words},
};

/// The first byte of an IPv6 multicast address.
const MULTICAST: u8 = 0xff;

/// The endpoint that a packet from a task is of, by its MAC, interface and source address; and
/// where the packet comes from and goes.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)] // one caller per program
pub(crate) fn sender<'t, F: Family, P: Skb, T: Tables>(
    packet: &P,
    tables: &'t T,
) -> Result<(&'t Endpoint, [F::Bits; 2]), Reason> {
    let ends = F::addresses(packet).ok_or(Reason::TaskMalformed)?;
    // A link-local address may be a client's.
    if F::IS_IPV6 && F::wide(ends[1])[0] == MULTICAST {
        return Err(Reason::TaskArp);
    }
    // The tag would leave with the packet, into a network that the task has no part in.
    if packet.vlan().is_some() {
        return Err(Reason::TaskSpoofed);
    }
    let [_, mac] = macs_in_words(packet).ok_or(Reason::TaskNotIp)?;
    let endpoint = tables.endpoint(mac).ok_or(Reason::TaskSpoofed)?;
    if endpoint.ifindex != packet.interface() || F::address_of(endpoint) != Some(ends[0]) {
        return Err(Reason::TaskSpoofed);
    }
    Ok((endpoint, ends))
}

/// Why a frame of this type goes nowhere.
#[inline(always)]
pub(crate) fn not_ip(ethertype: u16) -> Reason {
    if ethertype == ETHERTYPE_ARP { Reason::TaskArp } else { Reason::TaskNotIp }
}
