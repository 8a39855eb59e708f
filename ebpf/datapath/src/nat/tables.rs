//! The tables of SNAT and of fragments.

use crate::{
    abi::{Binding, FragmentKey, Mark, Published, SnatEntry, SnatFlow, SnatKey},
    conntrack::ConntrackTables,
    handover::StageTables,
};

/// What a packet says of a remembered egress flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnatEvent {
    /// The task goes on with it, at this second, and with this
    /// [`by_default_uplink`](SnatEntry::by_default_uplink).
    Seen(u32, u8),
    /// The remote host answers.
    Answered,
    /// The task ends it, and how.
    TaskEnd(u8),
    /// The remote host ends it, and how.
    RemoteEnd(u8),
}

/// Egress flows, their ports, and the ports of fragments.
pub trait NatTables: ConntrackTables + StageTables {
    /// Both ports of a packet of which a later part came.
    fn ports(&self, key: &FragmentKey) -> Option<u32>;

    /// Remembers them; false when there is no room.
    fn remember_ports(&self, key: &FragmentKey, ports: u32) -> bool;

    /// What was remembered of an egress flow; not to be looked at after
    /// [`Self::remember_snat`].
    fn snat_entry(&self, key: &SnatKey) -> Option<&SnatEntry>;

    /// The flow to an external backend that has this port.
    fn binding(&self, key: &SnatKey) -> Option<&Binding>;

    /// [`find_port`](crate::find_port) in these tables: the kernel has it as a function of its own.
    fn find_port(&self, key: &SnatKey, entry: &SnatEntry, is_open: bool) -> u16;

    /// The same for [`allocate_port`](crate::allocate_port).
    fn allocate_port(&self, key: &SnatKey, entry: &SnatEntry) -> u16;

    /// The same for [`better_port`](crate::better_port).
    fn better_port(&self, key: &SnatKey, entry: &SnatEntry, best: u64) -> u64;

    /// The port that an egress flow was given, if no hash names it; network order.
    fn snat_port(&self, flow: &SnatFlow) -> Option<u16>;

    /// Remembers that; false when there is no room.
    fn remember_snat_port(&self, flow: &SnatFlow, port: u16) -> bool;

    /// Where a local task's UDP port, or a forwarder's target port, is published.
    ///
    /// * `owner` - see [`SnatEntry::owner`].
    fn published(&self, owner: u64) -> Option<&Published>;

    /// Whether a port, in host order, has this mark.
    fn is_marked(&self, mark: Mark, port: u16) -> bool;

    /// Sets it.
    fn mark(&self, mark: Mark, port: u16);

    /// Remembers an egress flow, one that was not answered apart from the others; false when
    /// there is no room.
    fn remember_snat(&self, key: &SnatKey, entry: &SnatEntry) -> bool;

    /// Notes what happened to a remembered egress flow, and leaves the rest as it is.
    fn note_snat(&self, key: &SnatKey, event: SnatEvent);
}
