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
    conntrack::state::stamp,
    hash::ALTERNATE_PORTS,
};

/// Ranks of a port for a new flow; 0 is that of one that is taken.
const LINGERS: u8 = 1;
const FREE: u8 = 2;

/// The port that a connection has, or else the first that is free; the client's own where none is.
/// A port whose socket at the task is in `TIME_WAIT` counts as taken, until no other is left.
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
        let found = judge(asked, tables.flow(asked), flow, begins, tables);
        if found.is_known() || found.rank() > best.rank() {
            best = found;
        }
        let is_last = || match turn {
            0 => found.rank() == FREE && !tables.may_have_alternate(asked),
            _ => begins && found.is_unused(),
        };
        if found.is_known() || is_last() {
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

/// * `there` - what is remembered under `key`.
#[inline(never)] // its frame is not on the stack during the lookups
fn judge<T: ConntrackTables>(
    key: &FlowKey,
    there: Option<&Flow>,
    flow: &Flow,
    begins: bool,
    tables: &T,
) -> ClientPort {
    let found = ClientPort::of(key, there, flow);
    if !found.is_free() {
        return found;
    }
    let lingers = begins && there.is_some_and(|it| it.state().lingers(stamp(tables.now())));
    found.ranked(if lingers { LINGERS } else { FREE })
}
