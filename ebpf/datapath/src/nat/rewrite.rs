//! Network address translation at the backend node: frontend ↔ task, with right checksums.
//!
//! TCP's and UDP's checksums go through the accessor, because the kernel alone knows whether one
//! is complete, partial or left to the hardware.

use core::hint::cold_path;

use crate::{
    Rewritable,
    wire::checksum,
    wire::ip::{Coverage, Edit, Family, Ip, Side},
    wire::protocol::Protocol,
};

/// Gives a packet another address and other ports; false when the kernel refuses, with the packet
/// half-changed.
///
/// * `ip` - what its headers say now.
/// * `side` - whose address changes: the client's packet goes to the task, the task's comes from
///   the frontend.
/// * `ports` - both ports then.
#[inline(always)]
pub(crate) fn rewrite<F: Family, P: Rewritable>(
    packet: &mut P,
    ip: &Ip<F>,
    side: Side,
    address: F::Bits,
    ports: u32,
) -> bool {
    let (mut addresses, mut old_ports) = ([ip.source, ip.destination], ip.ports());
    // From the packet again, so that a hook need not keep them on its stack.
    if ip.is_plain {
        let (Some(both), Some(ports)) = (F::addresses(packet), packet.bytes(F::TRANSPORT)) else {
            return false;
        };
        (addresses, old_ports) = (both, u32::from_be_bytes(*ports));
    }
    let old = match side {
        Side::Client => addresses[1],
        Side::Task => addresses[0],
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
            F::write_address(packet, &edit)
                && F::write_ports(packet, ports)
                && update_checksum::<F, _>(
                    packet,
                    ip.protocol,
                    F::difference(old, address),
                    [old_ports, ports],
                )
                .is_some()
        }
    }
}

/// Updates the transport checksum for a new address and new ports, with one helper call.
///
/// If the NIC is to finish the checksum (`CHECKSUM_PARTIAL`), the field covers only the pseudo
/// header, and is not inverted. A program cannot ask for that, but it sees in which direction the
/// kernel applies the address. It then applies the ports itself, where they count.
#[inline(always)]
pub(crate) fn update_checksum<F: Family, P: Rewritable>(
    packet: &mut P,
    protocol: Protocol,
    of_address: u32,
    [old, new]: [u32; 2],
) -> Option<()> {
    let before = u16::from_ne_bytes(*checksum_field::<F, _>(packet, protocol)?);
    let of_ports = checksum::difference(old.to_be(), new.to_be());
    if !checksum::changes(of_address) {
        cold_path();
        return packet.replace_port_sum::<F>(protocol, 0, u32::from_be(of_ports)).then_some(());
    }
    let complete = checksum::grow(before, of_address);
    packet.replace_address_sum::<F>(protocol, of_address).then_some(())?;
    let field = checksum_field::<F, _>(packet, protocol)?;
    // A datagram without a checksum keeps its zero, which differs from `complete` too.
    if !checksum::changes(u32::from(!complete) + u32::from(u16::from_ne_bytes(*field))) {
        let sum = checksum::grow(complete, of_ports);
        *field = if sum == 0 && protocol == Protocol::Udp { 0xffff } else { sum }.to_ne_bytes();
    }
    Some(())
}

#[inline(always)]
fn checksum_field<F: Family, P: Rewritable>(
    packet: &mut P,
    protocol: Protocol,
) -> Option<&mut [u8; 2]> {
    packet.bytes_mut(F::checksum_at(protocol))
}
