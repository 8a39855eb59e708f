//! Workers' open connections, counted by node: each takes memory and a file descriptor of a
//! manager, and a worker may be compromised.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// Connections of one worker. An agent has one for each of up to 1,024 log subscriptions and 256
/// proxy connections, and a few of its own.
const PER_WORKER: usize = 1_536;
/// Connections of one worker with large windows. Unread data in them takes 256 MiB at most.
const BULK_PER_WORKER: usize = 16;

/// A connection counts until this is dropped.
pub(crate) type Counted = Arc<()>;

/// The counts.
#[derive(Debug)]
pub(crate) struct WorkerConnections {
    by_node: HashMap<String, Weak<()>>,
    pub(crate) most: usize,
}

impl Default for WorkerConnections {
    fn default() -> Self {
        Self { by_node: HashMap::new(), most: PER_WORKER }
    }
}

impl WorkerConnections {
    /// The counts of the connections with large windows.
    pub(crate) fn bulk() -> Self {
        Self { most: BULK_PER_WORKER, ..Self::default() }
    }

    /// Counts one more; `None` if the node has as many as it may.
    pub(crate) fn add(&mut self, node_id: &str) -> Option<Counted> {
        if let Some(counted) = self.by_node.get(node_id).and_then(Weak::upgrade) {
            return (Arc::strong_count(&counted) <= self.most).then_some(counted);
        }
        self.by_node.retain(|_, counted| counted.strong_count() > 0);
        let counted = Counted::default();
        self.by_node.insert(node_id.to_owned(), Arc::downgrade(&counted));
        Some(counted)
    }
}
