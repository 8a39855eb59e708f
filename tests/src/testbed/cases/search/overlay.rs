//! Searches behind a virtual IP, whose tasks are `LOCAL_PEER` and `REMOTE_PEER`.

use shoal_datapath::abi::MessageKind::{Absent, Query};
use shoal_datapath::abi::UNCONFIRMED;

use super::*;

fn link(world: &mut World) {
    let both = [LOCAL_PEER_BACKEND, REMOTE_PEER_BACKEND];
    for (number, next_node) in both.into_iter().zip(both.into_iter().rev()) {
        let backend = world.backends.get_mut(&number).expect("it is there");
        backend.service = LOCAL_RING;
        backend.links = Links { next_node, next_local: both[0], cost: 2, ..Links::default() };
    }
}

fn segment(client: Ipv4Addr, [destination, source]: [Mac; 2]) -> Packet {
    frame(destination, source).ipv4(client, LOCAL_VIP).tcp(40_000, 9090)
}

fn sought(client: Ipv4Addr) -> Sought {
    let (ends, ports) = ([client, LOCAL_VIP], [40_000, 9090, 9090]);
    Sought { ends, ports, protocol: Protocol::Tcp, service: LOCAL_RING, vni: OVERLAY }
}

fn saying(kind: MessageKind, backend: u32, start: u16) -> [Mac; 2] {
    macs(Message { backend, start, kind, ..miss(LOCAL_PEER_BACKEND) })
}

fn sent(case: Case, client: Ipv4Addr, macs: [Mac; 2]) -> Case {
    let reason = if case.hook == Hook::MeshTc { Reason::MeshSecond } else { Reason::TaskForwarded };
    case.is(Verdict::redirect(VXLAN), reason)
        .leaves_through(OVERLAY, THERE)
        .becomes(&segment(client, macs))
}

pub fn cases() -> Vec<Case> {
    let none = Cache::default();
    let owing = |debt| Cache { debts: [Some(debt), None, None], ..none };
    let from_task = |name, client, mac| {
        Case::new(Hook::OverlayTc, name, &segment(client, [GATEWAY_MAC, mac])).when(link)
    };
    let from_node = |name, client, macs| {
        Case::new(Hook::MeshTc, name, &segment(client, macs)).through(OVERLAY, THERE).when(link)
    };
    let query = saying(Query, REMOTE_PEER_BACKEND, 1);
    let searching = |case: Case, client| {
        sent(case.counts(Reason::SearchStarted), client, query).searching(
            sought(client),
            none,
            Cache { unanswered: Some((2, [0; 2])), ..owing(40) },
        )
    };
    let last =
        InnerSource { is_relayed: true, may_be_elsewhere: true, ..InnerSource::default() }.to_mac();
    let pinned = Cache { pin: Some((REMOTE_PEER_BACKEND, 0)), ..none };
    let marked = |world: &mut World| {
        let slot = Slot::new(LOCAL_PEER_BACKEND, [0; 2]).with(Slot::PINNED);
        world.rings.insert(LOCAL_RING, vec![slot; RING_SIZE].into());
    };
    let own = FlowKey {
        client: bytes(LOCAL_VIP),
        task: bytes(LOCAL_PEER),
        client_port: 40_000_u16.to_be(),
        task_port: 9090_u16.to_be(),
        protocol: OVERLAY << 8 | 6,
    };
    let (frontend_port, client_port) = (own.task_port, own.client_port);
    let flow = Flow { frontend: own.client, frontend_port, client_port, ..Flow::default() };
    let returned = frame(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(LOCAL_VIP, LOCAL_PEER).tcp(40_000, 9090);
    vec![
        searching(from_task("the client's node searches", ASKER, ASKER_MAC), ASKER)
            .serves(LOCAL_RING),
        searching(
            from_task("also if the ring names the client", LOCAL_PEER, LOCAL_PEER_MAC),
            LOCAL_PEER,
        )
        .serves(LOCAL_RING),
        sent(
            from_node("a miss goes to that node", REMOTE_PEER, for_task(LOCAL_PEER_MAC, false)),
            REMOTE_PEER,
            macs(miss(LOCAL_PEER_BACKEND)),
        ),
        sent(
            from_node(
                "it pins what was found",
                ASKER,
                macs(found_at(REMOTE_PEER_BACKEND, REMOTE_PEER_BACKEND, 1)),
            ),
            ASKER,
            [REMOTE_PEER_MAC, last],
        )
        .counts(Reason::SearchFound)
        .searching(
            sought(ASKER),
            none,
            Cache { pin: pinned.pin, is_marked: true, ..owing(0) },
        ),
        sent(
            from_task("a virtual IP follows a pin", ASKER, ASKER_MAC).when(marked),
            ASKER,
            for_task(REMOTE_PEER_MAC, false),
        )
        .serves(LOCAL_RING)
        .searching(sought(ASKER), pinned, pinned),
        from_node(
            "a search may end at the client itself",
            LOCAL_PEER,
            saying(Absent, REMOTE_PEER_BACKEND, 1),
        )
        .is(Verdict::peer(INTERFACE), Reason::TaskReturned)
        .becomes(&returned)
        .keeps((own, Flow { client_end: UNCONFIRMED, ..flow }))
        .searching(sought(LOCAL_PEER), none, Cache { deferred: Some(false), ..none }),
    ]
}
