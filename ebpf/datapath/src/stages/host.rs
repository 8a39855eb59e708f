//! The stage for fragments, ICMP and malformed packets of [`host_tc`](crate::host_tc), for the
//! [path test](path_test), and for what tasks send to their own node.
//!
//! A task is filtered like any client. It opens no flow with the host's stack on the loopback,
//! where the host's firewall would not judge it.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    abi::Counter,
    handover::{conclude, reject, weight},
    hooks::host_tc::on_loopback,
    lb::{screening::Origin, select::opens},
    nat::headers::{UPLINK, read_irregular},
    nat::icmp_echo,
    tunnel::{exit::leave_host, path_test},
    wire::ip::{Family, Ip, ParseError},
    wire::layout::eth,
    wire::packet::{ANSWER, FROM_TASK, LOOPBACK, macs_in_words},
};

/// Who has sent a packet, and how.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Host,
    Answer,
    TaskOnHostLink,
    TaskOnLoopback,
}

/// Decides on a packet that the hook has handed over.
#[inline(always)]
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    if path_test::may_be::<F, _>(packet) {
        return conclude(path_test::send(packet, tables), tables, add);
    }
    let way = way_of(packet);
    // Plain packets get their own copy of the code. If both kinds shared one, the verifier would
    // walk all of it once for each kind.
    if let Ok(ip) = F::parse(packet) {
        return conclude(judge(packet, (ip, way), tables, add), tables, add);
    }
    // An answer's fragments are ours whatever their port.
    let network = if way == Way::Answer { 0 } else { UPLINK };
    let (ip, error) = read_irregular::<F, _, _>(packet, network, tables);
    let decided = if error.is_none() {
        judge(packet, (ip, way), tables, add)
    } else if way == Way::TaskOnLoopback {
        (Verdict::DROP, Reason::TaskMalformed)
    } else if error == Some(ParseError::Foreign)
        && let Some(config) = tables.config().filter(|config| config.node != 0)
        && let Some(verdict) = icmp_echo::answer_to_task::<F, _, _>(packet, tables)
    {
        leave_host(packet, (verdict, Reason::TcAnswered), config)
    } else {
        (Verdict::PASS, Reason::HostForeign)
    };
    conclude(decided, tables, add)
}

/// Decides on a packet whose ports are known.
#[inline(always)]
fn judge<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    (ip, way): (Ip<F>, Way),
    tables: &T,
    add: Counter,
) -> (Verdict, Reason) {
    let origin = match way {
        Way::TaskOnLoopback | Way::TaskOnHostLink => Origin::Task,
        Way::Host | Way::Answer => Origin::Host,
    };
    let may_pass = way != Way::TaskOnLoopback || !opens(packet, &ip);
    match on_loopback(packet, (ip, origin), tables, add) {
        (Verdict { action: Action::Pass, .. }, _) if !may_pass => {
            reject(Reason::TcNoTask, 0, tables)
        }
        decided => decided,
    }
}

#[inline(never)] // its caller has no stack to spare
fn way_of<P: Skb>(packet: &mut P) -> Way {
    // Without a helper call here, the compiler passes the packet's bounds as 32-bit arguments.
    packet.reach(eth::BYTES);
    match macs_in_words(packet) {
        Some([LOOPBACK, FROM_TASK]) => Way::TaskOnLoopback,
        Some([_, FROM_TASK]) => Way::TaskOnHostLink,
        Some([_, ANSWER]) => Way::Answer,
        _ => Way::Host,
    }
}
