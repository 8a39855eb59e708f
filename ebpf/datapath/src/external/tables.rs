//! The tables of forwarders and their bindings.

use crate::{
    Side,
    abi::{Account, Binding, Counter, FlowKey, Forwarder, SnatKey, TaskKey},
    nat::NatTables,
};

/// The maps of forwarders, bindings and accounts. No entry is ever evicted.
pub trait ExternalTables: NatTables {
    /// A local forwarder.
    fn forwarder(&self, task: TaskKey) -> Option<&Forwarder>;

    /// Adds a packet of this side to its traffic.
    fn count_forwarded(&self, task: TaskKey, side: Side, add: Counter);

    /// Tells the daemon that a UDP port of its server, in network order, is unreachable.
    fn note_unreachable(&self, task: TaskKey, port: u16);

    /// The key of a flow's binding.
    fn binding_key(&self, flow: &FlowKey) -> Option<&SnatKey>;

    /// Changes a binding in place.
    fn edit_binding(&self, key: &SnatKey, edit: impl FnOnce(&mut Binding));

    /// Stores a binding and its key, and removes an egress flow that had the port. False, with
    /// nothing stored, if the port or the flow is bound, or a table is full.
    fn bind(&self, key: &SnatKey, binding: &Binding) -> bool;

    /// Removes a flow's key, and then its binding and its splice. Of several CPUs, only one does.
    fn unbind(&self, flow: &FlowKey);

    /// Milliseconds of the monotonic clock.
    fn uptime_ms(&self) -> u64;

    /// Whether somebody watches how a forwarder's flows end, and so wants accounts for a while.
    fn logs_ends(&self, task: TaskKey) -> bool;

    /// Adds an account of zeros; false if the flow has one, or the table is full.
    fn open_account(&self, flow: &FlowKey) -> bool;

    /// Changes an account in place; `None` if the flow has none.
    fn edit_account<R>(&self, flow: &FlowKey, edit: impl FnOnce(&mut Account) -> R) -> Option<R>;

    /// Moves a flow's account, if it has one, to `ENDED_FLOWS`; false if that is full.
    fn close_account(&self, flow: &FlowKey) -> bool;

    /// [`add`](super::account::add) in these tables: the kernel has it as a function of its own.
    fn add_to_account(&self, flow: &FlowKey, side: Side, flags: u8, bytes: u32) -> bool;

    /// [`find_binding_port`](super::find_binding_port) in these tables: the kernel has it as a
    /// function of its own.
    fn find_binding_port(&self, key: &SnatKey, hashes: u64, is_full: bool) -> u16;

    /// The same for [`better_binding_port`](super::better_binding_port).
    fn better_binding_port(&self, key: &SnatKey, client: u32, is_full: bool, best: u64) -> u64;
}
