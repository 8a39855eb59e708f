//! The stage for what a node answers itself: other nodes' [probes](crate::respond::probe), checks
//! of its health, [heartbeats](crate::respond::heartbeat), and
//! connections that it refuses.
//!
//! A node forwards while its daemon is down, so it must not look dead then. `ingress_tc` and
//! `host_tc` hand such packets over unchanged.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Frontend, REFUSES_NEW},
    handover::weight,
    respond::{health, heartbeat, probe, staleness::is_stale, tcp_reset},
    wire::ip::{ETHERTYPE_IPV4, Family, V4, V6},
    wire::packet::ethertype,
    wire::protocol::{Protocol, frontend_index},
};

/// Decides on a packet that a hook has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let (verdict, reason) = match F::ETHERTYPE {
        ETHERTYPE_IPV4 => decide::<V4, { probe::FRAME_IPV4 }, _, _>(packet, tables),
        _ => decide::<V6, { probe::FRAME_IPV6 }, _, _>(packet, tables),
    };
    tables.count(reason, add);
    verdict
}

#[inline(always)]
fn decide<F: Family, const PROBE: usize, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
) -> (Verdict, Reason) {
    let Some(config) = tables.config().filter(|config| config.node != 0 && config.uplink != 0)
    else {
        return (Verdict::PASS, Reason::NoConfig);
    };
    if ethertype(packet) != F::ETHERTYPE || F::protocol(packet) == Some(F::ICMP) {
        return heartbeat::on_link::<F, _, _>(packet, config, tables);
    }
    match F::parse(packet) {
        Ok(ip) if ip.protocol == Protocol::Tcp => {
            let frontend = tables.frontend(frontend_index(ip.protocol, ip.destination_port));
            let is_open = frontend.is_some_and(|it| it.is_health() && it.flags & REFUSES_NEW == 0);
            if !frontend.is_some_and(Frontend::is_health) {
                tcp_reset::log(&ip, 0, tables);
            }
            match is_open && !is_stale(config, tables) {
                true => health::answer(packet, &ip, config),
                false => tcp_reset::reset(packet, &ip, config),
            }
        }
        Ok(ip) if probe::may_be(packet, &ip, tables) => {
            probe::answer::<F, PROBE, _, _>(packet, &ip, config, tables)
        }
        // Also fragments and ICMP errors, which hooks take for packets of their flow.
        _ => (Verdict::PASS, Reason::TcForeign),
    }
}
