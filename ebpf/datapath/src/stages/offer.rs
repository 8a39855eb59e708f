//! The stage for a frame out of the tunnel that offers its [tag](crate::bypass).

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::TAG_OFFER,
    bypass::{context::Context, receiver, segment::Segment},
    handover::{Decision, conclude, or_drop, weight},
    tunnel::source_check::arrival,
    wire::ip::Family,
    wire::layout::eth,
};

/// Stores the frame's context, and returns it to `mesh_tc` without the offer.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let (vni, node) = arrival(packet, tables.config().ok_or(Reason::NotReady)?, tables)?;
    packet.head_mut::<{ eth::LEN }>().ok_or(Reason::MeshMalformed)?[eth::SOURCE] &= !TAG_OFFER;
    if let Ok(ip) = F::parse(packet)
        && let Some(segment) = Segment::of(packet, &ip)
        && let Some(context) = Context::of::<F, _>(packet, vni, node)
    {
        receiver::accept(&context, &segment, tables);
    }
    Ok((Verdict::INSIDE, Reason::BypassOffered))
}
