//! This node stores offers, restores tagged segments, and bounces those that it does not know.

use shoal_datapath::abi::{
    ACCEPTS_ONLY_ENCRYPTED, Mac, NO_PREVIOUS_OWNERS, PROBE_BOUNCE, PROBE_TAGS, PathField,
    RETURN_BY_XDP, SENDS_ENCRYPTED, TAG_FORWARD, TAG_OFFER, VNI_INGRESS, VNI_RETURN,
};
use shoal_datapath::bypass::{receiver, segment::WINDOW};
use shoal_datapath::wire::protocol::{ACK, FIN, SYN};
use shoal_datapath::{Reason, Verdict};

use super::{ACKNOWLEDGED, Entry, SEQUENCE, Underlay};
use crate::testbed::{Case, Hook, packet::Packet, world::*};

/// In an entry's state.
const ENDED: u64 = 1 << 63;

/// The state of an entry that was last used from this MAC.
fn used_from(mac: Mac) -> u64 {
    mac.iter().rev().fold(1, |word, byte| word << 8 | u64::from(*byte))
}

pub(super) fn cases(underlay: Underlay) -> Vec<Case> {
    let inner =
        underlay.segment((CLIENT, 40_000), (THERE, 9090)).between(TASK_MAC, NO_PREVIOUS_OWNERS);
    let coalesced = vec![coalesced(underlay, &inner)];
    [
        offers(underlay, &inner),
        segments(underlay, &inner),
        coalesced,
        by_xdp(underlay),
        probes(underlay),
    ]
    .concat()
}

fn offers(underlay: Underlay, inner: &Packet) -> Vec<Case> {
    let entry = Entry::of(inner, VNI_INGRESS, 2);
    let index = receiver::index(2, entry.context.tag());
    let offer = inner.clone().between(TASK_MAC, [2 | TAG_OFFER, 0, 0, 0, 0, 0]);
    let arrives = |name| {
        let mut case = underlay.case(Hook::MeshTc, name, &offer).through(VNI_INGRESS, THERE);
        case.context.decapsulated = true;
        case.verified(2)
    };
    let passes = |name| {
        arrives(name)
            .is(Verdict::INSIDE, Reason::BypassOffered)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(inner)
    };
    let replaces = |name, old| {
        passes(name).with_tag(index, old).leaves_tag(index, Entry { counter: 4, ..entry })
    };
    let third = Entry { idle_ms: 499, ..Entry::of(inner, VNI_INGRESS, 3) };
    vec![
        passes("an offered tag is stored").leaves_tag(index, entry),
        passes("but not over another node's").with_tag(index, third),
        replaces("unless that tag has expired", Entry { idle_ms: 500, ..third }),
        replaces("or that tag's flow has ended", Entry { state: ENDED, ..third }),
        replaces("an offer replaces its node's last one", Entry::of(inner, OVERLAY, 2)),
        arrives("an offer in the clear is dropped in an encrypted cluster")
            .when(|world| world.config.encryption = ACCEPTS_ONLY_ENCRYPTED)
            .is(Verdict::DROP, Reason::MeshNotEncrypted),
    ]
}

