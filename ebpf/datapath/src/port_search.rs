//! The search for the port by which a task knows a connection's client: its own, or an *alternate*
//! one where that is another flow's.
//!
//! Alternates are tried in turn, as in a hash table with open addressing. No entry of a flow is
//! ever deleted, so a new connection's search ends at the first one without an entry. Entries are
//! evicted, though. Each packet's search counts as a use of those that it passes, but an
//! unconfirmed one may go long before the flow behind it. So the search for an open connection
//! passes one such hole.

use core::mem::replace;

use crate::{
    ClientPort, Tables,
    abi::{Flow, FlowKey},
    flow::alternate_port,
    hash::ALTERNATE_PORTS,
};

/// The port that a connection has, or else the first that is free; the client's own where none is.
///
/// * `key` - the flow as its task sees it; its `client_port` does not matter.
/// * `begins` - the packet asks for a new connection.
#[inline(always)] // one caller per program
pub fn find_client_port<T: Tables>(
    tables: &T,
    key: &FlowKey,
    flow: &Flow,
    begins: bool,
) -> ClientPort {
    // A copy: Linux before 6.2 looks nothing up by what a caller's pointer leads to.
    let mut asked = FlowKey { client_port: flow.client_port, ..*key };
    let mut best = ClientPort::of(&asked, tables.flow(&asked), flow);
    let mut ends_at_hole = begins;
    for turn in 0..ALTERNATE_PORTS {
        if best.is_known(false) {
            break;
        }
        asked.client_port = alternate_port(flow, turn);
        let found = ClientPort::of(&asked, tables.flow(&asked), flow);
        if found.is_known(false) || found.is_free() && !best.is_free() {
            best = found;
        }
        if found.is_unused() && replace(&mut ends_at_hole, true) {
            break;
        }
    }
    best
}
