//! Network address translation at the backend node: frontend ↔ task, with right checksums.
//!
//! TCP's and UDP's checksums go through the accessor, because the kernel alone knows whether one
//! is complete, partial or left to the hardware.

use crate::{
    Skb,
    wire::ip::{Coverage, Edit, Family, Ip, Side},
};

/// Gives a packet another address and other ports; false when the kernel refuses, with the packet
/// half-changed.
///
/// * `ip` - what its headers say now.
/// * `side` - whose address changes: the client's packet goes to the task, the task's comes from
///   the frontend.
/// * `ports` - both ports then.
#[inline(always)] // three callers, one per program
pub(crate) fn rewrite<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    side: Side,
    address: F::Bits,
    ports: u32,
) -> bool {
    let old = match side {
        Side::Client => ip.destination,
        Side::Task => ip.source,
    };
    let edit = Edit { side, address: [old, address], ports };
    match ip.coverage {
        Coverage::Quoted => F::write_quoted(packet, &edit),
        Coverage::First => {
            // With IPv4, two checksums make up for one address.
            if !F::KEEPS_SUM {
                packet.add_to_packet_sum(F::difference(address, old));
            }
            F::write_first(packet, &edit)
        }
        // The first part has the ports, and the checksum over all parts.
        Coverage::Later => {
            // With IPv6, none does.
            if F::KEEPS_SUM {
                packet.add_to_packet_sum(F::difference(old, address));
            }
            F::write_address(packet, &edit)
        }
        Coverage::Whole => {
            packet.replace_address_sum::<F>(ip.protocol, F::difference(old, address))
                && packet.replace_port_sum::<F>(ip.protocol, ip.ports(), ports)
                && F::write_address(packet, &edit)
                && F::write_ports(packet, ports)
        }
    }
}
