//! Frames of a node from another MAC than its next hop, which the host's firewall must have passed.

use shoal_datapath::abi::{Mac, RETURN_BY_XDP, VNI_RETURN};
use shoal_datapath::tunnel::other_macs::{LIFETIME, OtherMac, ticket};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};

fn of_node_2([a, b, c, d, e, f]: Mac) -> OtherMac {
    OtherMac { node: 2, mac: u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) }
}

fn strict(world: &mut World) {
    world.nodes.get_mut(&2).expect("node 2").flags = 0;
}

pub fn cases() -> Vec<Case> {
    let (router, rival) = (of_node_2(ROUTER_MAC), of_node_2(PREVIOUS_MAC));
    let index = router.index();
    let claimed = |by: OtherMac, age: u32| [by.claim_at(NOW - age), 0];
    let admitted = |by: OtherMac, age: u32| [by.claim_at(NOW - age), (NOW - age).into()];
    let inner = frame(GATEWAY_MAC, REMOTE_MAC).ipv4(HERE, CLIENT).tcp(8080, 40_000);
    let outer = frame(UPLINK_MAC, ROUTER_MAC).ipv4(THERE, HERE);
    let outer = outer.udp_without_checksum(50_000, VXLAN_PORT).vxlan(VNI_RETURN, &inner);
    let with = |hook, name, packet: &Packet, entry| {
        Case::new(hook, name, packet).when(|world| {
            world.nodes.get_mut(&2).expect("node 2").ifindex = INTERFACE;
            world.config.flags |= RETURN_BY_XDP;
            world.other_macs.insert(index, entry);
        })
    };
    let leaves = |mut case: Case, entry| {
        case.expected.other_macs.insert(index, entry);
        case
    };
    let passes = |name, entry| {
        with(Hook::IngressTc, name, &outer, entry).is(Verdict::PASS, Reason::TcForeign)
    };
    let claims = |name, entry: [u64; 2]| {
        let claim = router.claim_at(NOW);
        leaves(passes(name, entry).verifies(ticket(index, claim)), [claim, entry[1]])
    };
    let own_ticket = ticket(index, router.claim_at(NOW - 1));
    let at_device = |name, entry| {
        with(Hook::MeshTc, name, &inner, entry).through(VNI_RETURN, THERE).verified(own_ticket)
    };
    let returned =
        |name, entry| at_device(name, entry).is(Verdict::neighbour(UPLINK), Reason::MeshReturned);
    let at_xdp =
        |name, entry| with(Hook::IngressXdp, name, &outer, entry).back_to(ROUTER_MAC, UPLINK_MAC);
    vec![
        claims("a frame from another MAC goes to the firewall with a ticket", [0; 2]),
        passes("so does the next, until one has passed", claimed(router, 1)).verifies(own_ticket),
        leaves(
            returned("one that has passed admits its MAC", claimed(router, 1)),
            admitted(router, 1),
        ),
        returned("its ticket admits no later claim of another MAC", claimed(rival, 0)),
        at_device("nor anything with a strict source check", claimed(router, 1))
            .when(strict)
            .is(Verdict::DROP, Reason::MeshWrongWay),
        with(
            Hook::IngressTc,
            "a frame from an admitted MAC is decapsulated",
            &outer,
            admitted(router, LIFETIME - 1),
        )
        .is(Verdict::INSIDE, Reason::TcUnwrapped)
        .verifies(2)
        .leaves_through(VNI_RETURN, THERE)
        .becomes(&inner),
        claims("an admission expires", admitted(router, LIFETIME)),
        passes("it ends with a strict source check", admitted(router, 1)).when(strict),
        passes("it holds only at the node's interface", admitted(router, 1))
            .when(|world| world.nodes.get_mut(&2).expect("node 2").ifindex = UPLINK),
        passes("another MAC's admission is neither used nor taken", admitted(rival, 1)),
        claims("its expired one is taken", admitted(rival, LIFETIME)),
        passes(
            "an admission does not return when its claim's second wraps",
            admitted(router, (1 << 16) + 1),
        )
        .verifies(own_ticket),
        at_xdp("a reply from an admitted MAC leaves by XDP", admitted(router, 1))
            .is(Verdict::TRANSMIT, Reason::XdpReturned)
            .becomes(&inner.clone().between(ROUTER_MAC, UPLINK_MAC)),
        at_xdp("one from a claimed MAC does not", claimed(router, 1))
            .is(Verdict::PASS, Reason::XdpForeign),
    ]
}
