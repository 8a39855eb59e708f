//! The state of [searches](crate::search): their route, their messages and their tables.

/// Pins and notes in `PINS`, in sets of [`PIN_WAYS`].
pub const PINS_MAX: u32 = 1 << 18;
/// Entries among which a flow may have its pin.
pub const PIN_WAYS: u32 = 4;
/// Entries behind them, for connections whose search the budget has refused.
pub const DEFERRED_MAX: u32 = 1 << 17;
/// Entries of the one inner map of `PINS`, which the daemon creates with its first ring.
pub const PINS_ENTRIES: u32 = PINS_MAX + DEFERRED_MAX;
/// Budgets for each purpose of a search. Services whose numbers differ by as much share one.
pub const SERVICE_BUDGETS: u32 = 256;
/// Entries of `SEARCH_BUDGETS`.
pub const BUDGETS_MAX: u32 = 3 + 3 * SERVICE_BUDGETS;

/// Entries of `UNANSWERED`.
pub const UNANSWERED_MAX: u32 = 4_096;

/// The route of a search through a service's backends, as this node sees it. It is all zero for a
/// task that cannot have a flow yet.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// A backend on the next node that is not suspected, by ascending node number and cyclic.
    /// [`Self::SKIPS`] is in the same word, so that programs read both at once.
    pub next_node: u32,
    /// The next backend on this node, by ascending number and cyclic. Of a remote backend, the
    /// first of these. 0 if there is none.
    pub next_local: u32,
    /// About how many queries a search of all nodes takes.
    pub cost: u16,
    /// 1 if the backend's node does not respond to this one.
    pub suspected: u16,
}

impl Links {
    /// In [`Self::next_node`]: a suspected node lies in between.
    pub const SKIPS: u32 = 1 << 31;
}

/// `MESSAGE[0]`, per CPU: what a packet says while it is searched for. Only programs write it, and
/// all zero is a value.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// A backend on the node that is queried.
    pub backend: u32,
    /// The backend that got the packet first; 0 if its task is gone. In `Found`, the one that has
    /// the flow. In the queries for a new flow and their responses, the first that has it as a
    /// [`PROVISIONAL`](super::PROVISIONAL) session, or 0.
    pub task: u32,
    /// The local backend at which a query continues, or 0. Not on the wire.
    pub cursor: u32,
    /// Number of the node that was queried first.
    pub start: u16,
    /// What it says.
    pub kind: MessageKind,
    /// [`Self::INCOMPLETE`], [`Self::LAST`] and [`Self::OWN`], or zero.
    pub flags: u8,
}

impl Message {
    /// The search has left out a task that may have the flow, also by ending at the first that has
    /// a TCP connection. In a `Miss`: the task has a provisional session.
    pub const INCOMPLETE: u8 = 1;
    /// No other node is queried after this one. Without [`Self::INCOMPLETE`], a query's node
    /// delivers the packet itself, to a task that is newer than the ingress node's tables.
    pub const LAST: u8 = 2;
    /// This node has queried itself. Not on the wire.
    pub const OWN: u8 = 4;
}

/// The kinds of [`Message`].
#[repr(u8)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MessageKind {
    /// To the ingress node: the selected task does not have the flow.
    #[default]
    Miss,
    /// From the ingress node: does any task of this node have it?
    Query,
    /// The response that none does.
    Absent,
    /// The response that one does.
    Found,
}
