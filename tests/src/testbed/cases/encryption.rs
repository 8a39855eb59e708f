//! Packets into and out of WireGuard.
//!
//! Every other case that sends to a node or receives from one is told again with encryption on, so
//! a new way between nodes cannot be left in the clear.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    ACCEPTS_ONLY_ENCRYPTED, Counter, L3_MAC, NO_PREVIOUS_OWNERS, Peer, SENDS_ENCRYPTED, VNI_INGRESS,
};
use shoal_datapath::{Action, Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::probes::{ROUND, payload};
use super::request;

/// The first VNI of an encrypted network.
const ENCRYPTED: u32 = 0xe0_0000;

/// Spelled out, so that a change of the format fails here.
const fn inside(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(240, 0, 0, node)
}

fn between(from: u8, to: u8) -> Packet {
    frame(L3_MAC, L3_MAC).ipv4(inside(from), inside(to)).id(0).fragment(0)
}

fn wrapped(between: Packet, vni: u32, frame: &[u8]) -> Packet {
    let vxlan = [&[8, 0, 0, 0], &(vni << 8).to_be_bytes(), frame].concat();
    between.udp_without_checksum(0, 0).payload(&vxlan)
}

fn enforce(world: &mut World) {
    world.config.encryption = SENDS_ENCRYPTED | ACCEPTS_ONLY_ENCRYPTED;
}

pub fn renamed(case: &Case, how: &str) -> Case {
    Case { name: Box::leak(format!("{} ({how})", case.name).into_boxed_str()), ..case.clone() }
}

/// What a case that sends by the VXLAN device does when its packet must be encrypted.
pub(super) fn encrypted(mut case: Case) -> Option<Case> {
    let expected = &mut case.expected;
    let (vni, to) = expected.tunnel.filter(|_| expected.verdict == Verdict::redirect(VXLAN))?;
    let (number, _) = case.world.nodes.iter().find(|(_, node)| node.address == bytes(to))?;
    let number = u8::try_from(*number).ok()?;
    let packets = case.context.segments.max(1).into();
    let counter = Counter { packets, bytes: expected.packet.len() as u64 };
    // The stage counts in its hook's place.
    expected.reasons.retain(|reason, _| reason.is_on_top());
    if case.context.segments > 0 {
        // A test run makes no room in a GSO packet.
        (expected.verdict, expected.tunnel) = (Verdict::DROP, None);
        expected.reasons.insert(Reason::WireguardRefused, counter);
    } else {
        expected.packet = wrapped(between(1, number), vni, &expected.packet).bytes();
        expected.verdict = Verdict::redirect(WIREGUARD);
        expected.tunnel = Some((vni, inside(number)));
        expected.reasons.insert(Reason::WireguardSent, counter);
    }
    Some(case)
}

/// * `others` - all cases without encryption.
pub fn derived(others: &[Case]) -> Vec<Case> {
    // The longest that the VXLAN device takes are too big for WireGuard.
    let fits = |case: &&Case| case.context.segments > 0 || case.packet.len() < 65_000;
    let sent = others.iter().filter(fits).filter_map(|case| {
        let mut case = renamed(case, "encrypted");
        case.world.config.encryption = SENDS_ENCRYPTED;
        encrypted(case)
    });
    let is_taken = |case: &&Case| {
        let action = case.expected.verdict.action;
        // An ICMP error leaves like a response, but WireGuard has another size limit.
        case.hook == Hook::MeshTc
            && matches!(action, Action::Peer | Action::Neighbour)
            && !case.expected.reasons.contains_key(&Reason::TcTooBig)
    };
    let decrypted = others.iter().filter(is_taken).filter_map(|case| {
        let mut case = renamed(case, "decrypted");
        let (vni, from) = case.context.tunnel?;
        let number = u8::try_from(*case.world.node_numbers.get(&bytes(from))?).ok()?;
        (case.context.tunnel, case.context.decrypted) = (Some((vni, inside(number))), true);
        enforce(&mut case.world);
        Some(case)
    });
    let refused = others.iter().filter(is_taken).map(|case| {
        let mut case = renamed(case, "in the clear");
        case.expected = Case::new(case.hook, "", &request(0)).expected;
        case.expected.searches = case.world.searches.clone();
        (case.expected.packet, case.expected.verified) =
            (case.packet.clone(), case.context.verified);
        case.when(enforce).is(Verdict::DROP, Reason::MeshNotEncrypted)
    });
    let is_plain = |case: &Case| case.world.watched.is_none();
    // Emulated kernels are slow, and these differ only behind the check.
    let received = decrypted.step_by(4).chain(refused.filter(is_plain).step_by(8));
    sent.chain(received).collect()
}

pub fn cases() -> Vec<Case> {
    [networks(), others(), out_of_wireguard()].concat()
}

/// An encrypted network in a cluster that encrypts nothing else.
fn networks() -> Vec<Case> {
    let on_it = |world: &mut World| {
        world
            .endpoints
            .values_mut()
            .filter(|it| it.vni == OVERLAY)
            .for_each(|it| it.vni = ENCRYPTED);
        let there = Peer { backend: REMOTE_PEER_BACKEND, ..Peer::default() };
        world.peers.insert(peer_key(ENCRYPTED, REMOTE_PEER), there);
    };
    let packet = frame(GATEWAY_MAC, ASKER_MAC).ipv4(ASKER, REMOTE_PEER).tcp(40_000, 80);
    let sent = |name| {
        let case = Case::new(Hook::OverlayTc, name, &packet).when(on_it);
        case.becomes(&packet.clone().between(REMOTE_PEER_MAC, NO_PREVIOUS_OWNERS))
    };
    let into_wireguard = |case: Case| {
        encrypted(
            case.is(Verdict::redirect(VXLAN), Reason::TaskForwarded)
                .leaves_through(ENCRYPTED, THERE),
        )
        .expect("sent")
    };
    let answer = frame(ASKER_MAC, NO_PREVIOUS_OWNERS).ipv4(REMOTE_PEER, ASKER).tcp(80, 40_000);
    let arrives =
        |name| Case::new(Hook::MeshTc, name, &answer).when(on_it).through(ENCRYPTED, THERE);
    vec![
        into_wireguard(sent("an encrypted network's packet goes into WireGuard")),
        into_wireguard(sent("also where the next hop to its node is known").when(|world| {
            world.nodes.get_mut(&2).expect("node 2").ifindex = INTERFACE;
        })),
        sent("without the device it is dropped")
            .when(|world| world.config.wireguard = 0)
            .is(Verdict::DROP, Reason::WireguardMissing),
        arrives("an encrypted network takes nothing in the clear")
            .is(Verdict::DROP, Reason::MeshNotEncrypted),
        arrives("not even by its node's own way")
            .verified(2)
            .is(Verdict::DROP, Reason::MeshNotEncrypted),
    ]
}

fn others() -> Vec<Case> {
    let probe = frame(UPLINK_MAC, THERE_MAC).ipv4(THERE, HERE);
    let probe = probe.udp_without_checksum(49_152, VXLAN_PORT).payload(&payload(0, 3, 1));
    vec![
        Case::new(Hook::IngressXdp, "XDP leaves to TC what must be encrypted", &request(8080))
            .when(|world| world.config.encryption = SENDS_ENCRYPTED)
            .is(Verdict::PASS, Reason::XdpEncrypted),
        Case::new(Hook::IngressTc, "an encrypted node answers no probe in the clear", &probe)
            .when(enforce)
            .is(Verdict::PASS, Reason::TcForeign),
    ]
}

fn out_of_wireguard() -> Vec<Case> {
    let case = |name, packet: &Packet| Case::new(Hook::DecryptedTc, name, packet);
    let inner = frame(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE).tcp(40_000, 9090);
    let inner6 = inner.clone().ipv6(beside(CLIENT), beside(THERE));
    let from = |from, to| wrapped(between(from, to), VNI_INGRESS, &inner.bytes());
    let unwrapped = |name, inner: &Packet| {
        case(name, &wrapped(between(2, 1), VNI_INGRESS, &inner.bytes()))
            .is(Verdict::INSIDE, Reason::WireguardReceived)
            .leaves_through(VNI_INGRESS, inside(2))
            .becomes(inner)
    };
    let dropped = |name, packet: &Packet, reason| case(name, packet).is(Verdict::DROP, reason);
    let message = |between: Packet, is_response: u8, kind| {
        let port = 49_152 + u16::from(is_response);
        between.udp_without_checksum(port, 0).payload(&payload(is_response, kind, 2))
    };
    let answered = |name, kind| {
        case(name, &message(between(2, 1), 0, kind))
            .is(Verdict::redirect(INTERFACE), Reason::WireguardAnswered)
            .becomes(&message(between(1, 2), 1, kind))
    };
    let consumed = |name, is_response, kind| {
        case(name, &message(between(2, 1), is_response, kind))
            .is(Verdict::CONSUME, Reason::WireguardMessage)
    };
    let outsider = frame(L3_MAC, L3_MAC).ipv4(THERE, inside(1));
    vec![
        unwrapped("a node's frame is decapsulated", &inner),
        unwrapped("so is one of IPv6", &inner6),
        dropped("a number that no node has", &from(9, 1), Reason::WireguardStranger),
        dropped(
            "a source that is no number",
            &wrapped(outsider, VNI_INGRESS, &inner.bytes()),
            Reason::WireguardStranger,
        ),
        dropped("nothing is relayed to a third node", &from(2, 3), Reason::WireguardMalformed),
        dropped(
            "nothing reaches the host's stack",
            &between(2, 1).tcp(40_000, 22).payload(&[0; 40]),
            Reason::WireguardMalformed,
        ),
        dropped("a frame without its header", &from(2, 1).cut_to(60), Reason::WireguardMalformed),
        case("a GSO packet", &from(2, 1))
            .of_segments(2)
            .is(Verdict::DROP, Reason::WireguardMalformed),
        dropped("a node without a number takes nothing", &from(2, 0), Reason::NotReady)
            .when(|world| world.config.node = 0),
        answered("a probe is answered by the same device", 3),
        answered("so is an echo request", 6),
        consumed("a probe's response is stored for the key's node", 1, 3).stores(2, ROUND),
        consumed("an echo's response is the daemon's", 1, 6),
        consumed("so is a query", 0, 5),
    ]
}
