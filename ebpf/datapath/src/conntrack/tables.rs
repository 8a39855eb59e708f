//! The tables that track flows to local tasks.

use crate::{
    abi::{Flow, FlowKey},
    conntrack::candidates::Candidates,
    conntrack::client_port::ClientPort,
    conntrack::events::Transition,
    lb::LbTables,
    node::{Clock, TaskTables},
    wire::ip::Side,
};

/// The flow table, and the searches in it.
pub trait ConntrackTables: LbTables + TaskTables + Clock {
    /// What was remembered of a flow. It is valid until the next lookup, search or
    /// [`Self::remember`].
    fn flow(&self, key: &FlowKey) -> Option<&Flow>;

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

    /// [`find_owner`](crate::find_owner) in these tables: the kernel has it as a function of its
    /// own.
    fn find_owner(
        &self,
        key: &mut FlowKey,
        flow: &Flow,
        candidates: Candidates,
        open_only: bool,
        is_ipv6: bool,
    ) -> Candidates;

    /// Stores a flow in the [flow table](crate::conntrack::table); false when there is no room.
    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool;

    /// Notes in a remembered flow how one end ended it, and leaves the rest as it is.
    fn end(&self, key: &FlowKey, side: Side, how: u8);

    /// [`observe`](crate::conntrack::events::observe) in these tables: the kernel has it as a function of
    /// its own.
    fn observe(&self, key: &FlowKey, flow: &Flow, transition: Transition) -> bool;

    /// [`visit`](crate::lb::affinity::visit) in these tables: the kernel has it as a function of its
    /// own.
    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool;
}
