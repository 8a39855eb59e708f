//! The stage that sends a forwarder's requests to its [external backend](crate::external).

use crate::{
    Reason, Side, Skb, Tables, Verdict,
    abi::{Binding, Counter, FlowKey, Forwarder, Stage, TaskKey},
    conntrack::flow::request_key,
    external::translate::{count_hop, exceeded_mtu, translate},
    external::{account, binding},
    handover::{Decision, conclude, leave_to, or_drop, reject, weight},
    nat::headers::read,
    tunnel::exit::by_cached_hop,
    wire::ip::{Family, Ip, V4, V6, is_mapped, tcp_flags},
    wire::packet::{LOOPBACK, SPLICED, macs_in_words, put_macs},
    wire::protocol::{begins, both_ports},
};

/// Decides on a request that is addressed to a forwarder.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

/// Reads a request, and finds its forwarder.
///
/// * `flow` - leaves as the request's.
#[inline(always)]
pub(super) fn read_request<'t, F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    flow: &mut FlowKey,
    tables: &'t T,
) -> (Ip<F>, Option<&'t Forwarder>) {
    let endpoint = macs_in_words(packet).and_then(|[task, _]| tables.endpoint(task));
    let vni = endpoint.map_or(0, |endpoint| endpoint.vni);
    let (ip, error) = read::<F, _, _>(packet, vni, tables);
    *flow = request_key(&ip, vni);
    let is_read = error.is_none() && endpoint.is_some();
    (ip, if is_read { tables.forwarder(TaskKey::of(flow)) } else { None })
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let mut flow = FlowKey::default();
    let (ip, forwarder) = read_request::<F, _, _>(packet, &mut flow, tables);
    let forwarder = forwarder.ok_or(Reason::ExternalNoFlow)?;
    let found = binding::find(&flow, forwarder, tables);
    // Another CPU's clock may be a moment ahead.
    let Some((key, binding)) = found.filter(|(_, it)| it.routed >= tables.now()) else {
        return Ok(leave_to(Stage::Bind));
    };
    if binding.extensions != 0 {
        core::hint::cold_path();
        let is_clients = macs_in_words(packet).is_some_and(|[_, from]| from != SPLICED);
        // After a cookie, the SYN that opens the account comes from the splice.
        let counts = is_clients || begins(tcp_flags(packet, &ip));
        if counts && account::note(packet, (&ip, Side::Client), binding, tables) {
            account::complete(&flow, tables);
        }
        if is_clients && binding.extensions & Binding::SPLICED != 0 {
            return Ok(leave_to(Stage::SpliceUp));
        }
    }
    if let mtu @ 1.. = exceeded_mtu(packet, &ip, &key.remote, binding.mtu) {
        return Ok(reject(Reason::ExternalTooBig, mtu, tables));
    }
    count_hop::<F, _>(packet).ok_or(Reason::ExternalExpired)?;
    binding::track(packet, (&ip, Side::Client), (key, binding), tables);
    let ports = both_ports(u16::from_be(key.port), u16::from_be(key.remote_port));
    translate(packet, &ip, ([&binding.source, &key.remote], ports), forwarder.inner_mtu)?;
    tables.count_forwarded(TaskKey::of(&flow), Side::Client, add);
    let (config, out) =
        (tables.config().ok_or(Reason::NotReady)?, Verdict::neighbour(binding.uplink));
    let verdict = match binding.uplink {
        0 if put_macs(packet, [LOOPBACK; 2]) => Verdict::HOST,
        0 => return Err(Reason::TaskRefused),
        _ if is_mapped(&key.remote) => by_cached_hop::<V4, _, _>(packet, out, config, tables),
        _ => by_cached_hop::<V6, _, _>(packet, out, config, tables),
    };
    Ok((verdict, Reason::ExternalSent))
}
