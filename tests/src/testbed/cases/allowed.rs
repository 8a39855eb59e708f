//! Services that allow some clients only: the others hear nothing, at the first program that sees
//! them.

use std::net::Ipv4Addr;

use shoal_datapath::abi::{Client, NO_PREVIOUS_OWNERS, VNI_INGRESS};
use shoal_datapath::wire::protocol::Protocol;
use shoal_datapath::{Reason, Verdict};

use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::{datagram, request};

fn refused(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    let reason =
        if hook == Hook::IngressXdp { Reason::XdpNotAllowed } else { Reason::TcNotAllowed };
    let others = |world: &mut World| world.restrict(&[STRANGER], 32);
    Case::new(hook, name, packet).when(others).is(Verdict::DROP, reason)
}

pub fn cases() -> Vec<Case> {
    [at(Hook::IngressXdp), at(Hook::IngressTc), at_xdp(), at_tc()].concat()
}

fn at(hook: Hook) -> Vec<Case> {
    let by_ipv6 = frame(UPLINK_MAC, ROUTER_MAC)
        .ip(beside(CLIENT), beside(HERE))
        .tcp(40_000, 8080)
        .payload(b"GET / HTTP/1.1");
    let foreign = if hook == Hook::IngressXdp { Reason::XdpForeign } else { Reason::TcForeign };
    vec![
        refused(hook, "a client that a remote task's service does not allow", &request(8080)),
        refused(hook, "one that a local task's does not allow", &request(9090)),
        refused(hook, "its datagram", &datagram(5353)),
        refused(hook, "where nobody answers it hears as little", &request(7070)),
        refused(hook, "another service's client is not this one's", &request(8080)).when(|world| {
            let address = bytes(CLIENT);
            let client = Client { service: LOCAL_SERVICE, family: 4, address };
            world.allowed.insert((Client::BITS, client));
        }),
        refused(hook, "all of IPv4 are none of IPv6", &by_ipv6).when(|world| {
            let client = Client {
                service: REMOTE_SERVICE,
                family: 4,
                address: bytes(Ipv4Addr::UNSPECIFIED),
            };
            world.allowed.insert((Client::BITS - 32, client));
        }),
        Case::new(hook, "a port that is not published has no list", &request(8081))
            .when(|world| world.restrict(&[STRANGER], 32))
            .is(Verdict::PASS, foreign),
    ]
}

fn at_xdp() -> Vec<Case> {
    let allowed = |name, networks: &[Ipv4Addr], prefix| {
        Case::new(Hook::IngressXdp, name, &request(9090))
            .when(|world| world.restrict(networks, prefix))
            .is(Verdict::PASS, Reason::XdpLocal)
    };
    vec![
        allowed("a client is allowed by its address", &[STRANGER, CLIENT], 32),
        allowed(
            "a client is allowed by a network that it is in",
            &[Ipv4Addr::new(10, 88, 0, 64)],
            26,
        ),
        allowed(
            "a client is allowed by a network that has all clients",
            &[Ipv4Addr::UNSPECIFIED],
            0,
        ),
    ]
}

fn at_tc() -> Vec<Case> {
    let known = flow(Protocol::Tcp, 90, HERE, 9090, 1);
    vec![
        Case::new(Hook::IngressTc, "an allowed client's request is sent on", &request(8080))
            .when(|world| world.restrict(&[CLIENT], 32))
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .becomes(&request(8080).between(REMOTE_MAC, NO_PREVIOUS_OWNERS))
            .leaves_through(VNI_INGRESS, THERE),
        refused(Hook::IngressTc, "a connection ends with the permission", &request(9090))
            .when(|world| world.flows.extend([known])),
    ]
}
