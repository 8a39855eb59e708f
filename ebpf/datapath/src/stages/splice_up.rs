//! The stage for a request of a [spliced](crate::splice) connection.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{SENDS_PROXY_HEADER, Stage},
    conntrack::flow::request_key,
    handover::{Decision, conclude, discard, leave_to, weight},
    respond::segment,
    splice::request,
    wire::ip::Family,
    wire::packet::{SPLICED, macs_in_words, put_macs},
};

/// Decides on a request that [`to_server`](super::to_server) has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = decide::<F, _, _>(packet, tables);
    conclude(decided.unwrap_or_else(|reason| discard(reason, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let [task, _] = macs_in_words(packet).ok_or(Reason::ExternalNoFlow)?;
    let endpoint = tables.endpoint(task).ok_or(Reason::ExternalNoFlow)?;
    let has_header = endpoint.flags & SENDS_PROXY_HEADER != 0;
    if let Ok(ip) = F::parse(packet) {
        let headers = F::HEADER + F::tcp_header(packet);
        if !(F::HEADER + segment::HEADER..=ip.length).contains(&headers) {
            return Err(Reason::SpliceUnexpected);
        }
        let (key, has_data) = (request_key(&ip, endpoint.vni), ip.length > headers);
        request::segment::<F, _, _>(packet, &key, (has_header, has_data), tables)?;
    } else {
        // Fragments go no further, because one could overwrite the numbers in another.
        let is_error = F::protocol(packet) == Some(F::ICMP);
        let quoted = F::quoted(packet).filter(|_| is_error).ok_or(Reason::SpliceUnexpected)?;
        request::error::<F, _, _>(packet, &request_key(&quoted.reversed(), endpoint.vni), tables)?;
    }
    to_server(packet)
}

/// Sends a packet that has the server's numbers on to it.
#[inline(always)]
pub(super) fn to_server<P: Skb>(packet: &mut P) -> Decision {
    let [task, _] = macs_in_words(packet).ok_or(Reason::TaskRefused)?;
    put_macs(packet, [task, SPLICED])
        .then_some(leave_to(Stage::ToServer))
        .ok_or(Reason::TaskRefused)
}
