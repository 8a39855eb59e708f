//! Tail calls from a hook to a [`Stage`].

use crate::{
    Action, Reason, Skb, Verdict,
    abi::{Counter, Delivery, Rejection, Request, Stage},
};

/// A verdict and its reason, or the reason for a drop.
pub(crate) type Decision = Result<(Verdict, Reason), Reason>;

/// What a program leaves behind: counters, and input for the next stage.
pub trait StageTables {
    /// Leaves this for the stage that is called next.
    fn hand_over(&self, request: &Request);

    /// What the hook has left.
    fn handover(&self) -> Option<&Request>;

    /// Returns the same value, but hides it from the verifier. Linux 6.1 would otherwise verify the
    /// rest of a hook once for each variant.
    #[inline(always)]
    #[must_use]
    fn untracked(delivery: Delivery) -> Delivery {
        delivery
    }

    /// Leaves this for [`reject`](crate::stages::reject).
    fn note_rejection(&self, rejection: Rejection);

    /// What was left for it.
    fn rejection(&self) -> Option<Rejection>;

    /// Adds to a reason's counter.
    fn count(&self, reason: Reason, add: Counter);

    /// The same for a reason that is a constant, and for another on top of it. The kernel needs one
    /// lookup for both, and no bounds.
    #[inline(always)]
    fn count_constant(&self, reason: Reason, on_top: Option<Reason>, add: Counter) {
        self.count(reason, add);
        if let Some(reason) = on_top {
            self.count(reason, add);
        }
    }

    /// Adds to a service's counter.
    fn count_service(&self, service: u16, add: Counter);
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
pub(crate) fn reject<T: StageTables>(reason: Reason, mtu: u32, tables: &T) -> (Verdict, Reason) {
    tables.note_rejection(Rejection { reason, mtu });
    leave_to(Stage::Reject)
}

/// Drops a packet, or rejects it, as its reason says.
#[inline(always)]
pub(crate) fn discard<T: StageTables>(reason: Reason, tables: &T) -> (Verdict, Reason) {
    if reason.is_rejection() { reject(reason, 0, tables) } else { (Verdict::DROP, reason) }
}

/// Counts a hook's reason, unless a stage will count its own.
#[inline(always)]
pub(crate) fn conclude<T: StageTables>(
    (verdict, reason): (Verdict, Reason),
    tables: &T,
    add: Counter,
) -> Verdict {
    if verdict.action != Action::Stage {
        tables.count(reason, add);
    }
    verdict
}

/// The verdict and reason of a decision.
#[inline(always)]
pub(crate) fn or_drop(decision: Decision) -> (Verdict, Reason) {
    decision.unwrap_or_else(|reason| (Verdict::DROP, reason))
}

/// What a packet adds to its counters.
#[inline(always)]
pub(crate) fn weight<P: Skb>(packet: &P) -> Counter {
    Counter { packets: packet.segments().into(), bytes: packet.length().into() }
}
