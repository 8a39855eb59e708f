//! Frontends that refuse new flows, because the node reaches none of their tasks.

use shoal_datapath::abi::{
    Frontend, HEALTH_ENDPOINT, ICMP_ERRORS, Limit, NO_PREVIOUS_OWNERS, REFUSES_NEW, VNI_INGRESS,
};
use shoal_datapath::wire::protocol::{ACK, Protocol, RST, SYN};
use shoal_datapath::{Reason, Verdict, hash};

use super::super::rates::NOW_NS;
use super::super::{Case, Hook, packet::Packet, packet::frame, world::*};
use super::{datagram, error_about, from_client, request};

fn refusing(hook: Hook, name: &'static str, packet: &Packet) -> Case {
    Case::new(hook, name, packet).when(|world| {
        world.frontends.values_mut().for_each(|frontend| frontend.flags |= REFUSES_NEW);
    })
}

/// A refused datagram under a limit of 1,000 ICMP errors a second, with the nanoseconds that are
/// paid for: by the node before and after it, and by the client after it.
fn metered(name: &'static str, [before, after]: [u64; 2], client: u64) -> Case {
    let mut case = refusing(Hook::IngressTc, name, &datagram(5353)).when(|world| {
        let limit = Limit { paid_until: [0, NOW_NS + before], ..Limit::per_second(1_000, 0) };
        world.limits.insert(ICMP_ERRORS, limit);
    });
    case.expected.charged.insert(ICMP_ERRORS, [after, client]);
    case
}

/// A segment of an open connection to a port without tasks.
pub fn reset(name: &'static str, port: u16) -> Case {
    let response = from_client().ipv4(HERE, CLIENT).id(0).tcp_with(RST, port, 40_000);
    Case::new(Hook::IngressTc, name, &request(port))
        .is(Verdict::neighbour(UPLINK), Reason::TcNoTask)
        .becomes(&response.numbers(0x0506_0708, 0))
}

