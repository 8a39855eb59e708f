//! The stage for fragments, ICMP and malformed packets of [`task_tc`](crate::task_tc).

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::EGRESS,
    handover::{Decision, conclude, leave_to, or_drop, weight},
    hooks::fast_path::return_response,
    hooks::sender::sender,
    nat::headers::read_irregular,
    policy::egress_stage,
    wire::ip::{Coverage, Family, ParseError},
};

/// Decides on a packet that the hook has handed over.
#[inline(always)]
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let (endpoint, [source, _]) = sender::<F, _, _>(packet, tables)?;
    let (ip, error) = read_irregular::<F, _, _>(packet, 0, tables);
    match error {
        Some(ParseError::Foreign) if endpoint.flags & EGRESS != 0 => {
            Ok(leave_to(egress_stage(endpoint)))
        }
        Some(_) => Err(Reason::TaskMalformed),
        // An error about another's flow.
        None if ip.source != source => Err(Reason::TaskSpoofed),
        // No end of a path has cause to say that. Its client would believe it of all that this node
        // sends.
        None if ip.coverage == Coverage::Quoted && F::is_too_big(packet) => {
            Err(Reason::TaskMalformed)
        }
        None => return_response(packet, &ip, endpoint, tables),
    }
}