fn segments(underlay: Underlay, inner: &Packet) -> Vec<Case> {
    let entry = Entry::of(inner, VNI_INGRESS, 2);
    let (tag, index) = (entry.context.tag(), receiver::index(2, entry.context.tag()));
    let tagged = underlay.tagged([THERE, HERE], tag | TAG_FORWARD);
    let flagged = |flags| tagged.clone().tcp_with(flags, tag | TAG_FORWARD, VXLAN_PORT);
    let by_router = tagged.clone().between(UPLINK_MAC, ROUTER_MAC);
    let with = |name, packet: &Packet, entry| {
        underlay.case(Hook::IngressTc, name, packet).with_tag(index, entry)
    };
    let restored = |case: Case, state| {
        case.is(Verdict::INSIDE, Reason::BypassReceived)
            .verifies(2)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(inner)
            .leaves_tag(index, Entry { state, ..entry })
    };
    let bounced = |name, entry| {
        let case =
            with(name, &tagged, entry).is(Verdict::redirect(INTERFACE), Reason::BypassBounced);
        case.becomes(&underlay.tagged([HERE, THERE], tag))
    };
    let unverified =
        |name, packet, entry| with(name, packet, entry).is(Verdict::DROP, Reason::BypassUnverified);
    let passes =
        |name, packet: Packet| with(name, &packet, entry).is(Verdict::PASS, Reason::TcForeign);
    let oldest =
        Entry { idle_ms: 499, numbers: [SEQUENCE - WINDOW, ACKNOWLEDGED + WINDOW], ..entry };
    let unknown = underlay.tagged([THERE, HERE], (tag ^ 1) | TAG_FORWARD);
    let beside_server = |mut case: Case| {
        case.context.listener = Some(VXLAN_PORT);
        case
    };
    let routed = Entry { state: used_from(ROUTER_MAC), ..entry };
    vec![
        restored(with("a tagged segment is restored", &tagged, oldest), used_from(THERE_MAC)),
        restored(
            with("a FIN releases its entry", &flagged(FIN | ACK), entry),
            ENDED | used_from(THERE_MAC),
        )
        .becomes(&inner.clone().tcp_with(FIN | ACK, 40_000, 9090)),
        bounced("an expired tag is bounced", Entry { idle_ms: 500, ..entry }),
        bounced("so is one whose entry another node has", Entry::of(inner, VNI_INGRESS, 3)),
        bounced("and one whose entry is being written", Entry { counter: 3, ..entry }),
        bounced(
            "and one with another sequence number",
            Entry { numbers: [SEQUENCE - WINDOW - 1, ACKNOWLEDGED], ..entry },
        ),
        bounced(
            "and one that acknowledges another",
            Entry { numbers: [SEQUENCE, ACKNOWLEDGED + WINDOW + 1], ..entry },
        ),
        with("a node that encrypts bounces nothing", &tagged, Entry { idle_ms: 500, ..entry })
            .when(|world| world.config.encryption = SENDS_ENCRYPTED)
            .is(Verdict::DROP, Reason::BypassUnknown),
        unverified("a tagged segment from another MAC is dropped", &by_router, entry),
        restored(with("unless its tag was verified from there", &by_router, routed), routed.state),
        unverified("but not without data_path_allow", &by_router, routed)
            .when(|world| world.nodes.values_mut().for_each(|node| node.flags = 0)),
        unverified("a tagged segment on another interface is dropped", &tagged, entry)
            .when(|world| world.nodes.values_mut().for_each(|node| node.ifindex = UPLINK)),
        beside_server(passes("a host's server gets what has no known tag", unknown)),
        beside_server(passes("also from a low port", underlay.tagged([THERE, HERE], tag))),
        restored(beside_server(with("but no known tag", &tagged, entry)), used_from(THERE_MAC)),
        passes("a SYN to the bypass port is the host's", flagged(SYN)),
        passes(
            "so is a stranger's segment to it",
            underlay.tagged([STRANGER, HERE], tag | TAG_FORWARD),
        ),
        passes(
            "and one to that port of another address",
            underlay.tagged([THERE, SECOND_HERE], tag | TAG_FORWARD),
        ),
    ]
}

