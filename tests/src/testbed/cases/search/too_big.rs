//! Packets that fit the path to the ring's task, but not the tunnel to a node that is asked later.

use shoal_datapath::abi::{ENCRYPTED_MAX, MessageKind::Query, SENDS_ENCRYPTED};

use super::*;
use crate::testbed::cases::error_about;

const SEGMENT: Client = Client(Kind::Segment, HERE);
const DATAGRAM: Client = Client(Kind::Datagram, HERE);
const FROM_CLIENT: [Mac; 2] = [UPLINK_MAC, ROUTER_MAC];

/// The largest packet that the tunnel to node 3 carries.
const MTU: u32 = 1_430;

impl Client {
    /// Its IP packet has this length.
    fn sized(self, macs: [Mac; 2], length: u32) -> Packet {
        let headers = if self.0 == Kind::Datagram { 28 } else { 40 };
        self.packet(macs).payload(&vec![7; length as usize - headers])
    }
}

/// The ring names a local task, whose previous owner is on node 3.
fn case(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    Case::new(hook, name, packet)
        .when(ring(LOCAL_BACKEND, PREVIOUS_BACKEND, 0))
        .when(|world| world.nodes.get_mut(&3).expect("node 3").inner_mtu = MTU)
}

/// The error keeps the MACs of its cause.
fn rejected(case: Case, (packet, macs): (&Packet, [Mac; 2]), mtu: u32) -> Case {
    let error = error_about(packet, [CLIENT.into(), HERE.into()], (3, 4, mtu));
    case.is(Verdict::neighbour(UPLINK), Reason::TcTooBig).becomes(&error.between(macs[0], macs[1]))
}

pub fn cases() -> Vec<Case> {
    let started = |case: Case| case.when(link).counts(Reason::SearchStarted);
    let missed = macs(miss(LOCAL_BACKEND));
    let returned =
        |name, packet| started(case(Hook::MeshTc, name, packet).through(DATAGRAM.vni(), THERE));
    let query = DATAGRAM.macs_of(message(Query, PREVIOUS_BACKEND, 3));
    let sent = |client: Client, case: Case, length| {
        let case = DATAGRAM.leaves(case, query, THIRD).becomes(&client.sized(query, length));
        let asked = Cache { unanswered: Some((3, [0; 2])), ..Cache::default() };
        client.caches(case, Cache::default(), asked)
    };
    let local = |name, length, mtu| {
        let packet = SEGMENT.sized(FROM_CLIENT, length);
        let case =
            rejected(started(case(Hook::IngressTc, name, &packet)), (&packet, FROM_CLIENT), mtu);
        // No query counts as unanswered.
        let price = 20 * u64::from(COST) * (1 + u64::from(length) / 256);
        let paid = Cache { debts: [Some(price), None, None], ..Cache::default() };
        SEGMENT.caches(case, Cache::default(), paid)
    };
    let (fitting, big) = (DATAGRAM.sized(missed, MTU), DATAGRAM.sized(missed, MTU + 1));
    let stranger = Client(Kind::Datagram, STRANGER);
    let foreign = stranger.sized(missed, MTU + 1);
    vec![
        local("a local task's client hears that its packet is too big for a query", MTU + 1, MTU),
        local("or for WireGuard", ENCRYPTED_MAX + 1, ENCRYPTED_MAX)
            .when(|world| world.config.encryption = SENDS_ENCRYPTED),
        rejected(
            returned("so does one whose packet another tunnel took", &big),
            (&big, missed),
            MTU,
        ),
        sent(DATAGRAM, returned("a query that just fits is sent", &fitting), MTU),
        sent(stranger, returned("no such error has a foreign source", &foreign), MTU + 1),
    ]
}
