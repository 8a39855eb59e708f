//! The stage for what a task sends to external networks: new flows, pings, flows that have not the
//! first of their ports or leave by another than the default uplink, and each flow's first packet
//! in a second, which checks its route.
//!
//! `task_tc` has checked that the packet is the task's own, and that the task has a way out.

use crate::{
    Reason, Skb, Tables, Verdict,
    handover::{conclude, weight},
    nat::headers::read,
    nat::icmp_echo,
    nat::snat::{self, Exit},
    wire::ip::{Family, ParseError},
};

/// Decides on a packet that `task_tc` has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let (exit, uplink) = decide::<F, _, _>(packet, tables);
    conclude(exit.send(packet, uplink, tables), tables, add)
}

/// What becomes of the packet, and the interface that leads outside.
#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> (Exit, u32) {
    let uplink = snat::uplink::<F, _, _>(packet, tables);
    let exit = match read::<F, _, _>(packet, 0, tables) {
        (ip, None) => snat::snat_from_task(packet, &ip, tables, uplink),
        (_, Some(ParseError::Foreign)) => {
            icmp_echo::snat_request::<F, _, _>(packet, tables, uplink)
        }
        // Since the hook read it, the ports of a fragment may have been evicted.
        (_, Some(_)) => Exit::Dropped(Reason::TaskMalformed),
    };
    (exit, uplink)
}
