//! Pins and slot flags at the ingress node. The ring names the task on node 2.

use shoal_datapath::abi::{ARRIVED, PRIVATE, SERVES, VNI_INGRESS};

use super::*;

const SEGMENT: Client = Client(Kind::Segment, HERE);
const OPENING: Client = Client(Kind::Syn, HERE);
const DATAGRAM: Client = Client(Kind::Datagram, HERE);

impl Client {
    fn in_slot(self, name: &'static str, flags: u64) -> Case {
        self.arriving(name).when(ring(REMOTE_BACKEND, 0, flags))
    }

    /// To the task on node 2 or 3.
    fn goes(self, case: Case, node: Ipv4Addr, may_be_elsewhere: bool) -> Case {
        let task = if node == THERE { REMOTE_MAC } else { PREVIOUS_MAC };
        case.is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .leaves_through(VNI_INGRESS, node)
            .becomes(&self.packet(for_task(task, may_be_elsewhere)))
    }
}

fn pinned(backend: u32, age: u32) -> Cache {
    Cache { pin: Some((backend, age)), ..Cache::default() }
}

pub fn cases() -> Vec<Case> {
    let (fresh, old) = (pinned(PREVIOUS_BACKEND, 28), pinned(PREVIOUS_BACKEND, 32));
    let renewed = pinned(PREVIOUS_BACKEND, 0);
    let segment = |case, to, [before, after]: [Cache; 2]| {
        SEGMENT.caches(SEGMENT.goes(case, to, false), before, after)
    };
    let datagram = |case, to, may_be_elsewhere, [before, after]: [Cache; 2]| {
        DATAGRAM.caches(DATAGRAM.goes(case, to, may_be_elsewhere), before, after)
    };
    let tcp = |name| SEGMENT.in_slot(name, Slot::PINNED);
    let udp = |name| DATAGRAM.in_slot(name, Slot::PINNED);
    let moved = |name| DATAGRAM.in_slot(name, Slot::MOVED);
    let none = Cache::default();
    let spent = Cache { debts: [None, None, Some(8_000_000)], ..none };
    let syn = OPENING.goes(OPENING.in_slot("a SYN removes its pin", Slot::PINNED), THERE, false);
    let retried = OPENING.in_slot("a SYN in a moved slot is marked", Slot::MOVED);
    let both = OPENING.in_slot("in a pinned one too", Slot::MOVED | Slot::PINNED);
    let at_xdp =
        Case::new(Hook::IngressXdp, "XDP follows a pin", &SEGMENT.packet([UPLINK_MAC, ROUTER_MAC]));
    let at_xdp = at_xdp.when(link).when(ring(REMOTE_BACKEND, 0, Slot::PINNED));
    let other = Ipv4Addr::new(10, 0, 2, 15);
    let at = |client: Client, name, flags| {
        let case = client.in_slot(name, 0);
        case.when(|world| {
            let both = [other.into(), beside(other).into()];
            world.floating.extend(both.map(|address| (address, SERVES | flags)));
        })
    };
    let (session, behind_nat) = (Client(Kind::Datagram, other), Client(Kind::Segment, other));
    let private = at(behind_nat, "a private address makes its flows the node's own", PRIVATE);
    let of_host = |macs| SEGMENT.packet(macs).ipv4(HERE, HERE);
    let local = pinned(SECOND_BACKEND, 0);
    vec![
        segment(tcp("a pinned connection goes past the ring"), THIRD, [fresh; 2]),
        segment(tcp("and renews its pin"), THIRD, [old, renewed]),
        segment(tcp("it waits for a suspected node").when(suspect_third), THIRD, [fresh; 2]),
        segment(tcp("its slot's other connections follow the ring"), THERE, [none; 2]),
        segment(tcp("a pin of another service's task is void"), THERE, [pinned(33, 0); 2]),
        segment(SEGMENT.in_slot("an unmarked slot reads no pin", Slot::MOVED), THERE, [fresh; 2]),
        OPENING.caches(syn, fresh, none),
        OPENING.caches(OPENING.goes(retried, THERE, true), fresh, fresh),
        OPENING.caches(OPENING.goes(both, THERE, true), fresh, none),
        SEGMENT.caches(at_xdp.is(Verdict::PASS, Reason::XdpLocal), local, local),
        datagram(udp("a pinned session goes past the ring"), THIRD, true, [fresh; 2]),
        datagram(udp("now and then it visits the ring's task"), THERE, true, [old, renewed])
            .becomes(&DATAGRAM.packet([REMOTE_MAC, renewal()])),
        datagram(udp("it leaves a suspected node").when(suspect_third), THERE, true, [fresh; 2]),
        datagram(udp("its slot's other datagrams need no search"), THERE, false, [none; 2]),
        datagram(moved("those of a moved slot may"), THERE, true, [none; 2]),
        session.goes(
            at(session, "so may all at a floating IP that is new here", ARRIVED),
            THERE,
            true,
        ),
        behind_nat
            .goes(private, THERE, false)
            .becomes(&behind_nat.packet([REMOTE_MAC, [2 | NODE_LOCAL, 0, 0, 0, 0, 0]])),
        Case::new(Hook::HostTc, "so does the host as their client", &of_host([[0; 6]; 2]))
            .when(link)
            .when(ring(REMOTE_BACKEND, 0, 0))
            .serves(LOCAL_SERVICE)
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&of_host([REMOTE_MAC, [2 | NODE_LOCAL, 0, 0, 0, 0, 0]])),
        datagram(moved("as long as the budget lasts"), THERE, false, [spent; 2]),
    ]
}
