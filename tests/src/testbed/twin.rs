//! A case's twin: the same packet by IPv6, of which the same must come.
//!
//! Every address `a.b.c.d` has its own IPv6 address ([`beside`]), so a case whose packets are plain
//! IPv4 needs no second telling. Headers and checksums are made anew, not by the code under test.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use shoal_datapath::abi::{
    Address, Flow, FlowKey, FragmentKey, Mark, SnatEntry, SnatFlow, SnatKey,
};
use shoal_datapath::wire::ip::mapped;
use shoal_datapath::{PortProbe, SpareProbe, hash};

use super::packet::checksum;
use super::world::{PRIVILEGED_PORTS, Slots, VXLAN_PORT, beside};
use super::{Case, Hook};

/// Longer packets are about the path's MTU, which 20 bytes more may not fit.
const LONGEST: usize = 1400;

/// The twin; `None` where a packet is about IPv4 itself: options, damage, TCP in parts.
pub fn of(case: &Case) -> Option<Case> {
    let mut twin = case.clone();
    // Where a ring's slots differ, the case is about the client's hash.
    let is_even = |ring: &Slots| ring.iter().all(|slot| *slot == ring[0]);
    let is_at_uplink = matches!(case.hook, Hook::IngressXdp | Hook::IngressTc);
    let has_narrow_tunnel = case.world.nodes.values().any(|node| node.inner_mtu != 0);
    let is_long = (is_at_uplink || has_narrow_tunnel) && case.packet.len() > LONGEST;
    // Whom a task knows by another port, it knows by yet another one with IPv6.
    let is_aside = |(key, flow): (&FlowKey, &Flow)| key.client_port != flow.client_port;
    let mut flows = case.world.flows.iter().chain(&case.expected.flows);
    if is_long
        || case.world.watched.is_some()
        || !case.world.rings.values().all(is_even)
        || flows.any(is_aside)
    {
        return None;
    }
    // The twin of a multicast address is none.
    if case.packet.get(30).is_some_and(|first| (224..240).contains(first)) {
        return None;
    }
    // These cases name the outer family themselves.
    if case.hook == Hook::IngressTc && case.packet.get(36..38) == Some(&VXLAN_PORT.to_be_bytes()) {
        return None;
    }
    // IPv6 has one loopback address.
    if case.hook == Hook::HostTc && case.packet.get(26..30) == Some(&[127, 0, 1, 1]) {
        return None;
    }
    twin.name = Box::leak(format!("{} (IPv6)", case.name).into_boxed_str());
    twin.fill_searches(true);
    let ports = source_ports(case);
    let port = |port: u16| ports.get(&port).copied().unwrap_or(port);
    twin.packet = frame(&case.packet, &port)?;
    let expected = &mut twin.expected;
    expected.packet = frame(&case.expected.packet, &port)?;
    // Headers that were put before it say a hash of the flow, where a service was chosen by it.
    if expected.packet.len() > twin.packet.len()
        && let Some(service) = expected.services.keys().next().copied()
    {
        let client: [u8; 16] = twin.packet[22..38].try_into().ok()?;
        let port = u16::from_be_bytes([twin.packet[54], twin.packet[55]]);
        let port = hash::source_port(hash::hash(&client, port, service));
        expected.packet[34..36].copy_from_slice(&port.to_be_bytes());
    }
    twin.world.flows = case.world.flows.iter().map(flow).collect();
    expected.flows = case.expected.flows.iter().map(flow).collect();
    let snat = |(key, flow): (&SnatKey, &SnatEntry)| {
        let source = port(u16::from_be(key.port)).to_be();
        let key = SnatKey { remote: address(&key.remote), port: source, ..*key };
        (key, SnatEntry { address: address(&flow.address), ..*flow })
    };
    twin.world.snat = case.world.snat.iter().map(snat).collect();
    expected.snat = case.expected.snat.iter().map(snat).collect();
    let given = |(flow, given): (&SnatFlow, &u16)| {
        (SnatFlow { remote: address(&flow.remote), ..*flow }, port(u16::from_be(*given)).to_be())
    };
    let marked = |&(mark, at): &(Mark, u16)| (mark, if mark == Mark::Snat { port(at) } else { at });
    twin.world.marks = case.world.marks.iter().map(marked).collect();
    expected.marks = case.expected.marks.iter().map(marked).collect();
    twin.world.snat_ports = case.world.snat_ports.iter().map(given).collect();
    expected.snat_ports = case.expected.snat_ports.iter().map(given).collect();
    let frontends = case.world.frontends.iter();
    twin.world.frontends =
        frontends.map(|(key, frontend)| ((key.0, port(key.1)), *frontend)).collect();
    let part = |(key, ports): (&FragmentKey, &u32)| {
        let [source, destination] = [address(&key.source), address(&key.destination)];
        let [from, to] = [*ports >> 16, *ports & 0xffff]
            .map(|it| u32::from(port(u16::try_from(it).expect("masked"))));
        (FragmentKey { source, destination, ..*key }, from << 16 | to)
    };
    twin.world.fragments = case.world.fragments.iter().map(part).collect();
    expected.fragments = case.expected.fragments.iter().map(part).collect();
    let longer = (twin.packet.len() - case.packet.len()) as u64;
    let counters = expected.reasons.values_mut().chain(expected.services.values_mut());
    counters.for_each(|counter| counter.bytes += longer);
    Some(twin)
}

