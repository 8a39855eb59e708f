//! TC at the host's loopback: the host's own clients and its tasks reach published ports.
//!
//! What a host sends to itself comes by here before its stack sees it. For a published port it goes
//! the way of every client's request. A task's answer comes by here last, marked by its source MAC,
//! and is given to the stack like any answer over the loopback.
//!
//! A client at `127.0.0.1` or `::1` could not be answered from another namespace, so it gets the
//! node's own address on the way. That its flow's frontend is the loopback's says on the way back
//! whose it was.
//!
//! The hook is also on both ends of the [host link](crate::nat::host_link). What tasks send to
//! their node, by either way, is left to [a stage](crate::stages::host).

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Caller, Config, Counter, Stage},
    handover::{conclude, leave_to, or_drop, reject, weight},
    hooks::fast_path::forward_request,
    lb::screening::{Miss, Origin},
    lb::select::choose,
    nat::rewrite::rewrite,
    nat::snat,
    nat::snat_port::may_be_snat,
    tunnel::{exit::leave_host, path_test},
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, Side, V4, V6, tcp_flags},
    wire::packet::{ANSWER, FROM_TASK, Packet, ethertype, macs_in_words},
    wire::protocol::{begins, frontend_index},
};

/// What is the host's own affair.
const PASSED: (Verdict, Reason) = (Verdict::PASS, Reason::HostForeign);

/// Decides on a packet from the loopback.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn host_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let (verdict, reason) = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables, add),
        _ => PASSED,
    };
    conclude((verdict, reason), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    if path_test::may_be::<F, _>(packet) || is_from_task(packet) {
        return leave_to(Stage::Host);
    }
    if !is_marked_answer(packet) && !may_be_ours::<F, _, _>(packet, tables) {
        return PASSED;
    }
    let Ok(ip) = F::parse(packet) else { return leave_to(Stage::Host) };
    on_loopback(packet, (ip, Origin::Host), tables, add)
}

/// Whether another hook has sent the packet here as a task's answer.
#[inline(always)]
fn is_marked_answer<P: Packet>(packet: &P) -> bool {
    macs_in_words(packet).is_some_and(|[_, source]| source == ANSWER)
}

/// Whether a task of this node has sent the packet.
#[inline(always)]
fn is_from_task<P: Packet>(packet: &P) -> bool {
    macs_in_words(packet).is_some_and(|[_, source]| source == FROM_TASK)
}

/// Decides on a packet whose ports are known.
#[inline(always)]
pub(crate) fn on_loopback<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (mut ip, origin): (Ip<F>, Origin),
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    // Looked up again each time, so that it takes no stack in between.
    let config = || tables.config().filter(|config| config.node != 0);
    let leave =
        |packet: &mut P, decided| config().map_or(PASSED, |it| leave_host(packet, decided, it));
    if config().is_none() {
        return PASSED;
    }
    if let Some(verdict) = snat::answer_to_task(packet, &ip, tables) {
        return leave(packet, (verdict, Reason::TcAnswered));
    }
    let answers = is_marked_answer(packet);
    if answers && !is_answer(packet, &ip, tables) {
        return (Verdict::DROP, Reason::HostUnasked);
    }
    if answers {
        // Whoever asked an address of the loopback did so from its first.
        let is_home = !F::is_host_local(ip.source)
            || rewrite(packet, &ip, Side::Client, F::LOCALHOST, ip.ports());
        return (if is_home { Verdict::PASS } else { Verdict::DROP }, Reason::HostAnswered);
    }
    let choice = match choose(&ip, origin, packet, || false, tables) {
        Ok(choice) => choice,
        // A task has asked a floating IP that the stack lacks, and would not refuse.
        Err(Miss::NoBackend | Miss::Unreachable) if !tables.is_own(&F::wide(ip.destination)) => {
            return reject(Reason::TcNoTask, 0, tables);
        }
        Err(Miss::NoBackend) => return (Verdict::PASS, Reason::TcNoBackend),
        Err(Miss::Unreachable) => return (Verdict::PASS, Reason::TcUnreachable),
        Err(Miss::Health) => return leave_to(Stage::Answer),
        Err(Miss::Foreign) => return PASSED,
        Err(Miss::NotAllowed) => return (Verdict::DROP, Reason::TcNotAllowed),
        Err(Miss::Denied) => return (Verdict::DROP, Reason::TcDenied),
        Err(Miss::OverRate | Miss::Uncharged) => return (Verdict::DROP, Reason::TcRateLimited),
        Err(Miss::OverClientRate) => return (Verdict::DROP, Reason::TcClientRateLimited),
    };
    if !config().is_some_and(|config| name_client(packet, &mut ip, config, tables)) {
        return PASSED;
    }
    let served = or_drop(forward_request(packet, &ip, (&choice, Caller::Host), tables, add));
    leave(packet, served)
}

/// Whether it can be an answer: from a published port, and no new connection. Other nodes say what
/// comes here, and what listens on the host's loopback is nobody's but the host's.
#[inline(always)]
fn is_answer<F: Family, P: Skb, T: Tables>(packet: &P, ip: &Ip<F>, tables: &T) -> bool {
    let index = frontend_index(ip.protocol, ip.source_port);
    !begins(tcp_flags(packet, ip))
        && tables.frontend(index).is_some_and(|frontend| frontend.service != 0)
}

/// Whether a packet may be for a published port or a task: two array lookups, which all others of
/// the host's packets cost. Those without ports are few.
#[inline(always)]
fn may_be_ours<F: Family, P: Packet, T: Tables>(packet: &P, tables: &T) -> bool {
    F::destination_port(packet).is_none_or(|(protocol, port, _)| {
        may_be_snat(port, tables)
            || tables.frontend(frontend_index(protocol, port)).is_some_and(|it| it.service != 0)
    })
}

/// Gives a client an address by which its answer finds back; false, with the packet untouched,
/// where it has one of the host's others.
#[inline(always)]
fn name_client<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &mut Ip<F>,
    config: &Config,
    tables: &T,
) -> bool {
    let mut own = F::node_address(config);
    if !F::is_host_local(ip.source) {
        return ip.source == ip.destination || ip.source == own;
    }
    // Its answer would go to the loopback's first address.
    if ip.source != F::LOCALHOST {
        return false;
    }
    if let Some(uplink) = tables.uplink(config.uplink)
        && *F::snat_address(uplink) != [0; 16]
    {
        own = F::narrow(F::snat_address(uplink));
    }
    // Half-changed it would find no listener, and its client comes again.
    let is_named = rewrite(packet, ip, Side::Task, own, ip.ports());
    ip.source = own;
    is_named
}
