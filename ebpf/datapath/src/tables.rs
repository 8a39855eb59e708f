//! The tables that a packet is looked up in: maps in the kernel, collections in the test bed.

use crate::{
    ClientPort, MacWords, Reason,
    abi::{
        Address, BACKEND_BITS, Backend, Config, Counter, ELSEWHERE, Endpoint, Flow, FlowKey,
        FragmentKey, Frontend, Mark, Node, PREVIOUS_OWNERS, Peer, PeerKey, Rejection, Request,
        SERVES, Slot, SnatEntry, SnatFlow, SnatKey, Uplink,
    },
    connection::Transition,
    flow::Side,
    screening::{Arrival, Miss, ScreeningTables, screen},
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

/// Backends to ask, in this order, each in [`BACKEND_BITS`] as in a [`Slot`](crate::abi::Slot). In
/// one word: programs would fill an array with zeros by a loop, and the kernel's verifier takes
/// numbers into a function and out of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Candidates(pub u64);

impl Candidates {
    /// Nobody.
    pub const EMPTY: Self = Self(0);

    /// These backends, by their numbers; 0 ends them.
    #[inline(always)]
    #[must_use]
    pub const fn of(backends: [u32; PREVIOUS_OWNERS + 1]) -> Self {
        let [one, two, three] = backends;
        Self(one as u64 | (two as u64 | (three as u64) << BACKEND_BITS) << BACKEND_BITS)
    }

    /// The first, or 0.
    #[inline(always)]
    #[must_use]
    pub const fn first(self) -> u32 {
        const NUMBER: u64 = (1 << BACKEND_BITS) - 1;
        (self.0 & NUMBER) as u32
    }

    /// Those after the first.
    #[inline(always)]
    #[must_use]
    pub const fn rest(self) -> Self {
        Self(self.0 >> BACKEND_BITS)
    }

    /// Whether there is nobody to ask.
    #[inline(always)]
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// What the datapath may ask of a node's tables; none of it blocks or fails half-way.
pub trait Tables: ScreeningTables {
    /// What this node's programs know about themselves; `None` before the first start.
    fn config(&self) -> Option<&Config>;

    /// The frontend under `protocol index << 16 | port`.
    fn frontend(&self, index: u32) -> Option<&Frontend>;

    /// The address's flags, if it is this node's.
    fn own_address(&self, address: &Address) -> Option<u32>;

    /// Whether the address is this node's and serves frontends.
    #[inline(always)]
    fn serves(&self, address: &Address) -> bool {
        self.own_address(address).is_some_and(|flags| flags & SERVES != 0)
    }

    /// [`screen`] in these tables: the kernel has it as a function of its own.
    ///
    /// # Errors
    /// No frontend takes the packet.
    fn screen(&self, arrival: &Arrival) -> Result<Frontend, Miss> {
        screen(self, *self.frontend(arrival.index).ok_or(Miss::Foreign)?, arrival)
    }

    /// The same for [`on_address`](ScreeningTables::on_address).
    fn frontend_on(&self, port: Frontend, index: u32, address: &Address) -> Frontend {
        self.on_address(port, index, address)
    }

    /// Whether the address is this host's.
    #[inline(always)]
    fn is_own(&self, address: &Address) -> bool {
        self.own_address(address).is_some_and(|flags| flags & ELSEWHERE == 0)
    }

    /// Source addresses of tasks' flows that leave by this interface.
    fn uplink(&self, interface: u32) -> Option<&Uplink>;

    /// The slot that a hash stands for in the ring of this [key](crate::abi::ring_key), if any.
    fn slot(&self, ring: u32, hash: u32) -> Option<Slot>;

    /// The backend of this number.
    fn backend(&self, number: u32) -> Option<&Backend>;

    /// The node of this number.
    fn node(&self, number: u16) -> Option<&Node>;

    /// Number of the node that has this data-path address.
    fn node_number(&self, address: &Address) -> Option<u32>;

    /// Stores the round of a node's response to a [probe](crate::probe).
    fn note_probe(&self, node: u16, round: u64);

    /// The [millisecond](Self::milliseconds) until which the flows of this index take the VXLAN
    /// device; 0 where they do not.
    fn slow_path(&self, index: u32) -> u32;

    /// Writes that.
    fn note_slow_path(&self, index: u32, until: u32);

    /// Milliseconds of the node's clock, from any beginning; they wrap around.
    fn milliseconds(&self) -> u32;

    /// The local task of this MAC.
    fn endpoint(&self, mac: MacWords) -> Option<&Endpoint>;

    /// What an address of an overlay network stands for.
    fn peer(&self, key: &PeerKey) -> Option<Peer>;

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

    /// Stores a flow in the [flow table](crate::flow_table); false when there is no room.
    fn remember(&self, key: &FlowKey, flow: &Flow) -> bool;

    /// Notes in a remembered flow how one end ended it, and leaves the rest as it is.
    fn end(&self, key: &FlowKey, side: Side, how: u8);

    /// [`observe`](crate::connection::observe) in these tables: the kernel has it as a function of
    /// its own.
    fn observe(&self, key: &FlowKey, flow: &Flow, transition: Transition) -> bool;

    /// [`visit`](crate::affinity::visit) in these tables: the kernel has it as a function of its
    /// own.
    fn visit(&self, key: &FlowKey, minutes: u16, admits: bool) -> bool;

    /// Both ports of a packet of which a later part came.
    fn ports(&self, key: &FragmentKey) -> Option<u32>;

    /// Remembers them; false when there is no room.
    fn remember_ports(&self, key: &FragmentKey, ports: u32) -> bool;

    /// Seconds of the node's clock, from any beginning. Only datagrams and egress flows
    /// ask.
    fn now(&self) -> u32;

    /// What was remembered of an egress flow; not to be looked at after
    /// [`Self::remember_snat`].
    fn snat_entry(&self, key: &SnatKey) -> Option<&SnatEntry>;

    /// [`find_port`](crate::find_port) in these tables: the kernel has it as a function of its own.
    fn find_port(&self, key: &SnatKey, entry: &SnatEntry, is_open: bool) -> u16;

    /// The same for [`allocate_port`](crate::allocate_port).
    fn allocate_port(&self, key: &SnatKey, entry: &SnatEntry) -> u16;

    /// The same for [`rank_port`](crate::rank_port).
    fn rank_port(&self, key: &SnatKey, now: u32) -> u32;

    /// The port that an egress flow was given, if no hash names it; network order.
    fn snat_port(&self, flow: &SnatFlow) -> Option<u16>;

    /// Remembers that; false when there is no room.
    fn remember_snat_port(&self, flow: &SnatFlow, port: u16) -> bool;

    /// The port at which a local task's UDP port is published, network order.
    ///
    /// * `owner` - see [`SnatEntry::owner`].
    fn published_port(&self, owner: u64) -> Option<u16>;

    /// Whether a port, in host order, has this mark.
    fn is_marked(&self, mark: Mark, port: u16) -> bool;

    /// Sets it.
    fn mark(&self, mark: Mark, port: u16);

    /// Remembers an egress flow, one that was not answered apart from the others; false when
    /// there is no room.
    fn remember_snat(&self, key: &SnatKey, entry: &SnatEntry) -> bool;

    /// Notes what happened to a remembered egress flow, and leaves the rest as it is.
    fn note_snat(&self, key: &SnatKey, event: SnatEvent);

    /// Leaves this for the stage that is called next.
    fn hand_over(&self, request: &Request);

    /// What the hook has left.
    fn handover(&self) -> Option<&Request>;

    /// Leaves this for [`reject_tc`](crate::reject_tc).
    fn note_rejection(&self, rejection: Rejection);

    /// What was left for it.
    fn rejection(&self) -> Option<Rejection>;

    /// Adds to a reason's counter.
    fn count(&self, reason: Reason, add: Counter);

    /// Adds to a service's counter.
    fn count_service(&self, service: u16, add: Counter);
}
