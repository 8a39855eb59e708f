//! A ring that is kept between plans, and the age of its moved slots.

use std::sync::Arc;
use std::time::Duration;

use shoal_datapath::abi::Slot;

use crate::ring::{Member, Policy};

/// For how long after a ring's last change its moved slots search for UDP sessions: longer than a
/// session may be idle.
pub const SEARCHED_FOR: Duration = Duration::from_mins(3);

/// A ring, and what it was computed from.
#[derive(Debug)]
pub(super) struct Ring {
    pub(super) places: u64,
    pub(super) members: Vec<Member>,
    pub(super) policy: Policy,
    /// `None` for one that was found in the kernel.
    pub(super) selection: Option<Selection>,
    pub(super) moves: Moves,
    pub(super) slots: Arc<Vec<Slot>>,
}

/// What decides a flow's ring and slot. When it changes, any flow may move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) is_by_client: bool,
    pub(super) has_local_ring: bool,
}

/// The age of a ring's last change of an owner.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moves {
    New,
    Since(Duration),
    /// No slot has [`Slot::MOVED`].
    Settled,
}

impl Ring {
    /// One that was found in the kernel.
    pub(super) fn found(slots: Arc<Vec<Slot>>) -> Self {
        let (members, policy) = (Vec::new(), Policy::default());
        Self { places: 0, members, policy, selection: None, moves: Moves::New, slots }
    }

    /// Clears [`Slot::MOVED`] when it is due. Returns whether that has changed the slots.
    pub(super) fn age(&mut self, now: Duration) -> bool {
        match self.moves {
            Moves::New => self.moves = Moves::Since(now),
            Moves::Since(then) if now.saturating_sub(then) >= SEARCHED_FOR => {
                let slots = Arc::new(self.slots.iter().map(|it| it.without(Slot::MOVED)).collect());
                self.moves = Moves::Settled;
                return std::mem::replace(&mut self.slots, slots) != self.slots;
            }
            Moves::Since(_) | Moves::Settled => {}
        }
        false
    }
}
