//! TC at a task's loopback: the way to its name server.
//!
//! A task may want port 53 of all its addresses for itself, so its name server listens on another
//! port. Questions to port 53 of [`NAME_SERVER`] get that port on their way, and answers get 53
//! back. Address and port say which is which, so nothing is remembered. All else passes as it is,
//! and is not counted: it is the task's own affair.

use crate::{
    Skb, Verdict,
    abi::{NAME_SERVER, NAME_SERVER_BEHIND_ENGINE, NAME_SERVER_PORT},
    wire::ip::{Edit, Family as _, Side, V4},
    wire::protocol::both_ports,
};

/// Where clients ask for names.
const PORT: u16 = 53;

#[inline(always)]
const fn is_server(address: u32) -> bool {
    address == u32::from_be_bytes(NAME_SERVER)
        || address == u32::from_be_bytes(NAME_SERVER_BEHIND_ENGINE)
}

/// Decides on a packet from a task's loopback. One that could not be changed whole finds nobody,
/// and its client asks again.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn names_tc<P: Skb>(packet: &mut P) -> Verdict {
    let Ok(ip) = V4::parse(packet) else {
        refuse(packet);
        return Verdict::PASS;
    };
    let ports = if ip.destination_port == PORT && is_server(ip.destination) {
        both_ports(ip.source_port, NAME_SERVER_PORT)
    } else if ip.source_port == NAME_SERVER_PORT && is_server(ip.source) {
        both_ports(PORT, ip.destination_port)
    } else {
        return Verdict::PASS;
    };
    if packet.replace_port_sum::<V4>(ip.protocol, ip.ports(), ports) {
        V4::write_ports(packet, ports);
    }
    Verdict::PASS
}

/// Lets a client know the port that was refused for the one that it asked: while the name server is
/// away, it need not wait for an answer.
#[inline(never)] // rare
fn refuse<P: Skb>(packet: &mut P) -> bool {
    if V4::protocol(packet) != Some(V4::ICMP) {
        return false;
    }
    packet.reach(V4::QUOTED);
    match V4::quoted(packet) {
        Some(asked)
            if asked.destination_port == NAME_SERVER_PORT && is_server(asked.destination) =>
        {
            let ports = both_ports(PORT, asked.source_port);
            V4::write_quoted(
                packet,
                &Edit { side: Side::Task, address: [asked.destination; 2], ports },
            )
        }
        _ => false,
    }
}
