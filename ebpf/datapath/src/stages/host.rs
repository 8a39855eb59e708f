//! The stage for fragments, ICMP and malformed packets of [`host_tc`](crate::host_tc), for the
//! [path test](path_test), and for what tasks send to their own node.
//!
//! A task is filtered like any client. It opens no flow with the host's stack on the loopback,
//! where the host's firewall would not judge it.

use crate::{
    Action, Reason, Skb, Tables, Verdict,
    handover::{conclude, reject, weight},
    hooks::host_tc::on_loopback,
    lb::{screening::Origin, select::opens},
    nat::headers::{UPLINK, read},
    nat::icmp_echo,
    tunnel::{exit::leave_host, path_test},
    wire::ip::{Family, ParseError},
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
    // An answer's fragments are ours whatever their port.
    let network = if way == Way::Answer { 0 } else { UPLINK };
    let (ip, error) = read::<F, _, _>(packet, network, tables);
    let is_unjudged = way == Way::TaskOnLoopback;
    let origin =
        if is_unjudged || way == Way::TaskOnHostLink { Origin::Task } else { Origin::Host };
    let decided = if error.is_none() {
        let may_pass = !is_unjudged || !opens(packet, &ip);
        match on_loopback(packet, (ip, origin), tables, add) {
            (Verdict { action: Action::Pass, .. }, _) if !may_pass => {
                reject(Reason::TcNoTask, 0, tables)
            }
            decided => decided,
        }
    } else if is_unjudged {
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
