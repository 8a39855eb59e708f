//! The tables of the search. The kernel implements most methods as global functions, which the
//! verifier checks only once; each of those calls the function that its comment names.

use crate::{
    abi::{Flow, FlowKey, Message},
    nat::NatTables,
    search::budget::BudgetTables,
    search::pins::Note,
    search::unanswered::UnansweredTables,
    tunnel::TunnelTables,
};

/// Messages, pins and notes.
pub trait SearchTables: NatTables + TunnelTables + BudgetTables + UnansweredTables {
    /// Leaves a message for the stage that is called next.
    fn leave_message(&self, message: &Message);

    /// Returns the message that the previous stage has left.
    fn message(&self) -> Option<&Message>;

    /// Calls [`pinned`](crate::search::pins::pinned).
    fn pinned(&self, key: u64) -> u32;

    /// Calls [`pin`](crate::search::pins::pin).
    fn pin(&self, key: u64, backend: u32);

    /// Calls [`is_noted`](crate::search::pins::is_noted).
    fn is_noted(&self, key: &FlowKey, note: Note) -> bool;

    /// Calls [`note`](crate::search::pins::note).
    fn note(&self, key: &FlowKey, note: Note);

    /// Calls [`query_task`](crate::search::backend::query_task).
    fn query_task(&self, key: &mut FlowKey, flow: (&Flow, Sought), task: (u16, u32)) -> u32;

    /// Sets [`Slot::PINNED`](crate::abi::Slot::PINNED) in the slot that a hash selects.
    fn mark_pinned(&self, ring: u32, hash: u32);
}

/// What a query looks for.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sought {
    /// The packet's connection.
    Flow,
    /// A task that keeps its client.
    Client,
    /// Either, because the packet may open its flow: a datagram, or a segment with a cookie.
    Either,
}
