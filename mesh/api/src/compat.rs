//! The texts by which older releases recognise errors and states.
//!
//! They send no [`ErrorReason`], and they match these texts in what newer nodes send. So none of
//! them may be reworded. No other module matches Shoal's own messages.

use crate::{ErrorReason, TaskStatus, UpdateStatus};

/// Begins the message of [`ErrorReason::DataPathFamily`].
pub const OTHER_FAMILY: &str = "all nodes need data path addresses of one IP family";
/// Ends the message of [`ErrorReason::DataPathAddressInUse`].
pub const ADDRESS_IN_USE: &str = "choose another with --data-path-addr, or stop that node first";
/// Begins the message of [`ErrorReason::CanaryFailed`].
pub const CANARY_ROLLED_BACK: &str = "canary rolled back";
/// Begins the error of a task with a `closed_port`.
pub const NOT_ACCEPTING: &str = "the task does not accept connections on port ";

/// A leading `^` anchors a text at the start of the message.
const TEXTS: [(ErrorReason, &str); 15] = [
    (ErrorReason::NotAManager, "^This node is not a swarm manager"),
    (ErrorReason::NotInCluster, "^This node is not part of a swarm"),
    (ErrorReason::AlreadyInCluster, "^This node is already part of a swarm"),
    (ErrorReason::AlreadyInCluster, "^This node has a restored state"),
    (ErrorReason::Locked, "^Swarm is encrypted and"),
    (ErrorReason::NoQuorum, "^The swarm does not have a leader"),
    (ErrorReason::ManagerLeaving, "^You are attempting to leave the swarm"),
    (ErrorReason::SubnetFull, "^no address is free"),
    (ErrorReason::NotLocked, "swarm is not locked"),
    (ErrorReason::WrongUnlockKey, "invalid key provided"),
    (ErrorReason::NoManagerReachable, "no manager answered"),
    (ErrorReason::VersionConflict, "update out of sequence"),
    (ErrorReason::NetworkHasTasks, " is in use by task "),
    (ErrorReason::DataPathFamily, OTHER_FAMILY),
    (ErrorReason::DataPathAddressInUse, ADDRESS_IN_USE),
];

fn has(message: &str, text: &str) -> bool {
    text.strip_prefix('^').map_or_else(|| message.contains(text), |it| message.starts_with(it))
}

pub(crate) fn reason(message: &str) -> ErrorReason {
    TEXTS.iter().find(|(_, text)| has(message, text)).map(|it| it.0).unwrap_or_default()
}

/// Whether an older release reads this reason from the message, if it knows the reason.
pub(crate) fn is_recognised(reason: ErrorReason, message: &str) -> bool {
    let mut texts = TEXTS.iter().filter(|it| it.0 == reason).peekable();
    texts.peek().is_none() || texts.any(|(_, text)| has(message, text))
}

impl TaskStatus {
    /// Whether the kernel has killed the task for lack of memory.
    #[must_use]
    pub fn is_oom_killed(&self) -> bool {
        self.reason() == ErrorReason::OutOfMemory || self.err.ends_with("): out of memory")
    }

    /// The published TCP port on which the task accepts no connections.
    #[must_use]
    pub fn port_not_accepting(&self) -> Option<u16> {
        let old = || self.err.strip_prefix(NOT_ACCEPTING)?.strip_suffix("/tcp")?.parse().ok();
        u16::try_from(self.closed_port).ok().filter(|it| *it != 0).or_else(old)
    }
}

impl UpdateStatus {
    /// Whether this is the rollback of a canary whose connections failed.
    #[must_use]
    pub fn has_canary_failed(&self) -> bool {
        self.reason() == ErrorReason::CanaryFailed || self.message.starts_with(CANARY_ROLLED_BACK)
    }
}
