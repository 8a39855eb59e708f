//! The stage of a [search](crate::search) at the ingress node: it decides on each response.

use crate::{
    Skb, Tables, Verdict,
    handover::{conclude, or_drop, weight},
    search::ingress,
    stages::begin::finish,
    wire::ip::Family,
};

/// Decides on a packet with a message for the ingress node.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let sent = or_drop(ingress::decide::<F, _, _>(packet, tables, add));
    conclude(finish(packet, sent, tables, add), tables, add)
}
