//! Local rings. The remote service's leads to the task on node 3.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{
    ANYCAST, HAS_LOCAL_RING, NO_PREVIOUS_OWNERS, RING_SIZE, SERVES, Slot, VNI_INGRESS,
};
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, world::*};
use super::request;

const SHARED: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 80);

pub fn cases() -> Vec<Case> {
    let sent = |name, flags, address, (task, node)| {
        let packet = request(8080).ipv4(CLIENT, address);
        Case::new(Hook::IngressTc, name, &packet)
            .when(|world| {
                world.frontends.values_mut().for_each(|frontend| frontend.flags |= flags);
                let ring = vec![Slot::new(PREVIOUS_BACKEND, [0; 2]); RING_SIZE];
                world.local_rings.insert(REMOTE_SERVICE, ring.into());
                let shared = [SHARED.into(), beside(SHARED).into()];
                world.floating.extend(shared.map(|address| (address, SERVES | ANYCAST)));
            })
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .becomes(&packet.between(task, NO_PREVIOUS_OWNERS))
            .leaves_through(VNI_INGRESS, node)
    };
    let (local, common) = ((PREVIOUS_MAC, THIRD), (REMOTE_MAC, THERE));
    vec![
        sent("the local ring counts at the node's own address", HAS_LOCAL_RING, HERE, local),
        sent("not at an address that other nodes have", HAS_LOCAL_RING, SHARED, common),
        sent("nor before the frontend names it", 0, HERE, common),
    ]
}