/// The source ports that a case's egress flows may get, and those that they may by IPv6:
/// the ends of a flow say which.
fn source_ports(case: &Case) -> BTreeMap<u16, u16> {
    let mut flows: Vec<(SnatKey, SnatEntry)> = Vec::new();
    match case.packet.first_chunk::<38>() {
        Some(head) if case.hook == Hook::TaskTc => {
            let [mac, own_port] = [&head[6..12], &head[34..36]];
            let own_port = u16::from_ne_bytes([own_port[0], own_port[1]]);
            let key = SnatKey {
                remote: mapped([head[30], head[31], head[32], head[33]]),
                remote_port: u16::from_ne_bytes([head[36], head[37]]),
                port: 0,
                protocol: head[23].into(),
            };
            let owner = SnatEntry::owner(mac.try_into().expect("six bytes"), own_port);
            flows.push((key, SnatEntry { owner, ..SnatEntry::default() }));
        }
        _ => flows.extend(case.world.snat.iter().map(|(key, flow)| (*key, *flow))),
    }
    let ports = flows.iter().flat_map(|(key, flow)| {
        let by_six = SnatKey { remote: address(&key.remote), ..*key };
        let mut both = [PortProbe::of(key, flow), PortProbe::of(&by_six, flow)];
        let privileged = |key| SpareProbe::of(key, flow, PRIVILEGED_PORTS).next();
        let privileged = (privileged(key), privileged(&by_six));
        (0..8).map(move |_| (both[0].next(), both[1].next())).chain([privileged])
    });
    ports.collect()
}

fn flow((key, flow): (&FlowKey, &Flow)) -> (FlowKey, Flow) {
    let key = FlowKey { client: address(&key.client), task: address(&key.task), ..*key };
    (key, Flow { frontend: address(&flow.frontend), ..*flow })
}

fn address(address: &Address) -> Address {
    let address = Ipv6Addr::from(*address);
    address.to_ipv4_mapped().map_or(address, beside).octets()
}

/// A frame with plain IPv4 in it, by IPv6; one in VXLAN by IPv6 inside.
///
/// * `port` - what becomes of a port.
fn frame(bytes: &[u8], port: &impl Fn(u16) -> u16) -> Option<Vec<u8>> {
    let (ethernet, ip) = bytes.split_first_chunk::<14>()?;
    let (header, rest) = ip.split_first_chunk::<20>()?;
    let length = usize::from(u16::from_be_bytes([header[2], header[3]])).checked_sub(20)?;
    let is_plain = ethernet[12..] == [0x08, 0x00] && header[0] == 0x45 && length <= rest.len();
    // More parts to come, and where this one begins.
    let part = u16::from_be_bytes([header[6], header[7]]) & 0x3fff;
    if !is_plain || part != 0 && header[9] != 17 {
        return None;
    }
    let (transport, padding) = rest.split_at(length);
    let (sum_at, least) = match header[9] {
        6 => (16, 20),
        17 => (6, 8),
        _ => return None,
    };
    let is_later = part & 0x1fff != 0;
    if transport.len() < least && !is_later {
        return None;
    }
    if header[9] == 17 && transport.get(2..4) == Some(&VXLAN_PORT.to_be_bytes()) {
        return in_vxlan(bytes, port);
    }
    let ends = [&header[12..16], &header[16..20]].map(|end| {
        let end: [u8; 4] = end.try_into().expect("four bytes");
        beside(Ipv4Addr::from(end)).octets()
    });
    let mut transport = transport.to_vec();
    for at in [0, 2].into_iter().filter(|_| !is_later) {
        let new = port(u16::from_be_bytes([transport[at], transport[at + 1]]));
        transport[at..at + 2].copy_from_slice(&new.to_be_bytes());
    }
    if !is_later && (header[9] == 6 || transport[sum_at..sum_at + 2] != [0, 0]) {
        transport[sum_at..sum_at + 2].fill(0);
        let mut summed = ends.concat();
        summed.extend(u32::try_from(length).ok()?.to_be_bytes());
        summed.extend([0, 0, 0, header[9]]);
        summed.extend(&transport);
        let sum = match checksum(&summed) {
            0 if header[9] == 17 => 0xffff,
            sum => sum,
        };
        transport[sum_at..sum_at + 2].copy_from_slice(&sum.to_be_bytes());
    }
    let mut protocol = header[9];
    if part != 0 {
        let place = part.rotate_left(3);
        let [[a, b], [c, d]] = [place.to_be_bytes(), [header[4], header[5]]];
        transport.splice(0..0, [protocol, 0, a, b, 0, 0, c, d]);
        protocol = 44;
    }
    let mut frame = ethernet[..12].to_vec();
    frame.extend([0x86, 0xdd, 0x60 | header[1] >> 4, header[1] << 4, 0, 0]);
    frame.extend(u16::try_from(transport.len()).ok()?.to_be_bytes());
    frame.extend([protocol, header[8]]);
    frame.extend(ends.concat());
    frame.extend(transport);
    frame.extend(padding);
    Some(frame)
}

/// The outer headers stay, but for their lengths.
fn in_vxlan(bytes: &[u8], port: &impl Fn(u16) -> u16) -> Option<Vec<u8>> {
    let (outer, inner) = bytes.split_at_checked(50)?;
    let mut outer = outer.to_vec();
    for at in [16, 38] {
        let length = u16::from_be_bytes([outer[at], outer[at + 1]]) + 20;
        outer[at..at + 2].copy_from_slice(&length.to_be_bytes());
    }
    outer[24..26].fill(0);
    let sum = checksum(&outer[14..34]);
    outer[24..26].copy_from_slice(&sum.to_be_bytes());
    outer.extend(frame(inner, port)?);
    Some(outer)
}
