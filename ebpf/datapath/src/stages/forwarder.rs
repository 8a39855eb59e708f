//! The stage that is to a [forwarder](crate::external) what `task_tc` and `overlay_tc` are to other
//! tasks: it returns a response to its client. The stages of a [policy](crate::policy) send their
//! packets through it too, in the name of any task.

use crate::{
    Reason, Skb, Tables, Verdict,
    handover::{Decision, conclude, or_drop, weight},
    hooks::fast_path::return_response,
    hooks::overlay_tc::to_task,
    nat::headers::read,
    wire::ip::Family,
    wire::packet::macs_in_words,
};

/// Index of the loopback interface, in every network namespace.
const LOOPBACK: u32 = 1;

/// Decides on a response that `from_server` has translated, or `reject` has written.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Decision {
    let endpoint = macs_in_words(packet).and_then(|[_, source]| tables.endpoint(source));
    let endpoint = endpoint.ok_or(Reason::ExternalNoFlow)?;
    let vni = endpoint.vni;
    let (ip, None) = read::<F, _, _>(packet, vni, tables) else {
        return Err(Reason::ExternalNoFlow);
    };
    if vni == 0 {
        return return_response(packet, &ip, endpoint, tables);
    }
    let config = tables.config().ok_or(Reason::NotReady)?;
    let client = tables.peer(&F::peer(ip.destination, vni)).filter(|it| it.backend != 0);
    let client = client.ok_or(Reason::ExternalNoFlow)?;
    // See `leave_host`. After NAT64, that route would even be of the wrong family.
    if packet.interface() == LOOPBACK && !packet.set_tunnel(0, &config.address, &config.address) {
        return Err(Reason::TaskRefused);
    }
    to_task(packet, (&ip, true), (endpoint, [ip.source, ip.destination]), client, config, tables)
}
