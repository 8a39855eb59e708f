//! The search for the port by which a task knows a connection's client: its own, or an *alternate*
//! one where that is another flow's.
//!
//! Alternates are tried in turn, as in a hash table with open addressing. A new connection's
//! search ends at the first that is unused. The flows that an open one has passed may have been
//! evicted since, so its search tries them all. The flow table notes where alternates were handed
//! out, and all other searches end at the client's own port if that is free.

use crate::{
    abi::{Flow, FlowKey},
    conntrack::ConntrackTables,
    conntrack::client_port::ClientPort,
    conntrack::flow::alternate_port,
    hash::ALTERNATE_PORTS,
};

/// The port that a connection has, or else the first that is free; the client's own where none is.
///
/// * `asked` - a copy of the flow's key, whose `client_port` is overwritten.
/// * `begins` - the packet asks for a new connection.
#[inline(always)]
pub fn find_client_port<T: ConntrackTables>(
    tables: &T,
    asked: &mut FlowKey,
    flow: &Flow,
    begins: bool,
) -> ClientPort {
    asked.client_port = flow.client_port;
    let mut best = ClientPort::taken(flow.client_port);
    #[expect(clippy::range_plus_one, reason = "an inclusive range takes one more register")]
    for turn in 0..ALTERNATE_PORTS + 1 {
        let found = ClientPort::of(asked, tables.flow(asked), flow);
        if found.is_known(false) || found.is_free() && !best.is_free() {
            best = found;
        }
        let is_last = || match turn {
            0 => found.is_free() && !tables.may_have_alternate(asked),
            _ => begins && found.is_unused(),
        };
        if found.is_known(false) || is_last() {
            break;
        }
        asked.client_port = alternate_port(flow, turn);
    }
    if best.port() != flow.client_port {
        asked.client_port = flow.client_port;
        tables.note_alternate(asked);
    }
    best
}
