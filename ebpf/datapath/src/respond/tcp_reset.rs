//! The TCP reset for a connection that no task can take.
//!
//! The host's stack would send one too, but published ports need no rule in its firewall, which
//! may then drop the SYN and leave the client to time out.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Config, Flow, FlowKey},
    conntrack::state::Events,
    lb::select::opens,
    respond::segment::{self, Header, NO_DATA},
    tunnel::exit::uplink_to,
    wire::ip::{Coverage, Family, Ip},
    wire::protocol::{ACK, Protocol, RST},
};

/// Whether a packet opens a TCP connection.
#[inline(always)]
pub(crate) fn is_syn<F: Family, P: Skb>(packet: &P, ip: &Ip<F>) -> bool {
    ip.protocol == Protocol::Tcp && opens(packet, ip)
}

/// Whether a packet from an uplink may get a refusal. An ICMP error gets none, and no wire leads to
/// or from the loopback's addresses.
#[inline(always)]
pub(crate) fn is_due<F: Family>(ip: &Ip<F>) -> bool {
    ip.coverage != Coverage::Quoted
        && !F::is_host_local(ip.source)
        && !F::is_host_local(ip.destination)
}

/// Turns a SYN from an uplink into the reset that refuses it.
#[inline(always)]
pub(crate) fn reset<F: Family, P: Skb>(
    packet: &mut P,
    ip: &Ip<F>,
    config: &Config,
) -> (Verdict, Reason) {
    // The host's stack refuses its own clients.
    if !is_syn(packet, ip) || !is_due(ip) || ip.source == ip.destination {
        return (Verdict::PASS, Reason::TcForeign);
    }
    let (syn, _) = segment::read::<F, _>(packet);
    let acknowledged = syn.sequence.wrapping_add(1);
    if !segment::reply(packet, ip, Header { sequence: 0, acknowledged, flags: RST | ACK }, &NO_DATA)
    {
        return (Verdict::DROP, Reason::TcRefused);
    }
    (Verdict::neighbour(uplink_to::<F, _>(packet, config)), Reason::TcReset)
}

/// Reports a SYN that no task can take to the flow log, under
/// [`TaskKey::NONE`](crate::abi::TaskKey::NONE).
///
/// * `task_port` - 0 at a published port, whose target is not known here.
#[inline(always)]
pub(crate) fn log<F: Family, T: Tables>(ip: &Ip<F>, task_port: u16, tables: &T) {
    let key =
        FlowKey { client: F::wide(ip.source), task_port: task_port.to_be(), ..FlowKey::default() };
    let flow = Flow {
        frontend: F::wide(ip.destination),
        frontend_port: ip.destination_port.to_be(),
        client_port: ip.source_port.to_be(),
        ..Flow::default()
    };
    tables.observe(&key, &flow, Events::REFUSED);
}
