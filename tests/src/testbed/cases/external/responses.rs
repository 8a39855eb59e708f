//! From the server to the client.

use shoal_datapath::abi::{CLOSED, FINISHED, Published, SnatEntry, VNI_RETURN};
use shoal_datapath::wire::protocol::{ACK, FIN, RST, SYN};

use super::super::error_about;
use super::super::policy::guarded;
use super::*;

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    [segments(tcp), other_clients(tcp), strays(tcp)].concat()
}

fn segments(tcp: Setup) -> Vec<Case> {
    let (open, udp) = (tcp.binding(Binding::CONFIRMED), tcp.udp());
    let step = |name, setup: Setup, flags, before, after| {
        let mss = |packet, mss| if flags & SYN == 0 { packet } else { with_mss(packet, 0, mss) };
        let case = setup.case(name, &mss(setup.response(flags), 1_460), Some(before));
        let of_task = setup
            .packet([(setup.near(TASK), setup.ports()[1]), (setup.near(CLIENT), 40_000)], flags);
        let case = setup.returns(case, &mss(setup.returned(flags), tcp.mss()), after);
        tracked_as(case, Hook::TaskTc, &of_task.between(GATEWAY_MAC, TASK_MAC))
    };
    let answered = Binding { sequence: 0x0102_0304, ..tcp.binding(Binding::ANSWERED) };
    let confirmed = Binding { phase: Binding::CONFIRMED, ..answered };
    let mut on_host = step(
        "a server on this host responds by the loopback",
        Setup { at: HERE, ..tcp },
        ACK,
        open,
        open,
    );
    on_host.hook = Hook::HostTc;
    vec![
        step(
            "a response keeps its binding alive",
            tcp,
            ACK,
            Binding { seen: NOW - 99, ..open },
            open,
        ),
        step("a SYN-ACK is noted and clamped", tcp, SYN | ACK, tcp.binding(Binding::NEW), answered),
        step(
            "a connection that the server continues can be confirmed without one",
            tcp,
            ACK,
            tcp.resumed(),
            Binding { sequence: 0x0102_0303, ..answered },
        ),
        step(
            "and is confirmed if the client knew the server's sequence number",
            tcp,
            ACK,
            Binding { sequence: 0x0102_0303, ..tcp.resumed() },
            Binding { sequence: 0x0102_0303, ..confirmed },
        ),
        step(
            "one that it resets cannot",
            tcp,
            RST | ACK,
            tcp.binding(Binding::NEW),
            Binding { server_end: CLOSED, ..tcp.binding(Binding::NEW) },
        ),
        step("a repeated SYN-ACK undoes no handshake", tcp, SYN | ACK, confirmed, confirmed),
        step(
            "another one opens an ended flow",
            tcp,
            SYN | ACK,
            Binding { client_end: CLOSED, ..open },
            answered,
        ),
        step(
            "the server's FIN is noted",
            tcp,
            FIN | ACK,
            open,
            Binding { server_end: FINISHED, ..open },
        ),
        step(
            "a datagram returns",
            udp,
            0,
            udp.binding(Binding::NEW),
            udp.binding(Binding::ANSWERED),
        ),
        on_host,
    ]
}

