//! The stage for fragments, ICMP and malformed packets of [`overlay_tc`](crate::overlay_tc).

use crate::{
    Skb, Tables, Verdict,
    abi::Counter,
    handover::{Decision, conclude, discard, weight},
    hooks::overlay_tc::to_peer,
    hooks::sender::sender,
    nat::headers::read_irregular,
    wire::ip::Family,
};

/// Decides on a packet that the hook has handed over.
#[inline(always)]
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = decide::<F, _, _>(packet, tables, add);
    conclude(decided.unwrap_or_else(|reason| discard(reason, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let (endpoint, ends) = sender::<F, _, _>(packet, tables)?;
    let (ip, error) = read_irregular::<F, _, _>(packet, endpoint.vni, tables);
    to_peer(packet, (&ip, error.is_none()), (endpoint, ends), tables, add)
}
