//! Who gets a port when there is only one.

use shoal_datapath::abi::{CLOSED, FINISHED, SnatEntry};
use shoal_datapath::wire::protocol::{ACK, RST};

use super::*;
use crate::testbed::external::CAPACITY;

/// A port that is not in the share of `CLIENT`, by IPv4 and by IPv6.
const DENIED_PORTS: [u16; 2] = [2_002, 2_007];

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    let udp = tcp.udp();
    let other = |setup: Setup, phase, idle: u32| {
        let own = setup.binding(phase);
        Binding { flow: FlowKey { client_port: 7, ..own.flow }, seen: NOW - idle, ..own }
    };
    let open = |idle| other(tcp, Binding::CONFIRMED, idle);
    let case = |name, holder| tcp.case(name, &tcp.request(ACK), holder);
    let gets = |case| tcp.sends(case, &tcp.sent(ACK), tcp.resumed());
    let refused = |case: Case| {
        let reset = |packet: Packet| packet.service(0).numbers(0x0506_0708, 0);
        let case = replies(
            case.counts(Reason::ExternalNoPort).serves(LOCAL_SERVICE),
            &reset(tcp.returned(RST)),
        );
        let of_task = tcp.packet([(tcp.near(TASK), 90), (tcp.near(CLIENT), 40_000)], RST);
        tracked_as(case, Hook::TaskTc, &reset(of_task).between(GATEWAY_MAC, TASK_MAC))
    };
    let egress = |name, idle: u32| {
        let entry = SnatEntry { seen: NOW - idle, answered: 1, ..SnatEntry::default() };
        case(name, None).when(|world| world.snat.extend([(tcp.key(), entry)]))
    };
    let mut expired = gets(egress("an egress flow that has expired is removed", 9_000));
    expired.expected.snat.clear();
    let former = case("a binding to a former server is replaced", None).when(|world| {
        world
            .external
            .put(SnatKey { remote: bytes(STRANGER), ..tcp.key() }, tcp.binding(Binding::CONFIRMED));
    });
    let full = case(
        "in a full table, a bound port goes before a free one",
        Some(Binding { client_end: CLOSED, ..open(0) }),
    );
    let full = full.when(|world| {
        world.config.spare_ports = [PORT, 2];
        for port in (10_000..).take(CAPACITY - 1) {
            let flow = FlowKey { client_port: port, ..open(0).flow };
            world
                .external
                .put(SnatKey { port, remote_port: 1, ..tcp.key() }, Binding { flow, ..open(0) });
        }
    });
    let held = |name, holder| udp.case(name, &udp.request(0), Some(holder));
    let keeps = |case| udp.rejects(case, &udp.request(0), Reason::ExternalNoPort, REFUSED);
    let yields = |case| udp.sends(case, &udp.sent(0), udp.asked());
    let answered = |idle| other(udp, Binding::ANSWERED, idle);
    let not_dns = Binding { flow: FlowKey { task_port: 7, ..answered(0).flow }, ..answered(29) };
    let denied = if tcp.client6 { DENIED_PORTS[1] } else { DENIED_PORTS[0] };
    vec![
        refused(case("an idle connection keeps its port for two hours", Some(open(7_200)))),
        gets(case("and no longer", Some(open(7_500)))),
        gets(case("a half-open one does not", Some(other(tcp, Binding::ANSWERED, 0)))),
        gets(case("nor one that has ended", Some(Binding { server_end: CLOSED, ..open(0) }))),
        refused(case(
            "one that its server has closed does",
            Some(Binding { server_end: FINISHED, ..open(59) }),
        )),
        gets(case("for a minute", Some(Binding { server_end: FINISHED, ..open(60) }))),
        refused(egress("a task's egress connection keeps its port", 0)),
        expired,
        refused(
            case("so does a server of the host", None)
                .when(|world| world.marks.extend([(Mark::HostTcp, PORT)])),
        ),
        gets(former),
        gets(full).marks(Mark::Snat, PORT + 1),
        refused(
            case("a client is denied an eighth of the ports", None)
                .when(|world| world.config.spare_ports = [denied, 1]),
        ),
        keeps(held("a datagram keeps its port", other(udp, Binding::NEW, 29))),
        yields(held("until no response can be due", other(udp, Binding::NEW, 30))),
        keeps(held("so does a session", other(udp, Binding::CONFIRMED, 29))),
        keeps(held("and a request that may have several responses", not_dns)),
        keeps(held("and one of two DNS queries", Binding { sequence: 1, ..answered(29) })),
        keeps(held("an answered DNS query keeps it", answered(1))),
        yields(held("for two seconds", answered(2))),
    ]
}
