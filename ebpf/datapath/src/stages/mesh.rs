//! The stage for fragments, ICMP and malformed packets of [`mesh_tc`](crate::mesh_tc), and for
//! the [path test](path_test).

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Counter, VNI_PATH_TEST},
    handover::{Decision, conclude, or_drop, weight},
    hooks::mesh_tc::{Route, request_to_task},
    nat::headers::read_irregular,
    tunnel::path_test,
    tunnel::source_check::arrival,
    wire::ip::Family,
};

/// Decides on a packet that the hook has handed over.
#[inline(always)]
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    conclude(or_drop(decide::<F, _, _>(packet, tables, add)), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    let config = tables.config().ok_or(Reason::NotReady)?;
    let (vni, node) = arrival(packet, config, tables)?;
    if !F::IS_IPV6 && vni == VNI_PATH_TEST {
        return path_test::receive(packet, node, config);
    }
    let route = Route::of(vni, node, tables)?;
    match read_irregular::<F, _, _>(packet, route.vni, tables) {
        (ip, None) => request_to_task(packet, &ip, route, config, tables, add),
        (_, Some(_)) => Err(Reason::MeshMalformed),
    }
}
