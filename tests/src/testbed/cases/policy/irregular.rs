//! Fragments, ICMP, IP options and other protocols, for a task with a policy.

use shoal_datapath::wire::protocol::SYN;

use super::*;

const SCTP: u8 = 132;

pub(super) fn cases(call: Call) -> Vec<Case> {
    [fragments(call), errors(call), portless(Call { port: 0, ..call })].concat()
}

fn fragments(call: Call) -> Vec<Case> {
    let other = call.forbidden();
    let part = |call: Call, name, is_first| call.sends(name, |ip| call.fragment(ip, is_first));
    let by_vip = Call { caller: ASKER, called: LOCAL_VIP, ..other };
    let refused = part(other, "a forbidden first fragment is refused", true);
    let quoted = other.fragment(other.ip(other.caller, other.called), true);
    let bytes = if call.is_ipv6 { 16 } else { 8 };
    // Its error quotes a checksum that no NAT restores.
    let mut translated =
        by_vip.refuses(part(by_vip, "also through a virtual IP", true), UDP, |it| it);
    translated.expected.packet = host::run(&translated).packet;
    vec![
        call.accepts_datagram(part(call, "an allowed first fragment passes", true)),
        part(other, "a later one is not judged", false).after_packet(&refused).passes_policy(),
        part(other, "not even before the first", false).passes_policy(),
        other.refuses(refused, UDP, |ip| other.unreachable(ip, &quoted, bytes)),
        translated,
    ]
}

fn errors(call: Call) -> Vec<Case> {
    let call = call.forbidden();
    let sent = call.ip(LOCAL_PEER, call.caller).udp(call.port, FROM).payload(b"question");
    let error = |ip| call.unreachable(ip, &sent, 8);
    let local = call.by(ASKER);
    let about_another = local.sends("an error about another peer's flow is spoofed", error);
    let mut about_another = about_another.is(Verdict::DROP, Reason::TaskSpoofed);
    about_another.expected.packet.clone_from(&about_another.packet);
    let received = call.ip(call.caller, LOCAL_PEER).udp(FROM, call.port).payload(b"question");
    vec![
        call.sends("an error about the task's datagram passes", error).passes_policy(),
        about_another,
        call.responds("the task's own error begins no flow", |it| {
            call.unreachable(it, &received, 8)
        }),
    ]
}

fn portless(call: Call) -> Vec<Case> {
    let dropped = |case: Case, protocol| {
        case.is(Verdict::DROP, Reason::PolicyDropped).notes(call.key(protocol, CallEvent::Denied))
    };
    let ping = |name| call.sends(name, |ip| call.ping(ip));
    let pong = |ip: Packet| ip.icmp(if call.is_ipv6 { 129 } else { 0 }, 0, 1).payload(b"abcdefgh");
    let sctp = |name| call.sends(name, |ip| ip.protocol(SCTP).payload(&[7; 40]));
    let with_options = |name| {
        call.sends(name, |ip| {
            if !call.is_ipv6 {
                return ip.header_words(6).tcp_with(SYN, FROM, ALLOWED);
            }
            let syn = ip.clone().tcp_with(SYN, FROM, ALLOWED).bytes().split_off(54);
            ip.protocol(60).payload(&[vec![TCP, 0, 1, 4, 0, 0, 0, 0], syn].concat())
        })
    };
    let later = |ip| call.part(ip, call.icmp(), false, &[7; 16]);
    vec![
        dropped(ping("a rule with a port allows no ping"), call.icmp()),
        ping("a rule for all protocols does").when(allow_all_protocols).passes_policy(),
        (ping("a logged ping passes and is counted").when(log_only).passes_policy())
            .notes(call.key(call.icmp(), CallEvent::Logged)),
        (ping("so does one while the policy is being removed, uncounted"))
            .when(|world| world.policy.guards.clear())
            .passes_policy(),
        call.sends("the reply to a ping passes", pong).passes_policy(),
        call.sends("and the later fragments of a large one", later).passes_policy(),
        dropped(sctp("another protocol is dropped"), SCTP),
        sctp("unless all protocols are allowed").when(allow_all_protocols).passes_policy(),
        dropped(with_options("IP options hide a port"), if call.is_ipv6 { 60 } else { TCP }),
        with_options("so they need all protocols").when(allow_all_protocols).passes_policy(),
    ]
}
