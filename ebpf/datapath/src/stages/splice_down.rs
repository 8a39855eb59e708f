//! The stage for a response of a [spliced](crate::splice) connection.

use crate::{
    Reason, Side, Skb, Tables, Verdict,
    abi::Stage,
    conntrack::flow::reverse_key,
    external::account,
    handover::{Decision, conclude, leave_to, or_drop, weight},
    splice::response,
    stages::splice_up::to_server,
    wire::ip::Family,
    wire::packet::macs_in_words,
    wire::protocol::RST,
};

/// Decides on a response that [`from_server`](super::from_server) has translated.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    // An ICMP error quotes the client's sequence number, which is not shifted.
    if F::protocol(packet) == Some(F::ICMP) {
        return Ok(leave_to(Stage::Forwarder));
    }
    let ip = F::parse(packet).map_err(|_| Reason::SpliceUnexpected)?;
    let endpoint = macs_in_words(packet).and_then(|[_, source]| tables.endpoint(source));
    let key = reverse_key(&ip, endpoint.ok_or(Reason::ExternalNoFlow)?.vni);
    match response::segment::<F, _, _>(packet, &key, tables)? {
        Side::Client => {
            if F::tcp_flags(packet).is_some_and(|flags| flags & RST != 0) {
                account::note_reset(&key, tables);
            }
            Ok(leave_to(Stage::Forwarder))
        }
        Side::Task => to_server(packet),
    }
}
