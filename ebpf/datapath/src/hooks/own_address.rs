//! Packets for a local task's own address on an overlay network, which need no translation.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Endpoint, Mark, Stage},
    conntrack::call::{Call, Sighting},
    conntrack::flow::{is_direct, request_key},
    handover::{Decision, leave_to},
    wire::bytes::{MacWords, mac_words},
    wire::ip::Family,
    wire::layout::ports,
    wire::packet::{Packet, put_macs},
    wire::protocol::{TCP, UDP, begins},
};

/// Gives a packet to a task, or to [`Stage::Direct`] if its source port may be another flow's.
#[inline(always)]
pub(crate) fn deliver<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (task, endpoint): (MacWords, &Endpoint),
    [delivered, refused]: [Reason; 2],
    tables: &T,
) -> Decision {
    if !put_macs(packet, [task, mac_words(&endpoint.gateway)]) {
        return Err(refused);
    }
    let verdict = Verdict::endpoint(endpoint);
    let may_clash = match F::protocol(packet) {
        Some(TCP) => {
            let port =
                packet.bytes(F::TRANSPORT + ports::SOURCE).map_or(0, |it| u16::from_be_bytes(*it));
            F::tcp_flags(packet).is_some_and(begins) || tables.is_marked(Mark::Alternate, port)
        }
        Some(UDP) => is_port_taken::<F, _, _>(packet, endpoint.vni, tables),
        _ => false,
    };
    Ok(if may_clash { leave_to(Stage::Direct) } else { (verdict, delivered) })
}

/// Notes a datagram, and returns whether a flow to another address has its port.
#[inline(always)]
fn is_port_taken<F: Family, P: Packet, T: Tables>(packet: &P, vni: u32, tables: &T) -> bool {
    let Ok(ip) = F::parse(packet) else { return false };
    let key = request_key(&ip, vni);
    tables.sight(Call::of(&key), Sighting::Received);
    tables.flow(&key).is_some_and(|flow| !is_direct(&key, flow))
}
