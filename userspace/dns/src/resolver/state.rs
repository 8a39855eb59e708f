//! What the name server knows about one task.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_routing::Names;
use tokio::sync::{Semaphore, watch};

use super::forward::Forwarder;

/// What a task's name server goes by.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// VNIs of the task's networks.
    pub(super) networks: Mutex<Arc<[u32]>>,
    /// The task's stack, or empty.
    pub(super) stack: String,
    pub(super) names: watch::Receiver<Names>,
    /// It resolves all other names.
    pub(super) forwarder: Forwarder,
    pub(super) waiting: Semaphore,
    /// The task has a default route from its engine, whatever its overlay networks allow.
    pub(crate) is_routed: bool,
}
