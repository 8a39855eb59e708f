//! Daisy chaining: how releases before 0.3.0 look for a connection's task. It replaces the
//! [search](crate::stages::search) while the cluster has a node of such a release.
//!
//! A service's ring changes while its connections live. A TCP segment that is no SYN, whose flow
//! the task does not know that it was sent to, is offered to the previous owners of its slot: here,
//! or at their node, with one previous owner less in its inner source MAC. The last of them is the
//! task where the search began, and that one takes it, known or not, so that a flow which was
//! forgotten comes back with its client's next segment. So a packet is sent on three times at most,
//! and a SYN or a datagram only for [session affinity](crate::stages::affinity): nothing tells
//! where UDP's flows begin, so each new one would have to search.
//!
//! Where the flow is known and has ended, what follows may still be of another one, which one of
//! the previous owners has had since before: then they are asked, too, but only for flows that
//! live.
//!
//! Source: Olteanu et al., "Stateless Datacenter Load-balancing with Beamer", NSDI 2018.

use crate::{
    abi::{Endpoint, Flow, FlowKey, PREVIOUS_OWNERS},
    conntrack::ConntrackTables,
    conntrack::candidates::Candidates,
    wire::bytes::{MacWords, mac_words},
    wire::ip::Family,
};

/// Looks for a backend that knows a flow, or whose node may tell. It comes back as the first of the
/// candidates, before those that were not asked; nobody comes back where there is none.
///
/// * `key` - the flow as its task sees it, but for the task. Leaves with a local task that was
///   found, and the port that this one takes for the client's.
/// * `open_only` - only a flow that has not ended may take the packet.
#[inline(always)] // one caller per program
pub(crate) fn find_owner<F: Family, T: ConntrackTables>(
    tables: &T,
    key: &mut FlowKey,
    flow: &Flow,
    mut candidates: Candidates,
    open_only: bool,
) -> Candidates {
    let Some(config) = tables.config() else { return Candidates::EMPTY };
    for _ in 0..=PREVIOUS_OWNERS {
        let here = candidates;
        candidates = candidates.rest();
        // Who left is passed over: number 0 is no node's, and its entry is free.
        let Some(backend) = tables.backend(here.first()) else { continue };
        if backend.node != config.node {
            if tables.node(backend.node).is_some_and(|node| node.address != [0; 16]) {
                return here;
            }
            continue;
        }
        // The key has the network above the protocol.
        let endpoint = endpoint_on(key.protocol >> 8, mac_words(&backend.mac), tables);
        let Some(task) = endpoint.and_then(F::address_of) else { continue };
        key.task = F::wide(task);
        let found = tables.find_client_port(key, flow, false);
        key.client_port = found.port();
        if found.is_known(open_only) || candidates.is_empty() {
            return here;
        }
    }
    Candidates::EMPTY
}

/// A local task of this MAC, if it is on the network: a MAC alone would open every network.
#[inline(always)]
pub(crate) fn endpoint_on<T: ConntrackTables>(
    vni: u32,
    mac: MacWords,
    tables: &T,
) -> Option<&Endpoint> {
    tables.endpoint(mac).filter(|endpoint| endpoint.vni == vni)
}
