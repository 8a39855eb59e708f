//! Tail calls from a hook to a [`Stage`].

use crate::{
    Action, Reason, Tables, Verdict,
    abi::{Counter, Rejection, Stage},
};

/// Where code runs that hooks and stages share. A constant in each program, so that a hook has
/// neither the code nor the stack frames of what it leaves to a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Within {
    /// It searches nothing.
    Hook,
    /// It decides on every packet.
    Stage,
}

/// What a hook decides for a stage's packet. The reason holds if that stage is missing.
#[inline(always)]
pub(crate) const fn leave_to(stage: Stage) -> (Verdict, Reason) {
    (Verdict::stage(stage), Reason::NoStage)
}

/// Leaves a packet to the stage that tells its sender.
///
/// * `mtu` - see [`Rejection::mtu`].
#[inline(always)]
pub(crate) fn reject<T: Tables>(reason: Reason, mtu: u32, tables: &T) -> (Verdict, Reason) {
    tables.note_rejection(Rejection { reason, mtu });
    leave_to(Stage::Reject)
}

/// Drops a packet, or rejects it, as its reason says.
#[inline(always)]
pub(crate) fn discard<T: Tables>(reason: Reason, tables: &T) -> (Verdict, Reason) {
    if reason.is_rejection() { reject(reason, 0, tables) } else { (Verdict::DROP, reason) }
}

/// Counts a hook's reason, unless a stage will count its own.
#[inline(always)]
pub(crate) fn conclude<T: Tables>(
    (verdict, reason): (Verdict, Reason),
    tables: &T,
    add: Counter,
) -> Verdict {
    if verdict.action != Action::Stage {
        tables.count(reason, add);
    }
    verdict
}
