//! The stage for TCP segments to the port of the [tunnel bypass](crate::bypass).
//!
//! A probe is a segment with a tag that no flow has, so its bounce tests both directions.

use crate::{
    Reason, Skb, Tables, Tunnel, Verdict,
    abi::{
        ANY_WAY, Config, FLOW_TAGS, Node, PROBE_BOUNCE, PROBE_TAGS, PathField, SENDS_ENCRYPTED,
        TAG_FORWARD,
    },
    bypass::context::Context,
    bypass::receiver::{self, Refusal},
    bypass::segment::{Numbers, Segment},
    bypass::sender,
    handover::{Decision, conclude, or_drop, weight},
    hooks::ingress_tc::guard_floating,
    respond::segment::{Header, NO_DATA, reply},
    tunnel::encap::{divert, in_vxlan},
    tunnel::source_check,
    wire::bytes::{mac_number, mac_words},
    wire::ip::{Family, Ip},
    wire::packet::macs_in_words,
    wire::protocol::ACK,
};

/// For how long a path stays closed after coalesced segments have arrived on it.
const COALESCED_SECONDS: u32 = 3_600;

/// Decides on a packet that `ingress_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = if let Some(config) = tables.config()
        && let Ok(ip) = F::parse(packet)
        && let Some(node) = receiver::named_node(&ip, config, tables)
        && let Some(segment) = Segment::of(packet, &ip)
    {
        or_drop(decide(packet, (&ip, &segment), (node, config), tables))
    } else {
        guard_floating::<F, _, _>(packet, || 0, (Verdict::PASS, Reason::TcForeign), tables)
    };
    conclude(decided, tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, segment): (&Ip<F>, &Segment),
    (node, config): (&Node, &Config),
    tables: &T,
) -> Decision {
    let (tag, is_bounced) = (ip.source_port & !TAG_FORWARD, ip.source_port & TAG_FORWARD == 0);
    let is_verified = source_check::is_from(packet, node, tables);
    let [to, from] = macs_in_words(packet).ok_or(Reason::TcMalformed)?;
    let may_be_verified = node.ifindex == packet.interface()
        && to == mac_words(&node.source)
        && (is_verified || node.flags & ANY_WAY != 0);
    let mut refusal = Refusal::Unverified;
    if may_be_verified && !is_bounced && FLOW_TAGS.contains(&tag) {
        let source = (mac_number(from), is_verified);
        match receiver::restore((node.number, tag), segment, source, tables) {
            Ok(_) if segment.gso_size == 0 && ip.length > node.mtu => {
                return refuse_coalesced(packet, (ip, segment), (node, config), tables);
            }
            Ok(context) => {
                packet.mark_verified(node.number);
                packet.note_untagged(&Tunnel { vni: context.vni(), remote: node.address });
                context.write::<F, _>(packet).ok_or(Reason::TcRefused)?;
                return Ok((Verdict::INSIDE, Reason::BypassReceived));
            }
            Err(why) => refusal = why,
        }
    }
    // A server may have taken the port since the daemon last looked. Probes end there too.
    if packet.has_tcp_socket::<F>() {
        return Ok((Verdict::PASS, Reason::TcForeign));
    }
    // A bounce would be in the clear.
    let may_bounce = config.encryption & SENDS_ENCRYPTED == 0;
    let is_probe = tag < FLOW_TAGS.start || is_bounced && tag >= FLOW_TAGS.end;
    let (port, reason) = if is_probe {
        if may_be_verified && is_bounced && PROBE_TAGS.contains(&tag.wrapping_sub(PROBE_BOUNCE)) {
            tables.set_path(PathField::Probe.of(node.number), segment.numbers.sequence);
        }
        let is_coalesced = tables.now() < tables.path(PathField::Coalesced.of(node.number));
        if !may_be_verified || is_bounced || !may_bounce || is_coalesced {
            return Ok((Verdict::CONSUME, Reason::BypassProbe));
        }
        (tag + PROBE_BOUNCE, Reason::BypassProbe)
    } else if is_bounced && may_be_verified && is_verified {
        let context = sender::bounced((node.number, tag), segment.numbers, tables);
        let context = context.ok_or(Reason::BypassUnknown)?;
        if segment.length == 0 {
            return Err(Reason::BypassCoalesced);
        }
        let sent = resend::<F, _, _>(packet, &context, (node, config), tables);
        return Ok((sent.ok_or(Reason::TcRefused)?, Reason::BypassResent));
    } else {
        match refusal {
            Refusal::Unknown if may_bounce => (tag, Reason::BypassBounced),
            Refusal::Unknown => return Err(Reason::BypassUnknown),
            Refusal::Unverified => return Err(Reason::BypassUnverified),
        }
    };
    Context::to_node(port, node, config).write::<F, _>(packet).ok_or(Reason::TcRefused)?;
    Ok((Verdict::redirect(node.ifindex), reason))
}

/// Segments that a NIC has coalesced without noting their size can be neither forwarded nor
/// bounced. Their header alone is bounced, so that the flow retransmits them in VXLAN, and the
/// path's lease is left to expire.
#[inline(always)]
fn refuse_coalesced<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, segment): (&Ip<F>, &Segment),
    (node, config): (&Node, &Config),
    tables: &T,
) -> Decision {
    tables.set_path(PathField::Coalesced.of(node.number), tables.now() + COALESCED_SECONDS);
    let Numbers { sequence, acknowledged } = segment.numbers;
    if !reply(packet, ip, Header { sequence, acknowledged, flags: ACK }, &NO_DATA) {
        return Err(Reason::TcRefused);
    }
    let bounce = Context::to_node(ip.source_port & !TAG_FORWARD, node, config);
    bounce.write::<F, _>(packet).ok_or(Reason::TcRefused)?;
    Ok((Verdict::redirect(node.ifindex), Reason::BypassBounced))
}

/// Sends a bounced segment through the tunnel.
#[inline(always)]
fn resend<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    context: &Context,
    (node, config): (&Node, &Config),
    tables: &T,
) -> Option<Verdict> {
    context.write::<F, _>(packet)?;
    if let Some(verdict) = divert(packet, context.vni(), node, config) {
        return Some(verdict);
    }
    let ip = F::parse(packet).ok()?;
    in_vxlan(packet, &ip, (context.vni(), ip.spread()), (node, config), tables)
}
