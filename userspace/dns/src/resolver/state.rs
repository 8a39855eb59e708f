//! What the name server knows about one task.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_routing::Names;
use tokio::sync::{Semaphore, watch};

/// What a task's name server goes by.
#[derive(Debug)]
pub(crate) struct Resolver {
    /// VNIs of the task's networks.
    pub(super) networks: Mutex<Arc<[u32]>>,
    /// The task's stack, or empty.
    pub(super) stack: String,
    pub(super) names: watch::Receiver<Names>,
    /// Whom it asks for everything else; the host's servers if there are none.
    pub(super) servers: Vec<SocketAddr>,
    pub(super) waiting: Semaphore,
    /// The task has a default route from its engine, whatever its overlay networks allow.
    pub(crate) is_routed: bool,
}
