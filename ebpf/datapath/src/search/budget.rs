//! The rate limit of searches at an ingress node.
//!
//! Only a search that finds nothing costs budget, so the limit bounds what stray packets and new
//! flows cause, and not how many connections can move. A budget is one timestamp, as in
//! [`rate_limit`](crate::lb::rate_limit). A query costs by its length, because it carries the packet.
//!
//! Each service has its own budgets. For connections and clients, all services together have twice
//! as much as one.
//!
//! Half of the budget for segments is reserved for connections that were *deferred*: whose last
//! segment was refused by this limit. A client retransmits, and a flood of stray ACKs does not.

use crate::{
    abi::{DEFERRED_MAX, SERVICE_BUDGETS},
    node::Clock,
};

/// Index of the one entry that is no budget: the second until which a [note](super::pins) holds.
pub(crate) const NOTES_UNTIL: u32 = 2;

/// A query counts once more for each so many bytes of its packet.
const QUERY_BYTES: u32 = 256;
/// Microseconds of budget for one short query: 50,000 a second.
const QUERY: u64 = 20;
const BURST: u64 = 2_000_000;
/// The same for datagrams: 2,000 a second, because most that are searched for begin a flow.
const DATAGRAM_QUERY: u64 = 500;
const DATAGRAM_BURST: u64 = 8_000_000;
/// How many vain searches one that finds a UDP session pays for: where one has moved, more have.
const SESSION_EARNS: u64 = 8;
/// A greater debt is void: the clock has wrapped.
const DEBT_MAX: u64 = 180_000_000;

/// The memory of `SEARCH_BUDGETS`, and of the deferred connections in `PINS`.
pub trait BudgetTables: Clock {
    /// The microsecond until which a budget is spent.
    fn budget(&self, index: u32) -> u64;

    /// Writes it.
    fn set_budget(&self, index: u32, until: u64);

    /// One of [`DEFERRED_MAX`] entries.
    fn deferred(&self, index: u32) -> u64;

    /// Writes it.
    fn set_deferred(&self, index: u32, entry: u64);
}

/// What a search is for. The number of each of the first two is the index of all services' budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The connection of a TCP segment.
    Connection,
    /// The task that keeps a new flow's client.
    Client,
    /// The session of a datagram.
    Session,
}

impl Purpose {
    /// The index of a service's budget.
    #[inline(always)]
    #[must_use]
    pub const fn budget(self, service: u16) -> u32 {
        NOTES_UNTIL + 1 + self as u32 * SERVICE_BUDGETS + service as u32 % SERVICE_BUDGETS
    }
}

/// One search's use of its budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Account {
    pub purpose: Purpose,
    pub service: u16,
    /// See [`cost`].
    pub cost: u16,
    /// The flow's [`pin_key`](super::pins::pin_key).
    pub key: u64,
}

impl Account {
    /// Whether all nodes may be queried. Otherwise the search is *short*: one query. Datagrams pay
    /// at the end: all sessions of a service may move at once, and none of them would be
    /// retransmitted.
    ///
    /// * `is_pinned` - a pin says where to look, so it is admitted at once.
    #[inline(always)]
    pub(crate) fn begin<T: BudgetTables>(&self, is_pinned: bool, tables: &T) -> bool {
        let owed = debt(tables, self.index());
        if self.purpose == Purpose::Session {
            return is_pinned || owed < DATAGRAM_BURST / 2;
        }
        let owed = owed.max(debt(tables, self.purpose as u32));
        let entry = tables.deferred(self.deferred_index());
        let has_reserve = self.purpose == Purpose::Client || entry == self.deferred_entry();
        if !is_pinned && owed >= if has_reserve { BURST } else { BURST / 2 } {
            // A flow that was searched for in vain gets no reserve by repeating itself.
            if !has_reserve && entry != !self.deferred_entry() {
                tables.set_deferred(self.deferred_index(), self.deferred_entry());
            }
            return false;
        }
        change_debt(tables, (self.purpose, self.service), u64::from(self.cost) * QUERY, false);
        true
    }

    /// The search has found its flow.
    #[inline(always)]
    pub(crate) fn found<T: BudgetTables>(&self, is_short: bool, tables: &T) {
        let refund = match self.purpose {
            Purpose::Session => SESSION_EARNS * DATAGRAM_QUERY,
            // A short one has paid nothing.
            _ if is_short => return,
            _ => QUERY,
        };
        change_debt(tables, (self.purpose, self.service), u64::from(self.cost) * refund, true);
    }

    /// It has not.
    #[inline(always)]
    pub(crate) fn not_found<T: BudgetTables>(&self, is_short: bool, tables: &T) {
        match self.purpose {
            Purpose::Connection if !is_short => {
                tables.set_deferred(self.deferred_index(), !self.deferred_entry());
            }
            Purpose::Connection | Purpose::Client => {}
            Purpose::Session => {
                let queries = if is_short { 1 } else { u64::from(self.cost) };
                change_debt(tables, (self.purpose, self.service), queries * DATAGRAM_QUERY, false);
            }
        }
    }

    #[inline(always)]
    const fn index(&self) -> u32 {
        self.purpose.budget(self.service)
    }

    #[inline(always)]
    const fn deferred_index(&self) -> u32 {
        (self.key & 0xffff_ffff) as u32 % DEFERRED_MAX
    }

    /// Of a flow that was deferred. Its complement is that of one that no task has.
    #[inline(always)]
    const fn deferred_entry(&self) -> u64 {
        self.key
    }
}

/// What a search counts as, in short queries.
///
/// * `queries` - see [`Links::cost`](crate::abi::Links::cost).
/// * `length` - bytes of its packet.
#[inline(always)]
pub(crate) fn cost(queries: u16, length: u32) -> u16 {
    u16::try_from(u32::from(queries).wrapping_mul(1 + length / QUERY_BYTES)).unwrap_or(u16::MAX)
}

/// Charges or refunds a service's budget, and half as much to that of all services.
#[inline(never)] // four times on the caller's stack, it would be too much for that
fn change_debt<T: BudgetTables>(
    tables: &T,
    (purpose, service): (Purpose, u16),
    amount: u64,
    is_refund: bool,
) {
    let change = |index, amount| {
        let owed = debt(tables, index);
        set_debt(
            tables,
            index,
            if is_refund { owed.saturating_sub(amount) } else { owed + amount },
        );
    };
    change(purpose.budget(service), amount);
    if purpose != Purpose::Session {
        change(purpose as u32, amount / 2);
    }
}

/// Whether a datagram of this service may be searched for at all.
#[inline(always)]
pub(crate) fn allows_datagram<T: BudgetTables>(tables: &T, service: u16) -> bool {
    debt(tables, Purpose::Session.budget(service)) < DATAGRAM_BURST
}

/// In microseconds.
#[inline(always)]
fn debt<T: BudgetTables>(tables: &T, index: u32) -> u64 {
    let debt = tables.budget(index).saturating_sub(u64::from(tables.milliseconds()) * 1_000);
    // Twice, because another CPU's clock may be a tick ahead.
    if debt > 2 * DEBT_MAX { 0 } else { debt }
}

/// CPUs do not lock it: two that write at once count as one.
#[inline(always)]
fn set_debt<T: BudgetTables>(tables: &T, index: u32, debt: u64) {
    tables.set_budget(index, u64::from(tables.milliseconds()) * 1_000 + debt.min(DEBT_MAX));
}