fn by_xdp(underlay: Underlay) -> Vec<Case> {
    let response = |from| underlay.segment((from, 8080), (CLIENT, 40_000));
    let entry = Entry { state: used_from(THERE_MAC), ..Entry::of(&response(HERE), VNI_RETURN, 2) };
    let tag = entry.context.tag();
    let tagged = underlay.tagged([THERE, HERE], tag | TAG_FORWARD);
    let unrouted = |name, packet: &Packet, entry| {
        let case = underlay.case(Hook::IngressXdp, name, packet).of_segments(0);
        let case = case.with_tag(receiver::index(2, tag), entry);
        case.when(|world| world.config.flags |= RETURN_BY_XDP)
    };
    let routed =
        |name, packet: &Packet, it| unrouted(name, packet, it).back_to(ROUTER_MAC, UPLINK_MAC);
    let left = [
        unrouted("XDP leaves a tagged response without a next hop", &tagged, entry),
        routed("and one with an expired tag", &tagged, Entry { idle_ms: 500, ..entry }),
        routed("and a tagged request", &tagged, Entry::of(&response(HERE), VNI_INGRESS, 2)),
        routed("and a bounce", &underlay.tagged([THERE, HERE], tag), entry),
        routed(
            "and a tag from another MAC",
            &tagged.clone().between(UPLINK_MAC, ROUTER_MAC),
            entry,
        ),
        routed("and a tag to another MAC", &tagged.clone().between(ROUTER_MAC, THERE_MAC), entry),
        routed(
            "and a tagged response from a foreign address",
            &tagged,
            Entry { state: entry.state, ..Entry::of(&response(STRANGER), VNI_RETURN, 2) },
        ),
        routed("and a tag on another interface", &tagged, entry)
            .when(|world| world.nodes.values_mut().for_each(|node| node.ifindex = UPLINK)),
        routed("and tags in an encrypted cluster", &tagged, entry)
            .when(|world| world.config.encryption = ACCEPTS_ONLY_ENCRYPTED),
        routed("and tags in generic mode", &tagged, entry)
            .when(|world| world.config.flags &= !RETURN_BY_XDP),
    ];
    let returned = routed("XDP returns a tagged response", &tagged, entry)
        .is(Verdict::TRANSMIT, Reason::BypassReturned)
        .becomes(&response(HERE).between(ROUTER_MAC, UPLINK_MAC));
    left.map(|it| it.is(Verdict::PASS, Reason::XdpForeign)).into_iter().chain([returned]).collect()
}

fn coalesced(underlay: Underlay, inner: &Packet) -> Case {
    let entry = Entry::of(inner, VNI_INGRESS, 2);
    let (tag, index) = (entry.context.tag(), receiver::index(2, entry.context.tag()));
    let name = "of segments that LRO has coalesced, only the header is bounced";
    let header = underlay.tagged([HERE, THERE], tag).payload(&[]).tcp_with(ACK, tag, VXLAN_PORT);
    underlay
        .case(Hook::IngressTc, name, &underlay.tagged([THERE, HERE], tag | TAG_FORWARD))
        .of_segments(0)
        .with_tag(index, entry)
        .when(|world| world.nodes.values_mut().for_each(|it| it.mtu = 40))
        .is(Verdict::redirect(INTERFACE), Reason::BypassBounced)
        .becomes(&header.numbers(SEQUENCE, ACKNOWLEDGED).id(0).service(0))
        .leaves_tag(index, Entry { state: used_from(THERE_MAC), ..entry })
        .leaves_path(PathField::Coalesced, NOW + 3_600)
}

fn probes(underlay: Underlay) -> Vec<Case> {
    let (tag, bounce) = (PROBE_TAGS.start, PROBE_TAGS.start + PROBE_BOUNCE);
    let arrives =
        |name, port| underlay.case(Hook::IngressTc, name, &underlay.tagged([THERE, HERE], port));
    let consumed = |name, port| arrives(name, port).is(Verdict::CONSUME, Reason::BypassProbe);
    let elsewhere = |world: &mut World| world.nodes.values_mut().for_each(|it| it.ifindex = UPLINK);
    vec![
        arrives("a bypass probe is bounced whole", tag | TAG_FORWARD)
            .is(Verdict::redirect(INTERFACE), Reason::BypassProbe)
            .becomes(&underlay.tagged([HERE, THERE], bounce)),
        consumed("its bounce is noted", bounce).leaves_path(PathField::Probe, SEQUENCE),
        consumed("but not that of a node with other tags", tag),
        consumed("a bypass probe is not bounced after coalesced segments", tag | TAG_FORWARD)
            .when(|world| world.bypass.paths.extend([(PathField::Coalesced.of(2), NOW + 1)])),
        consumed("a bypass probe on another interface is not bounced", tag | TAG_FORWARD)
            .when(elsewhere),
        consumed("nor is its bounce noted there", bounce).when(elsewhere),
    ]
}
