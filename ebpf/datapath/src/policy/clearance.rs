//! A direct-mapped cache of the flows that have passed their task's policy within this second.
//!
//! It spares most packets every lookup, however many rules there are. It holds no state: a flow
//! whose entry is overwritten is judged again.

use crate::{
    abi::{CLEARANCES_MAX, Seed},
    conntrack::call::Call,
    policy::tables::PolicyTables,
    wire::ip::{Family, Ip},
    wire::packet::Packet,
    wire::protocol::Protocol,
};

/// The place and the content of a flow's entry.
#[derive(Clone, Copy)]
pub(crate) struct Clearance {
    index: u32,
    entry: u64,
}

impl Clearance {
    /// This must be computed before the rules are read. If they change in between, so does the
    /// seed, and the entry is void.
    #[inline(always)]
    pub(crate) fn of<T: PolicyTables>(call: Call, protocol: Protocol, tables: &T) -> Self {
        let hash = call.hash(tables.seed(Seed::Clearances) ^ u64::from(protocol.index()) << 63);
        let index = (hash >> 32) as u32 % CLEARANCES_MAX;
        Self { index, entry: hash.wrapping_add(tables.now().into()) }
    }

    #[inline(always)]
    pub(crate) fn is_granted<T: PolicyTables>(self, tables: &T) -> bool {
        tables.clearance(self.index) == self.entry
    }

    #[inline(always)]
    pub(crate) fn grant<T: PolicyTables>(self, tables: &T) {
        tables.note_clearance(self.index, self.entry);
    }
}

/// Whether a packet is a TCP segment with data.
#[inline(always)]
pub(crate) fn has_data<F: Family, P: Packet>(packet: &P, ip: &Ip<F>) -> bool {
    ip.is_plain && ip.protocol == Protocol::Tcp && ip.length > F::HEADER + F::tcp_header(packet)
}

/// Whether a TCP connection has its clearance.
#[inline(always)] // the body of a global function
pub fn is_cleared<T: PolicyTables>(tables: &T, call: Call) -> bool {
    Clearance::of(call, Protocol::Tcp, tables).is_granted(tables)
}