fn other_clients(tcp: Setup) -> Vec<Case> {
    let (open, (key, flow)) = (tcp.binding(Binding::CONFIRMED), tcp.flow());
    let instead = |mut case: Case, verdict, reason| {
        let counter = case.expected.reasons.remove(&Reason::TaskReplied).expect("it is a response");
        case.expected.reasons.insert(reason, counter);
        case.expected.verdict = verdict;
        case
    };
    let remote = tcp.known("a response returns through its ingress node", &tcp.response(ACK));
    let remote = remote.when(|world| world.flows.extend([(key, Flow { node: 2, ..flow })]));
    let remote = tcp.returns(remote, &tcp.returned(ACK), open).leaves_through(VNI_RETURN, THERE);

    let [asker, vip] = [(tcp.near(ASKER), 40_000), (tcp.near(LOCAL_VIP), 90)];
    let key = FlowKey {
        client: bytes(asker.0),
        task: bytes(tcp.near(LOCAL_PEER)),
        protocol: OVERLAY << 8 | 6,
        ..key
    };
    let flow = Flow { frontend: bytes(vip.0), frontend_port: key.task_port, node: 0, ..flow };
    let bound = Binding { flow: key, ..open };
    let of_task = |name, packet: &Packet| {
        tcp.case(name, packet, Some(bound)).when(|world| world.flows.extend([(key, flow)]))
    };
    let ask = |name, to| {
        let case = of_task(name, &tcp.packet([asker, to], ACK).between(GATEWAY_MAC, ASKER_MAC));
        let mut case =
            tcp.sends(case, &tcp.sent(ACK).between(LOCAL_PEER_MAC, LOCAL_PEER_MAC), bound);
        case.expected.services.clear();
        Case { hook: Hook::OverlayTc, ..case }
    };
    let new = |name| {
        let request = tcp.packet([asker, vip], ACK).between(GATEWAY_MAC, ASKER_MAC);
        let case = tcp.case(name, &request, None).when(|world| world.flows.extend([(key, flow)]));
        Case { hook: Hook::OverlayTc, ..case }
    };
    let target = new("a task gets a binding for a target port").when(|world| {
        let port = SnatEntry::owner(LOCAL_PEER_MAC, key.task_port);
        world.published.insert(port, Published::default());
    });
    let sent = tcp.sent(ACK).between(LOCAL_PEER_MAC, LOCAL_PEER_MAC);
    let mut target = tcp.sends(target, &sent, Binding { flow: key, ..tcp.resumed() });
    target.expected.services.clear();
    // The stage `reject` resets only a SYN for this reason.
    let forbidden =
        new("but none for any other").is(Verdict::DROP, Reason::ExternalForbidden).becomes(
            &tcp.packet([asker, (tcp.near(LOCAL_PEER), 90)], ACK)
                .between(LOCAL_PEER_MAC, LOCAL_PEER_MAC),
        );
    let answered = of_task("a task gets the response from the virtual IP", &tcp.response(ACK));
    let answered = tcp.returns(
        answered,
        &tcp.packet([vip, asker], ACK).between(ASKER_MAC, GATEWAY_MAC),
        bound,
    );
    vec![
        instead(remote, Verdict::redirect(VXLAN), Reason::TaskTunneled),
        ask("a task reaches the server by the virtual IP", vip).serves(LOCAL_RING),
        guarded(ask("also if a policy allows it", vip), vip.1).gets_clearance().serves(LOCAL_RING),
        target.serves(LOCAL_RING),
        forbidden.serves(LOCAL_RING),
        ask("and by a forwarder's own address", (tcp.near(LOCAL_PEER), 90)),
        instead(answered, Verdict::peer(INTERFACE), Reason::TaskDelivered),
    ]
}

fn strays(tcp: Setup) -> Vec<Case> {
    let passed = |case: Case| case.is(Verdict::PASS, Reason::TcForeign);
    let between =
        |name, from, to| passed(tcp.known(name, &tcp.response(ACK).ip(tcp.far(from), tcp.far(to))));
    let too_big = |is_ipv6, mtu| if is_ipv6 { (2, 0, mtu) } else { (3, 4, mtu) };
    let long = tcp.udp().response(0).payload(&[7; 2_000]);
    let mtu = 1_500 + 20 * u32::from(tcp.server6) - 20 * u32::from(tcp.client6);
    let told = error_about(&long, [tcp.far(SERVER), tcp.far(HERE)], too_big(tcp.server6, mtu));
    let error = error_about(
        &tcp.sent(ACK),
        [tcp.far(HERE), tcp.far(STRANGER)],
        too_big(tcp.server6, 1_300),
    );
    let error = tcp.known(
        "a router's error reaches a client of its family",
        &error.between(UPLINK_MAC, ROUTER_MAC),
    );
    let passed_on = error_about(
        &tcp.request(ACK).hops(63),
        [tcp.near(CLIENT), tcp.near(HERE)],
        too_big(tcp.client6, 1_300),
    );
    vec![
        between("another host's packet for a bound port is the host's", STRANGER, HERE),
        between("so is the server's for another address", SERVER, SECOND_HERE),
        passed(
            tcp.known("and one whose forwarder is gone", &tcp.response(ACK))
                .when(|world| world.external.forwarders.clear()),
        ),
        tcp.udp()
            .known("a server learns the MTU towards clients", &long)
            .is(Verdict::neighbour(UPLINK), Reason::TcTooBig)
            .becomes(&told.between(UPLINK_MAC, ROUTER_MAC)),
        match tcp.crosses() {
            true => error.is(Verdict::DROP, Reason::ExternalOtherFamily),
            false => without_traffic(tcp.returns(
                error,
                &passed_on.between(TASK_MAC, TASK_MAC),
                tcp.binding(Binding::CONFIRMED),
            )),
        },
    ]
}
