//! The tables that track flows to local tasks.

use crate::{
    abi::{Flow, FlowKey},
    conntrack::call::{Call, Sighting},
    conntrack::client_port::ClientPort,
    conntrack::state::{Events, Segment},
    conntrack::table::Lookup,
    lb::LbTables,
    node::{Clock, TaskTables},
};

/// The flow table, and the searches in it.
pub trait ConntrackTables: LbTables + TaskTables + Clock {
    /// What was remembered of a flow. It is valid until the next lookup, search or
    /// [`Self::remember`].
    fn flow(&self, key: &FlowKey) -> Option<&Flow>;

    /// [`Self::flow`] without a call or a loop, for hooks. Most flows are found this way.
    fn probe(&self, key: &FlowKey, into: &mut Flow) -> Lookup;

    /// Whether a flow from this key's client port may have an alternate port. Tables that do not
    /// [note](Self::note_alternate) that say yes.
    fn may_have_alternate(&self, _key: &FlowKey) -> bool {
        true
    }

    /// Notes that one has, for as long as a connection may be idle.
    fn note_alternate(&self, _key: &FlowKey) {}

    /// [`find_client_port`](crate::find_client_port) in these tables: the kernel has it as a
    /// function of its own.
    fn find_client_port(&self, key: &FlowKey, flow: &Flow, begins: bool) -> ClientPort;

    /// Stores a flow in the [flow table](super::table); false when there is no room, or another
    /// open connection has its key.
    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool;

    /// Applies a packet to the flow of which `known` is a copy, atomically; see [`Flow::after`].
    /// `None` if the flow is gone, or the table has no room for it as an open connection.
    fn advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Option<Events>;

    /// One attempt at that, in the sets only; `None` if it fails.
    fn try_advance(&self, key: &FlowKey, known: &mut Flow, segment: Segment) -> Option<Events> {
        self.advance(key, known, segment)
    }

    /// The same for [`Self::remember`], for a flow that a lookup has not found.
    fn try_remember(&self, key: &FlowKey, flow: &Flow) -> bool {
        self.remember(key, flow)
    }

    /// [`observe`](crate::conntrack::events::observe) in these tables: the kernel has it as a
    /// function of its own.
    fn observe(&self, key: &FlowKey, flow: &Flow, events: Events);

    /// [`sight`](crate::policy::calls::sight) in these tables: the kernel has it as a function of
    /// its own.
    fn sight(&self, call: Call, sighting: Sighting);

    /// [`visit`](crate::lb::affinity::visit) in these tables: the kernel has it as a function of
    /// its own.
    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool;
}
