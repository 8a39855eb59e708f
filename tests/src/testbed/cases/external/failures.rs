//! Servers that have failed: aborted connections, and ICMP errors about datagrams.

use shoal_datapath::abi::CLOSED;
use shoal_datapath::wire::protocol::{ACK, RST, SYN};

use super::super::error_about;
use super::*;

pub(super) fn cases(tcp: Setup) -> Vec<Case> {
    [aborted(tcp), errors(tcp.udp())].concat()
}

fn aborted(tcp: Setup) -> Vec<Case> {
    let aborted = Binding { routed: 0, ..tcp.binding(Binding::ABORTED) };
    let reset = |packet: Packet| packet.service(0).numbers(0x0506_0708, 0);

    let request =
        tcp.case("an aborted connection's client is reset", &tcp.request(ACK), Some(aborted));
    let request = request.counts(Reason::ExternalAborted).serves(LOCAL_SERVICE);
    let mut request = replies(request, &reset(tcp.returned(RST)));
    request.expected.external.put(tcp.key(), Binding { client_end: CLOSED, ..aborted });
    let of_task = tcp.packet([(tcp.near(TASK), 90), (tcp.near(CLIENT), 40_000)], RST);
    let request = tracked_as(request, Hook::TaskTc, &reset(of_task).between(GATEWAY_MAC, TASK_MAC));

    let to_server = reset(tcp.sent(RST)).hops(64).between(UPLINK_MAC, ROUTER_MAC);
    let response = (tcp.case("so is its server", &tcp.response(ACK), Some(aborted)))
        .is(Verdict::neighbour(UPLINK), Reason::ExternalAbortedResponse)
        .becomes(&to_server);

    let probed = Binding { sequence: 0x0102_0304, ..aborted };
    let keepalive =
        tcp.case("the daemon's keepalive reaches the client", &tcp.response(ACK), Some(probed));

    let ended = Binding { client_end: CLOSED, ..aborted };
    let syn = tcp.case("a SYN begins a new connection on its port", &tcp.request(SYN), Some(ended));
    let syn = tcp.sends(syn, &tcp.sent(SYN), tcp.binding(Binding::NEW));

    let about = error_about(
        &tcp.returned(ACK),
        [tcp.near(HERE), tcp.near(CLIENT)],
        REFUSED[usize::from(tcp.client6)],
    );
    let error = tcp.case(
        "a client's ICMP error gets no response",
        &about.between(UPLINK_MAC, ROUTER_MAC),
        Some(aborted),
    );
    let delivered = error_about(
        &tcp.packet([(tcp.near(TASK), 90), (tcp.near(CLIENT), 40_000)], ACK),
        [tcp.near(TASK), tcp.near(CLIENT)],
        REFUSED[usize::from(tcp.client6)],
    );
    vec![
        request,
        response,
        tcp.returns(keepalive, &tcp.returned(ACK), probed),
        tracked_as(syn, Hook::IngressTc, &tcp.request(SYN)),
        (error.is(Verdict::DROP, Reason::ExternalNoFlow).serves(LOCAL_SERVICE))
            .becomes(&delivered.between(TASK_MAC, TASK_MAC)),
    ]
}

fn errors(udp: Setup) -> Vec<Case> {
    // No NAT restores a quoted checksum.
    let [published, target] = udp.ports();
    let sent = udp.sent(0).udp_without_checksum(PORT, target);
    let request = udp.request(0).udp_without_checksum(40_000, published).hops(63);
    let error = |name, kinds: [(u8, u8, u32); 2], is_noted: bool| {
        let [of_server, of_client] = [udp.server6, udp.client6].map(|it| kinds[usize::from(it)]);
        let error = error_about(&sent, [udp.far(HERE), udp.far(SERVER)], of_server);
        let case = udp.known(name, &error.between(UPLINK_MAC, ROUTER_MAC));
        let passed_on = error_about(&request, [udp.near(CLIENT), udp.near(HERE)], of_client);
        let binding = udp.binding(Binding::CONFIRMED);
        let mut case = match udp.crosses() {
            true => case.is(Verdict::DROP, Reason::ExternalOtherFamily),
            false => {
                without_traffic(udp.returns(case, &passed_on.between(TASK_MAC, TASK_MAC), binding))
            }
        };
        let noted = (TaskKey::of(&binding.flow), udp.key().remote_port);
        case.expected.external.unreachable.extend(is_noted.then_some(noted));
        case
    };
    vec![
        error("a closed UDP port is noted for the daemon", REFUSED, true),
        error("so is an unreachable host", [(3, 1, 0), (1, 3, 0)], true),
        error("but no datagram that was too big", [(3, 4, 1_300), (2, 0, 1_300)], false),
    ]
}
