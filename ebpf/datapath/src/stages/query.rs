//! The stage of a [search](crate::search) at a backend node: it reports a miss or responds to a query.

use crate::{
    Skb, Tables, Verdict,
    handover::{conclude, or_drop, weight},
    search::backend,
    stages::begin::finish,
    wire::ip::Family,
};

/// Decides on a packet with a query, or with a miss of this node.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let sent = or_drop(backend::decide::<F, _, _>(packet, tables));
    conclude(finish(packet, sent, tables, add), tables, add)
}
