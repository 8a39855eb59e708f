//! Segments of known flows to tasks of this node, which each hook delivers without a stage.

use shoal_datapath::abi::{Flow, FlowKey};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::frame, world::*};
use super::from_client;

pub fn cases() -> Vec<Case> {
    let (key, flow) = flow(Protocol::Tcp, 90, HERE, 9090, 1);
    let on_overlay = FlowKey {
        client: bytes(ASKER),
        task: bytes(LOCAL_PEER),
        task_port: 9090_u16.to_be(),
        protocol: OVERLAY << 8 | 6,
        ..key
    };
    let to_task = |client| frame(TASK_MAC, GATEWAY_MAC).ipv4(client, TASK).tcp(40_000, 90);
    let of_host = frame([0; 6], [0; 6]).ipv4(HERE, HERE).tcp(40_000, 9090);
    let of_task = frame(GATEWAY_MAC, ASKER_MAC).ipv4(ASKER, LOCAL_VIP).tcp(40_000, 9090);
    vec![
        Case::new(
            Hook::IngressTc,
            "a known flow's segment reaches the local task",
            &from_client().tcp(40_000, 9090),
        )
        .when(|world| world.flows.extend([(key, flow)]))
        .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
        .serves(LOCAL_SERVICE)
        .becomes(&to_task(CLIENT)),
        Case::new(Hook::HostTc, "a known flow of the host reaches the local task", &of_host)
            .when(|world| world.flows.extend([(FlowKey { client: bytes(HERE), ..key }, flow)]))
            .is(Verdict::peer(INTERFACE), Reason::TcDelivered)
            .serves(LOCAL_SERVICE)
            .becomes(&to_task(HERE)),
        Case::new(
            Hook::OverlayTc,
            "a known flow reaches the service's task on this node",
            &of_task,
        )
        .when(|world| {
            world
                .flows
                .extend([(on_overlay, Flow { frontend: bytes(LOCAL_VIP), node: 0, ..flow })]);
        })
        .is(Verdict::peer(INTERFACE), Reason::TaskDelivered)
        .serves(LOCAL_RING)
        .becomes(&frame(LOCAL_PEER_MAC, GATEWAY_MAC).ipv4(ASKER, LOCAL_PEER).tcp(40_000, 9090)),
    ]
}