pub fn cases() -> Vec<Case> {
    let syn = |port| from_client().tcp_with(SYN, 40_000, port);
    let on_host = |packet: Packet| packet.between([0; 6], [0; 6]).ipv4(HERE, HERE);
    let to_task = |packet: &Packet| packet.clone().between(REMOTE_MAC, NO_PREVIOUS_OWNERS);
    let forwarded = |hook, name, packet: &Packet| {
        refusing(hook, name, packet)
            .is(Verdict::redirect(VXLAN), Reason::TcForwarded)
            .serves(REMOTE_SERVICE)
            .leaves_through(VNI_INGRESS, THERE)
            .becomes(&to_task(packet))
    };
    let answer = from_client().ipv4(HERE, CLIENT).udp(5353, 40_000);
    let error = from_client().icmp(3, 3, 0).quotes(&answer, 8);
    let outer_port = hash::source_port(hash::hash(&bytes(CLIENT), 40_000, REMOTE_SERVICE));
    let wrapped = frame(THERE_MAC, UPLINK_MAC).ipv4(HERE, THERE).id(0).fragment(0);
    let wrapped = wrapped.udp_without_checksum(outer_port, VXLAN_PORT);
    let tunneled = syn(9090).between(TASK_MAC, NO_PREVIOUS_OWNERS).ipv4(CLIENT, THERE);
    let mut cases = vec![
        forwarded(
            Hook::IngressTc,
            "an open connection to an unreachable service goes on",
            &request(8080),
        ),
        forwarded(Hook::IngressTc, "so does an error about its datagram", &error),
        forwarded(
            Hook::HostTc,
            "the host's connection to an unreachable service goes on",
            &on_host(request(8080)),
        )
        .becomes(&on_host(request(8080)).between(REMOTE_MAC, super::host::OF_LOCAL_CLIENT)),
        refusing(
            Hook::IngressXdp,
            "an open connection to an unreachable service goes on",
            &request(8080),
        )
        .is(Verdict::TRANSMIT, Reason::XdpForwarded)
        .serves(REMOTE_SERVICE)
        .becomes(&wrapped.vxlan(VNI_INGRESS, &to_task(&request(8080)))),
        refusing(Hook::IngressTc, "a client that is not allowed hears no refusal", &syn(8080))
            .when(|world| world.restrict(&[STRANGER], 32))
            .is(Verdict::DROP, Reason::TcNotAllowed),
        refusing(Hook::MeshTc, "what another node has accepted is not refused", &tunneled)
            .through(VNI_INGRESS, THERE)
            .is(Verdict::peer(INTERFACE), Reason::MeshDelivered)
            .counts(Reason::FlowNew)
            .remembers(flow(Protocol::Tcp, 90, THERE, 9090, 2))
            .becomes(&frame(TASK_MAC, GATEWAY_MAC).ipv4(CLIENT, TASK).tcp_with(SYN, 40_000, 90)),
    ];
    let reset = |port| {
        from_client().ipv4(HERE, CLIENT).id(0).tcp_with(RST | ACK, port, 40_000).numbers(0, 0)
    };
    let last = |port| syn(port).numbers(u32::MAX, 0);
    let closed = error_about(&datagram(5353), [CLIENT.into(), HERE.into()], (3, 3, 0));
    let closed = closed.between(UPLINK_MAC, ROUTER_MAC);
    let unhealthy = |hook, name, packet: &Packet| {
        Case::new(hook, name, packet).when(|world| {
            let flags = HEALTH_ENDPOINT | REFUSES_NEW;
            world.frontends.insert((Protocol::Tcp, 8099), Frontend { flags, ..Frontend::HEALTH });
        })
    };
    let by_ipv6 = |from, to| from_client().ipv6(beside(from), beside(to));
    let empty = |name, packet: &Packet| {
        Case::new(Hook::IngressTc, name, packet).when(|world| world.fill(REMOTE_SERVICE, 0, [0; 2]))
    };
    cases.extend([
        refusing(Hook::IngressTc, "a SYN for an unreachable service gets a reset", &last(8080))
            .is(Verdict::neighbour(UPLINK), Reason::TcReset)
            .becomes(&reset(8080)),
        Case::new(Hook::IngressTc, "so does one for a service without backends", &last(7070))
            .is(Verdict::neighbour(UPLINK), Reason::TcReset)
            .logs_refusal(CLIENT, true)
            .becomes(&reset(7070)),
        metered("an ICMP error within the rate limit is charged", [0, 1_000_000], 8_000_000)
            .is(Verdict::neighbour(UPLINK), Reason::TcNoTask)
            .becomes(&closed),
        metered("above that limit, a datagram gets no ICMP error", [1_000_000_000; 2], 0)
            .is(Verdict::DROP, Reason::TcNoTask),
        refusing(Hook::IngressTc, "a datagram gets an ICMP error", &datagram(5353))
            .is(Verdict::neighbour(UPLINK), Reason::TcNoTask)
            .becomes(&closed),
        empty("so does a datagram for a service without backends", &datagram(5353))
            .is(Verdict::neighbour(UPLINK), Reason::TcNoTask)
            .becomes(&closed),
        unhealthy(Hook::IngressTc, "a check of an unhealthy node gets a reset", &last(8099))
            .is(Verdict::neighbour(UPLINK), Reason::TcReset)
            .logs_refusal(CLIENT, false)
            .becomes(&reset(8099)),
        unhealthy(Hook::IngressTc, "a check that has begun gets no 200 OK", &request(8099))
            .is(Verdict::PASS, Reason::TcForeign),
        unhealthy(Hook::HostTc, "the stack refuses the host's own check", &on_host(syn(8099)))
            .is(Verdict::PASS, Reason::TcUnreachable),
        Case::new(
            Hook::IngressTc,
            "IPv6 clients of a task without IPv6 get a reset",
            &by_ipv6(CLIENT, HERE).tcp_with(SYN, 40_000, 9090).numbers(u32::MAX, 0),
        )
        .when(|world| {
            world.backends.get_mut(&LOCAL_BACKEND).expect("the task's").address = bytes(TASK);
        })
        .is(Verdict::neighbour(UPLINK), Reason::TcReset)
        .becomes(&by_ipv6(HERE, CLIENT).tcp_with(RST | ACK, 9090, 40_000).numbers(0, 0)),
        empty("an ICMP error is not refused", &error).is(Verdict::PASS, Reason::TcNoBackend),
    ]);
    for (name, packet) in [
        ("a SYN for an unreachable service is passed on", syn(8080)),
        ("a datagram for an unreachable service is passed on", datagram(5353)),
    ] {
        cases.extend([
            refusing(Hook::IngressXdp, name, &packet).is(Verdict::PASS, Reason::XdpUnreachable),
            refusing(Hook::HostTc, name, &on_host(packet)).is(Verdict::PASS, Reason::TcUnreachable),
        ]);
    }
    cases
}
